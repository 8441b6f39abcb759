//! Members whose data is, or may be, older than their cluster's.

use std::fs;

use cairn_e2e::ctl::run;
use cairn_e2e::ctl::{Tool, ctl, enable_auth, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::http::{self, Request};
use cairn_harness::{Cluster, free_port};

use crate::dns_client::resolve;

const FLAGS: &[&str] = &["--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4"];
const SERVFAIL: u8 = 2;

#[test]
fn a_snapshot_without_a_quorum_needs_the_flag() {
    let mut cluster = Side::Cairn.start(3, FLAGS);
    let (url, file) = (cluster.client_url(0), cluster.directory().join("last.db"));
    ctl(&url, "put key value");
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    let error = try_ctl(&url, &format!("snapshot save {}", file.display())).unwrap_err();
    assert!(error.contains("--allow-outdated") && !file.exists(), "{error}");
    ctl(&url, &format!("snapshot save --allow-outdated {}", file.display()));
    assert_eq!(ctl(&url, &format!("snapshot status {}", file.display())).split(", ").nth(1), Some("2"));

    cluster.members[0].kill();
    cluster.members[0].spawn().unwrap();
    for (flag, reason) in
        [("--allow-outdated", "snapshot export"), ("--command-timeout=1s", "deadline exceeded")]
    {
        let error = try_ctl(&url, &format!("snapshot save {flag} {}", file.display())).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_member_that_may_have_missed_the_first_login_shows_no_clients() {
    let mut cluster = Side::Cairn.start(3, FLAGS);
    cluster.members[0].terminate().unwrap();
    enable_auth(&cluster.client_url(1));
    cluster.kill_all();
    cluster.members[0].spawn().unwrap();
    let status = |path| {
        let request = Request::new("GET", &format!("{}{path}", cluster.client_url(0)));
        http::send(&request).map(|response| response.status).ok()
    };
    wait_until("the diagnosis answers", || status("/diagnosis") == Some(200));
    assert_eq!(status("/diagnosis/clients"), Some(503));
}

fn diagnosis(endpoints: &str) -> String {
    run(&mut Tool::Cairnctl.command_at(endpoints, "doctor")).stdout
}

/// Returns a stopped cluster whose first two members have lost their volumes, and the DNS port of the first.
fn wiped_quorum() -> (Cluster, u16) {
    let (mut cluster, port) = (Side::Cairn.start(3, FLAGS), free_port());
    ctl(&cluster.client_url(2), r#"put /skydns/test/web '{"host":"10.0.0.1"}'"#);
    cluster.terminate_all().unwrap();
    cluster.members[..2].iter().for_each(|member| fs::remove_dir_all(&member.data_dir).unwrap());
    let dns = [format!("--listen-dns-urls=udp://127.0.0.1:{port}"), "--dns-domain=test".to_owned()];
    cluster.members[0].flags.extend(dns);
    (cluster, port)
}

#[test]
fn a_wiped_quorum_names_the_missing_member_and_answers_nothing() {
    let (mut cluster, port) = wiped_quorum();
    cluster.members[..2].iter_mut().for_each(|member| _ = member.spawn().unwrap());
    cluster.members[0].process().wait_for_log(r#""awaited-members":"m2""#).unwrap();
    assert!(cluster.members[0].log().contains("--initial-cluster-allow-missing"));
    assert_eq!(resolve(port, "web.test"), Err(SERVFAIL));
    let endpoints = cluster.client_urls().join(",");
    wait_until("doctor names the member", || diagnosis(&endpoints).contains("The empty members wait for m2"));
    cluster.members[2].spawn().unwrap();
    cluster.members[0].process().wait_for_log("this member has lost data").unwrap();
    assert!(!cluster.members[0].log().contains("became leader"));
}

#[test]
fn an_empty_cluster_stops_its_reads_beside_the_older_data() {
    let (mut cluster, port) = wiped_quorum();
    let url = cluster.client_url(0);
    cluster.members[1].spawn().unwrap();
    cluster.members[0].spawn_with(&["--initial-cluster-allow-missing"]).unwrap();
    cluster.members[0].wait_healthy().unwrap();
    wait_until("the empty cluster denies the name", || resolve(port, "web.test") == Err(3));
    cluster.members[2].spawn().unwrap();
    wait_until("reads fail", || try_ctl(&url, "get a").is_err_and(|error| error.contains("corrupt cluster")));
    wait_until("DNS fails", || resolve(port, "web.test") == Err(SERVFAIL));
    assert!(http::get(&format!("{url}/livez")).is_ok());
    assert!(diagnosis(&url).contains("began empty beside older data"));

    cluster.members[2].kill();
    wait_until("the alarm has ended", || {
        try_ctl(&url, "alarm disarm").is_ok() && try_ctl(&url, "get a").is_ok()
    });
}
