//! Takeovers of an etcd whose log would yield a different state if it were replayed by Cairn's rules.

use cairn_e2e::ctl::{Tool, output, restore_command};
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, Member, Ports, free_port, http, loopback_url};

use super::preflight::run_to_exit;
use super::site::{ROOT, ctl, first_as, start_as, start_etcd, take_over_all, v2};

fn post(url: &str, path: &str, token: &str, body: &str) -> serde_json::Value {
    let request =
        http::Request::new("POST", &format!("{url}/v3/{path}")).body("application/json", body.to_owned());
    let request =
        if token.is_empty() { request } else { request.header(::http::header::AUTHORIZATION, token) };
    serde_json::from_slice(&http::send(&request).unwrap().body).unwrap()
}

/// Starts a single etcd member that writes no snapshot file during the test.
fn without_snapshots(flags: &[&str]) -> (Cluster, Member) {
    let mut cluster = start_etcd(1);
    cluster.kill_all();
    let mut etcd = first_as(&cluster, Side::Etcd);
    etcd.flags = flags.iter().map(ToString::to_string).collect();
    etcd.start().unwrap();
    (cluster, etcd)
}

#[test]
fn a_member_added_after_a_takeover_gets_the_restored_keys() {
    let mut cluster = start_etcd(1);
    let url = cluster.client_url(0);
    let (file, data) = (cluster.directory().join("saved.db"), cluster.data_dir(0));
    ctl(&url, &["put", "restored", "value"]);
    ctl(&url, &["snapshot", "save", file.to_str().unwrap()]);
    cluster.kill_all();
    std::fs::remove_dir_all(&data).unwrap();
    output(&mut restore_command(Tool::Etcdctl.binary(), &file, &cluster.members[0]));
    start_as(&mut cluster, Side::Cairn);

    let ports = Ports::free();
    ctl(&url, &["member", "add", "m1", "--peer-urls", &ports.peer_url()]);
    cluster.add_member(ports).start().unwrap();
    assert_eq!(ctl(&ports.client_url(), &["get", "restored"]), "restored\nvalue\n");
}

#[test]
fn a_learner_that_etcd_rejected_is_not_a_member() {
    let (mut cluster, mut etcd) = without_snapshots(&[]);
    let url = cluster.client_url(0);
    let add = || ctl(&url, &["member", "add", "l", "--learner", "--peer-urls", &loopback_url(free_port())]);
    assert!(add().contains("added to cluster"));
    // One rejected request lies before the consistent index, which only the put advances, and one lies after
    // it.
    assert!(add().contains("too many learner members"));
    ctl(&url, &["put", "key", "value"]);
    ctl(&url, &["lease", "grant", "600"]);
    assert!(add().contains("too many learner members"));
    let members = ctl(&url, &["member", "list"]);
    etcd.terminate().unwrap();
    take_over_all(&mut cluster);
    assert_eq!(ctl(&url, &["member", "list"]), members);
}

#[test]
fn v2_writes_under_an_alarm_are_kept() {
    let (mut cluster, mut etcd) = without_snapshots(&["--enable-v2"]);
    let url = cluster.client_url(0);
    let raised =
        post(&url, "maintenance/alarm", "", r#"{"action":"ACTIVATE","memberID":"1","alarm":"NOSPACE"}"#);
    assert!(raised["alarms"].is_array(), "{raised}");
    assert_eq!(v2(&url, &["set", "/key", "value"]), "value\n");
    ctl(&url, &["alarm", "disarm"]);
    etcd.terminate().unwrap();
    start_as(&mut cluster, Side::Cairn);
    assert_eq!(v2(&url, &["get", "/key"]), "value\n");
}

#[test]
fn an_entry_on_which_releases_disagree_is_left_to_etcd() {
    let (mut cluster, etcd) = without_snapshots(&["--bcrypt-cost=4", "--backend-batch-interval=1h"]);
    let url = cluster.client_url(0);
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "user add app:pw",
        "role add app",
        "role grant-permission app write key",
        "user grant-role app app",
        "auth enable",
    ] {
        ctl(&url, &line.split(' ').collect::<Vec<_>>());
    }
    // etcd 3.4.23 does not check that the user may read the previous value.
    let login = post(&url, "auth/authenticate", "", r#"{"name":"app","password":"pw"}"#);
    let txn = r#"{"success":[{"request_put":{"key":"a2V5","value":"dg==","prev_kv":true}}]}"#;
    assert_eq!(post(&url, "kv/txn", login["token"].as_str().unwrap(), txn)["succeeded"], true);
    drop(etcd);
    let (succeeded, printed) = run_to_exit(&cluster, &[]);
    assert!(!succeeded && printed.contains("some releases of etcd apply it"), "{printed}");

    start_as(&mut cluster, Side::Etcd);
    cluster.terminate_all().unwrap();
    start_as(&mut cluster, Side::Cairn);
    assert_eq!(ctl(&url, &["--user", ROOT, "get", "key"]), "key\nv\n");
}

/// etcd 3.4 stores the end of an alarm without advancing its consistent index.
#[test]
fn a_write_that_an_alarm_has_refused_is_not_replayed() {
    let (cluster, mut etcd) = without_snapshots(&[]);
    let url = cluster.client_url(0);
    ctl(&url, &["put", "old", "value"]);
    post(&url, "maintenance/alarm", "", r#"{"action":"ACTIVATE","memberID":"1","alarm":"NOSPACE"}"#);
    ctl(&url, &["del", "old"]);
    assert!(ctl(&url, &["put", "refused", "value"]).contains("database space exceeded"));
    ctl(&url, &["alarm", "disarm"]);
    etcd.terminate().unwrap();
    let (succeeded, printed) = run_to_exit(&cluster, &[]);
    assert!(!succeeded && printed.contains("only etcd can apply it"), "{printed}");
}
