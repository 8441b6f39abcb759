//! Takeovers of an etcd whose log does not give its state when it is replayed by Cairn's rules.

use std::process::Command;

use cairn_e2e::process::{Member, MemberSpec, Ports, Side};

use crate::preflight::run_to_exit;
use crate::site::{ROOT, Site, ctl, v2};

fn post(url: &str, path: &str, token: &str, body: &str) -> serde_json::Value {
    let mut curl = Command::new("curl");
    curl.args(["-s", &format!("{url}/v3/{path}"), "-H", &format!("Authorization:{token}"), "-d", body]);
    serde_json::from_slice(&curl.output().unwrap().stdout).unwrap()
}

/// A site whose only member writes no snapshot file during a test, and that member.
fn without_snapshots(flags: &[&str]) -> (Site, Member) {
    let mut site = Site::of_etcd(1);
    site.kill();
    let flags = flags.iter().map(ToString::to_string).collect();
    let mut etcd = Member::spawn(&Side::Etcd.binary(), site.folder(), MemberSpec { flags, ..site.spec(0) });
    etcd.await_ready();
    (site, etcd)
}

#[test]
fn a_member_added_after_a_takeover_gets_the_restored_keys() {
    let mut site = Site::of_etcd(1);
    let (url, spec) = (site.url(0), site.spec(0));
    let (file, data) = (site.folder().join("saved.db"), site.data(0));
    ctl(&url, &["put", "restored", "value"]);
    ctl(&url, &["snapshot", "save", file.to_str().unwrap()]);
    site.kill();
    std::fs::remove_dir_all(&data).unwrap();
    let restore =
        ["snapshot", "restore", file.to_str().unwrap(), "--data-dir", data.to_str().unwrap(), "--name=m0"];
    let cluster =
        ["--initial-cluster", &spec.initial_cluster, "--initial-advertise-peer-urls", &spec.ports.peer_url()];
    ctl(&url, &[&restore[..], &cluster].concat());
    site.start(Side::Ours);

    let ports = Ports::free();
    ctl(&url, &["member", "add", "new", "--peer-urls", &ports.peer_url()]);
    let initial_cluster = format!("{},new={}", spec.initial_cluster, ports.peer_url());
    let spec = MemberSpec { name: "new".to_owned(), ports, initial_cluster, existing: true, ..spec };
    let mut added = Member::spawn(&Side::Ours.binary(), site.folder(), spec);
    added.await_ready();
    assert_eq!(ctl(&ports.client_url(), &["get", "restored"]), "restored\nvalue\n");
}

#[test]
fn a_learner_that_etcd_refused_is_no_member() {
    let (mut site, etcd) = without_snapshots(&[]);
    let url = site.url(0);
    let add = || ctl(&url, &["member", "add", "l", "--learner", "--peer-urls", &Ports::free().peer_url()]);
    assert!(add().contains("added to cluster"));
    // One refusal lies before the consistent index, which only the put advances, and one after it.
    assert!(add().contains("too many learner members"));
    ctl(&url, &["put", "key", "value"]);
    ctl(&url, &["lease", "grant", "600"]);
    assert!(add().contains("too many learner members"));
    let members = ctl(&url, &["member", "list"]);
    etcd.terminate();
    site.start(Side::Ours);
    assert_eq!(ctl(&url, &["member", "list"]), members);
}

#[test]
fn v2_writes_under_an_alarm_are_kept() {
    let (mut site, etcd) = without_snapshots(&["--enable-v2"]);
    let url = site.url(0);
    let raised =
        post(&url, "maintenance/alarm", "", r#"{"action":"ACTIVATE","memberID":"1","alarm":"NOSPACE"}"#);
    assert!(raised["alarms"].is_array(), "{raised}");
    assert_eq!(v2(&url, &["set", "/key", "value"]), "value\n");
    ctl(&url, &["alarm", "disarm"]);
    etcd.terminate();
    site.start(Side::Ours);
    assert_eq!(v2(&url, &["get", "/key"]), "value\n");
}

#[test]
fn an_entry_on_which_releases_disagree_is_left_to_etcd() {
    let (mut site, etcd) = without_snapshots(&["--bcrypt-cost=4", "--backend-batch-interval=1h"]);
    let url = site.url(0);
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
    let (succeeded, said) = run_to_exit(&site, &[]);
    assert!(!succeeded && said.contains("some releases of etcd apply it"), "{said}");

    site.start(Side::Etcd);
    site.stop();
    site.start(Side::Ours);
    assert_eq!(ctl(&url, &["--user", ROOT, "get", "key"]), "key\nv\n");
}
