//! Who is blamed for space, for CPU time and for held resources, in `cairnctl top` and `cairnctl doctor`.

use std::net::TcpStream;

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{Tool, ctl, enable_auth, run};
use cairn_e2e::doctor::await_first;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::TIMEOUT;
use cairn_harness::client::{Client, prefix_range, prefix_watcher};
use cairn_harness::random_text;
use serde_json::{Value, json};

use crate::json::send_json;

fn top(url: &str, words: &str) -> Value {
    serde_json::from_str(&ctl(url, &format!("top {words} -w json"))).unwrap()
}

/// Waits for a row of `top resources` with this name and at least this holding.
fn holding(url: &str, name: &str, held: u64) -> Value {
    eventually(name, || {
        let report = top(url, "resources --limit 100");
        let mut rows = report["rows"].as_array().unwrap().iter();
        rows.find(|row| row["name"] == name && row["held"].as_u64() >= Some(held)).cloned()
    })
}

/// Waits for a finding, which may be a notice.
fn finding(url: &str, flags: &str, kind: &str) -> Value {
    eventually(kind, || {
        let printed = run(&mut Tool::Cairnctl.command_at(url, &format!("doctor -w json {flags}"))).stdout;
        let diagnosis: Value = serde_json::from_str(&printed).unwrap();
        diagnosis["findings"].as_array().unwrap().iter().find(|it| it["kind"] == kind).cloned()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_holders_at_one_member_are_named_at_another() {
    let cluster = Side::Cairn.start(3, &["--bcrypt-cost=4"]);
    let [url, loaded] = [0, 1].map(|index| cluster.client_url(index));
    let client = Client::new(&loaded, TIMEOUT);
    let watchers = (0..1100).map(|number| prefix_watcher(&format!("/jobs/{number}/"), 0)).collect();
    let mut watch = client.watch(watchers).await.unwrap();
    tokio::spawn(async move { while watch.next_response().await.is_ok() {} });
    let watchers = holding(&url, "watchers", 1100);
    assert!(watchers["member"] == "m1" && watchers["prefix"] == "/jobs/*", "{watchers}");
    assert_eq!(top(&url, "resources")["rows"][0]["name"], "watchers");

    // Another client grants more leases, but they end.
    let kept = client.grant(600).await.ok().unwrap().id;
    let other = Client::new(&url, TIMEOUT);
    for _ in 0..3 {
        let id = other.grant(600).await.ok().unwrap().id;
        client.revoke(id).await.ok().unwrap();
    }
    let leases = holding(&url, "leases", 1);
    assert!(leases["held"] == 1 && leases["client"] == watchers["client"], "{leases} for {kept}");

    let address = loaded.trim_start_matches("http://");
    let _connections: Vec<_> = (0..30).map(|_| TcpStream::connect(address).unwrap()).collect();
    let connections = holding(&url, "connections", 31);
    assert!(
        connections["client"] == "127.0.0.1" && connections["limit"].as_u64() > Some(31),
        "{connections}"
    );

    let name = watchers["client"].as_str().unwrap();
    assert!(finding(&url, "", "resource_leak")["evidence"].to_string().contains(name));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_near_its_limit_on_streams_is_named_only_to_root() {
    let cluster = Side::Cairn.start(1, &["--max-concurrent-streams=10", "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    ctl(&url, "user add ann:a");
    enable_auth(&url);
    let client = Client::new(&url, TIMEOUT);
    let mut streams = Vec::new();
    for _ in 0..9 {
        streams.push(client.watch(vec![prefix_watcher("/a/", 0)]).await.unwrap());
    }
    for (user, is_named) in [("root:r", true), ("ann:a", false)] {
        let low = finding(&url, &format!("--user {user}"), "resource_low");
        assert_eq!(low["resource"], "connection_streams");
        assert_eq!(low["evidence"].to_string().contains("127.0.0.1:"), is_named, "{low}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn live_keys_that_fill_the_quota_name_their_writer_and_no_compaction() {
    let cluster = Side::Cairn.start(1, &["--quota-backend-bytes=4000000", "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    ctl(&url, "user add ann:a");
    let [writer, reader] = [(); 2].map(|()| Client::new(&url, TIMEOUT));
    let mut number = 0;
    while writer.put(&format!("/files/{number}"), &random_text(100_000)).await.ok().is_some() {
        number += 1;
    }
    let name = top(&url, "clients")["rows"][0]["name"].clone();
    for _ in 0..20 {
        reader.range(pb::RangeRequest { limit: 20, ..prefix_range("/files/") }).await.ok().unwrap();
    }
    assert_ne!(top(&url, "prefixes")["rows"][0]["client"], name, "the reader causes the load");
    assert_eq!(top(&url, "space")["rows"][0]["client"], name);

    let full = &await_first(&url, "", &["no_space"])["findings"][0];
    assert!(full["evidence"].to_string().contains(name.as_str().unwrap()), "{full}");
    assert!(!full["commands"].to_string().contains("compact"), "{full}");
    writer.delete_prefix("/files/").await.ok().unwrap();
    eventually("the page has the commands once the space is history", || {
        let page = send_json(&url, "GET", "/ui/api/status", "", "").text();
        (page.contains("cairnctl compact") && page.contains("are 0 B of live data")).then_some(())
    });
    enable_auth(&url);
    let full = finding(&url, "--user ann:a", "no_space").to_string();
    assert!(full.contains("cairnctl compact") && !full.contains("/files/"), "{full}");
}

#[test]
fn one_login_outweighs_many_reads() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    ctl(&url, "user add ann:a");
    enable_auth(&url);
    let post = |path, token, body: Value| send_json(&url, "POST", path, token, &body.to_string());
    for _ in 0..5 {
        assert_eq!(post("/v3/auth/authenticate", "", json!({ "name": "ann", "password": "a" })).status, 200);
    }
    for _ in 0..50 {
        post("/v3/kv/range", "", json!({ "key": "YQ==" }));
    }
    let first = &top(&url, "clients --user root:r")["rows"][0];
    assert!(first["user"] == "ann" && first["prefix"] == "(logins)" && first["connections"] == 5, "{first}");
}

#[test]
fn a_restarted_member_is_named_with_the_time_that_it_covers() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let url = cluster.client_url(0);
    eventually("the counts are older than a start", || {
        (top(&url, "")["seconds"].as_f64() > Some(7.0)).then_some(())
    });
    assert!(!ctl(&url, "top").contains("started"));
    cluster.members[2].kill();
    cluster.members[2].spawn().unwrap();
    let text = eventually("the member is back", || Some(ctl(&url, "top")).filter(|it| it.contains("3 of 3")));
    assert!(text.contains("1 of them in part") && text.contains("m2 started"), "{text}");
}
