//! The log lines, probes and metrics that start scripts and orchestrators wait for.

use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_e2e::ctl::{cairnctl_as, ctl, run};
use cairn_e2e::servers::{Side, await_logged, await_ready, logged};
use cairn_e2e::wait::eventually;
use cairn_harness::{Cluster, Ports, free_port, http, loopback_url, programs};

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const OTHER_CLUSTER: &str = r#""error":"cluster ID mismatch""#;

fn unstarted(size: usize, flags: &[&str]) -> Cluster {
    Cluster::new(&Side::Cairn.binary(), &Ports::for_members(size), flags).unwrap()
}

#[test]
fn the_metrics_port_answers_before_the_first_quorum() {
    let url = loopback_url(free_port());
    let mut cluster = unstarted(2, &[]);
    cluster.members[0].spawn_with(&["--listen-metrics-urls", &url]).unwrap();
    assert_eq!(eventually("the member is live", || http::get(&format!("{url}/livez")).ok()), "ok\n");
    assert!(http::get(&format!("{url}/metrics")).unwrap().contains("\netcd_server_has_leader 0\n"));
    let health = http::send(&http::Request::new("GET", &format!("{url}/health"))).unwrap();
    assert_eq!(health.status, 503);
    assert!(health.text().contains("RAFT NO LEADER"), "{}", health.text());
}

/// kubespray deletes data if stdout has fewer healthy endpoints than stderr has unhealthy ones.
#[test]
fn the_packaged_etcdctl_shows_a_quorum_on_stdout_and_each_endpoint_once_when_merged() {
    let cluster = Side::Cairn.start(1, &[]);
    let endpoints = format!("{},{}", cluster.client_url(0), loopback_url(free_port()));
    let health = |redirection: &str| {
        let line =
            format!("\"$0\" --endpoints={endpoints} --command-timeout=2s endpoint health {redirection}");
        let finished = run(programs::command("sh").args(["-c", &line]).arg(cairnctl_as("etcdctl")));
        [&finished.stdout, &finished.stderr].map(|text| text.matches(" is healthy").count())
    };
    assert_eq!(health(""), [1, 1]);
    assert_eq!(health("2>&1"), [1, 0]);
}

#[test]
fn a_scrape_includes_every_acknowledged_write() {
    let cluster = Side::Cairn.start(1, &["--unsafe-no-fsync"]);
    let url = cluster.client_url(0);
    for count in 1..=10 {
        crate::json::send_json(&url, "POST", "/v3/kv/put", "", r#"{"key":"YQ=="}"#);
        let page = http::get(&format!("{url}/metrics")).unwrap();
        assert!(page.contains(&format!("\netcd_mvcc_put_total {count}\n")), "after {count} puts");
        assert_eq!(page.matches("\netcd_network_known_peers{").count(), 1);
    }
}

#[test]
fn the_start_logs_the_settings_without_secrets() {
    let mut cluster = unstarted(1, &["--snapshot-catchup-entries=1000", "--initial-cluster-token=hidden"]);
    let process =
        cluster.members[0].spawn_with(&["--listen-metrics-urls=http://a:hidden@127.0.0.1:0"]).unwrap();
    await_ready(process);
    let line = await_logged(process, "starting an etcd server", 0);
    assert_eq!(line["snapshot-catchup-entries"], 1000);
    assert_eq!(line["listen-metrics-urls"][0], "http://127.0.0.1:0");
    assert!(!process.log().contains("hidden"), "{}", process.log());
}

#[test]
fn a_check_of_compactions_is_logged() {
    let flags = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=100ms"];
    let mut cluster = Side::Cairn.start(1, &flags);
    ctl(&cluster.client_url(0), "put a 1");
    ctl(&cluster.client_url(0), "compaction 2");
    let line = r#""finished compaction hash check","number-of-hashes-checked":1"#;
    cluster.members[0].process().wait_for_log(line).unwrap();
}

#[test]
fn a_restarted_member_logs_whether_its_peer_is_in_its_cluster() {
    let mut cluster = Side::Cairn.start(2, &[]);
    let connected = await_logged(cluster.members[0].process(), CONNECTED, 0);
    let id = await_logged(cluster.members[1].process(), "starting member", 0)["local-member-id"].clone();
    assert_eq!(connected["remote-peer-id"], id);
    assert!(!cluster.members[0].log().contains(OTHER_CLUSTER));

    cluster.kill_all();
    std::fs::remove_dir_all(&cluster.members[1].data_dir).unwrap();
    await_logged(
        cluster.members[1].spawn_with(&["--initial-cluster-token=other"]).unwrap(),
        "now serving",
        0,
    );
    let process = cluster.members[0].spawn().unwrap();
    assert_eq!(await_logged(process, OTHER_CLUSTER, 0)["remote-peer-id"], id);
    assert_eq!(logged(process, "lost the connection to the peer")[0]["peer"], id);
}

#[test]
fn the_host_whitelist_applies_only_without_tls() {
    let mut cluster = unstarted(1, &["--auto-tls", "--host-whitelist=etcd.example.test"]);
    let plain = cluster.client_url(0);
    let secure = plain.replace("http:", "https:");
    let listen = format!("--listen-client-urls={plain},{secure}");
    await_ready(cluster.members[0].spawn_with(&[&listen]).unwrap());
    let options = TlsOptions { skip_verification: true, ..TlsOptions::default() };
    let dialer = Dialer::from(Connector::open(&options).unwrap());
    let status =
        |url| http::send_via(&dialer, &http::Request::new("GET", &format!("{url}/livez"))).unwrap().status;
    assert_eq!((status(&plain), status(&secure)), (421, 200));
}
