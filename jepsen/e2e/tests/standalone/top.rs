//! `cairnctl top` and the log of slow requests, with real members.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::peerpb::CallRequest;
use cairn_client::proto::peerpb::peer_client::PeerClient;
use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{ctl, enable_auth, try_ctl};
use cairn_e2e::servers::{Side, await_ready, logged};
use cairn_e2e::wait::eventually;
use cairn_harness::client::{Client, prefix_range, prefix_watcher, put_op};
use cairn_harness::{Cluster, Ports, TIMEOUT, grpc};
use serde_json::{Value, json};

use crate::json::send_json;

const LOG_ALL: [&str; 2] = ["--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns"];

fn top(url: &str, words: &str) -> Value {
    serde_json::from_str(&ctl(url, &format!("top {words} -w json"))).unwrap()
}

#[track_caller]
fn row<'a>(report: &'a Value, name: &str) -> &'a Value {
    let found = report["rows"].as_array().unwrap().iter().find(|row| row["name"] == name);
    found.unwrap_or_else(|| panic!("no row {name} in {report:#}"))
}

/// Waits for a log line that contains `text`.
#[track_caller]
fn line(cluster: &mut Cluster, message: &str, text: &str) -> Value {
    eventually(&format!("{message} is logged with {text}"), || {
        logged(cluster.members[0].process(), message).into_iter().find(|line| line.to_string().contains(text))
    })
}

fn is_local(client: &Value) -> bool {
    client.as_str().is_some_and(|client| client.starts_with("127.0.0.1:"))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_path_is_counted_once_and_logged_with_its_key() {
    let mut cluster = Side::Cairn.start(1, &[LOG_ALL[0], LOG_ALL[1], "--enable-v2", "--enable-ui=false"]);
    let url = cluster.client_url(0);
    let client = Client::new(&url, TIMEOUT);
    let large = "secret".repeat(100_000);
    let mut watch = client.watch(vec![prefix_watcher("/direct/", 1)]).await.unwrap();
    client.put("/direct/\u{1b}[2J", "secret").await.ok().unwrap();
    while watch.next_events().await.unwrap().is_empty() {}
    for number in 0..8 {
        client.put(&format!("/large/{number}"), &large).await.ok().unwrap();
    }
    let compare = vec![pb::Compare { key: "/txn/a".into(), ..Default::default() }];
    let success = vec![put_op("/txn/a", "secret"), put_op("/txn/b", "secret")];
    client.txn(pb::TxnRequest { compare, success, failure: vec![put_op("/txn/no", "")] }).await.ok().unwrap();
    let put = json!({ "key": STANDARD.encode("/json/a"), "value": STANDARD.encode("secret") });
    assert_eq!(send_json(&url, "POST", "/v3/kv/put", "", &put.to_string()).status, 200);
    assert_eq!(send_json(&url, "PUT", "/v2/keys/old/a?value=secret", "", "").status, 201);
    let lease = client.grant(600).await.ok().unwrap().id;
    client.renew(lease).await.ok().unwrap();
    client.lock("/lock", lease).await.ok().unwrap();
    assert!(client.put_leased("/failed/a", "secret", 1).await.ok().is_none());

    // One list in frames, one that waits for its memory, and one as a stream. The limits tell their log lines apart.
    let list = |limit| pb::RangeRequest { limit, ..prefix_range("/large/") };
    let mut kv = KvClient::new(grpc::connect(&url).await.unwrap()).max_decoding_message_size(usize::MAX);
    kv.range(list(11)).await.unwrap();
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(list(12))) };
    kv.txn(pb::TxnRequest { success: vec![read], ..Default::default() }).await.unwrap();
    let mut chunks = kv.range_stream(list(13)).await.unwrap().into_inner();
    while chunks.message().await.unwrap().is_some() {}

    let keys = top(&url, "keys --limit 100");
    for name in ["/direct/\\x1b[2J", "/large/0", "/txn/a", "/txn/b", "/json/a", "(v2) /old/a"] {
        let row = row(&keys, name);
        assert!(row["requests"] == 1 && row["writes"] == 1 && is_local(&row["client"]), "{row}");
    }
    assert_eq!(keys["rows"][0]["name"], "/large/*");
    assert_eq!(keys["rows"][0]["requests"], 3);
    assert_eq!(keys["rows"][0]["sentBytes"].as_u64().unwrap() / large.len() as u64, 3 * 8);
    assert_eq!(row(&keys, "/failed/a")["failed"], 1);
    assert!(!keys.to_string().contains("/txn/no"));
    let prefixes = top(&url, "prefixes");
    assert_eq!(row(&prefixes, "/direct/*")["events"], 1);
    assert_eq!(row(&prefixes, "/lock/*")["writes"], 1);
    assert_eq!(row(&prefixes, "(leases)")["leases"], 1);
    assert_eq!(row(&prefixes, "(lease renewals)")["requests"], 1);
    assert_eq!(prefixes["total"], keys["total"], "a report is not counted");
    for view in ["prefixes", "clients", "keys", "watchers", "space", "resources"] {
        let text = ctl(&url, &format!("top {view}"));
        assert!(text.contains("127.0.0.1") && !text.contains("secret") && !text.contains('\u{1b}'), "{text}");
    }

    for key in ["/direct/", "/large/0", "/txn/b", "/json/a", "/old/a", "/lock/"] {
        assert!(is_local(&line(&mut cluster, "request stats", key)["remote"]), "{key}");
    }
    assert_eq!(line(&mut cluster, "request stats", "/json/a")["request size"], 17);
    for (limit, prefix) in [(11, "read-only range "), (12, "read-only txn "), (13, "read-only range ")] {
        let line = line(&mut cluster, "apply request took too long", &format!("limit:{limit}"));
        assert_eq!(line["request"], format!("key:\"/large/\" range_end:\"/large0\" limit:{limit} "));
        assert!(line["prefix"] == prefix && is_local(&line["remote"]), "{line}");
        assert!(line["response"].as_str().unwrap().starts_with("range_response_count:8 size:48"), "{line}");
    }
    assert!(!cluster.members[0].log().contains("secretsecret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_endpoint_reports_all_members_and_names_the_missing() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let url = cluster.client_url(0);
    for (index, url) in cluster.client_urls().iter().enumerate() {
        let client = Client::new(url, TIMEOUT);
        for key in ["/hot", "/hot", &format!("/own/{index}")] {
            let read =
                pb::RangeRequest { key: key.to_owned().into(), serializable: true, ..Default::default() };
            client.range(read).await.ok().unwrap();
        }
    }
    let is_complete = |report: &Value| !report["members"].to_string().contains("error");
    let keys = eventually("all members are connected", || Some(top(&url, "keys")).filter(is_complete));
    assert!(keys["rows"][0]["name"] == "/hot" && keys["rows"][0]["requests"] == 6, "{keys:#}");

    // The peer port returns no counts, even to a caller that names a member.
    let header = grpc::status(&url).await.unwrap().header.unwrap();
    let question = json!({ "dimension": "keys", "sort": "load", "seconds": 60, "rates": false });
    let ask = json!({ "ask": { "number": 1, "question": question, "has_auth": true } });
    let mut request = tonic::Request::new(CallRequest { body: format!("\x01\x04{ask}").into() });
    for (name, value) in [
        ("x-etcd-cluster-id", header.cluster_id),
        ("x-server-from", cluster.member_id(1).await.unwrap()),
        ("x-raft-to", header.member_id),
        ("x-cairn-peer-protocol", 1),
    ] {
        request.metadata_mut().insert(name, format!("{value:x}").parse().unwrap());
    }
    let mut peer = PeerClient::new(grpc::connect(&cluster.members[0].peer_url()).await.unwrap());
    assert_eq!(
        peer.call(request).await.unwrap_err().message(),
        "it cannot deliver its counts to the asking member"
    );

    cluster.members[1].kill();
    cluster.members[2].kill();
    let text = ctl(&format!("{},{url}", cluster.client_url(1)), "top keys");
    assert!(
        text.contains("/own/0") && !text.contains("/own/2") && text.contains("at 1 of 3 members"),
        "{text}"
    );
    assert!(text.contains(&format!("The clients of {} are missing", cluster.members[2].name)), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_watcher_and_a_rewritten_key_come_first() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let client = Client::new(&url, TIMEOUT);
    let _idle = client.watch(vec![prefix_watcher("/idle/", 1)]).await.unwrap();
    let watchers = vec![prefix_watcher("/quiet/", 1), prefix_watcher("/jobs/", 1)];
    // The connection has a runtime of its own, whose end closes it.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let endpoint = url.clone();
    let stuck =
        runtime.spawn(async move { Client::with_small_windows(&endpoint, TIMEOUT).watch(watchers).await });
    let _stuck = stuck.await.unwrap().unwrap();
    let value = "v".repeat(100_000 - "/jobs/state".len());
    for key in ["/settings/a", "/settings/b"].into_iter().chain(["/jobs/state"; 40]) {
        client.put(key, &value).await.ok().unwrap();
    }
    let first_in = |state: &str| {
        eventually(state, || {
            Some(top(&url, "watchers")["rows"][0].clone()).filter(|row| row["state"] == state)
        })
    };
    let first = first_in("lagging");
    assert!(first["name"] == "/jobs/*" && first["watchers"] == 2 && is_local(&first["client"]), "{first}");
    assert_eq!(first["pendingBytes"], first["lagRevisions"].as_u64().unwrap() * 100_000);
    runtime.shutdown_background();
    let closed = first_in("closed");
    assert!(closed["client"] == first["client"] && closed["pendingBytes"] == 0, "{closed}");

    let first = &top(&url, "space")["rows"][0];
    assert!(
        first["name"] == "/jobs/*" && first["key"] == "/jobs/state" && is_local(&first["client"]),
        "{first}"
    );
    assert!(first["liveBytes"] == 100_000 && first["historyBytes"] == 3_900_000, "{first}");
    client.compact(43).await.ok().unwrap();
    let space = top(&url, "space");
    assert!(space["rows"][0]["name"] == "/settings/*" && space["total"]["historyBytes"] == 0, "{space:#}");
    let within = top(&url, "space --within /settings/");
    assert!(
        row(&within, "/settings/b")["liveBytes"] == 100_000 && within["total"]["keys"] == 2,
        "{within:#}"
    );
    assert_eq!(top(&url, "space --within /settings/*")["rows"], within["rows"], "a copied row");
    client.put("/settings/*/a", "").await.ok().unwrap();
    assert_eq!(top(&url, "space --within /settings/*")["total"]["keys"], 1, "a key with a star");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_space_of_very_many_prefixes_joins_their_parent() {
    let cluster = Side::Cairn.start(1, &["--max-txn-ops=9000"]);
    let url = cluster.client_url(0);
    let client = Client::new(&url, TIMEOUT);
    let success = (1000..7000).map(|number| put_op(&format!("/tenant-{number}/key"), "1234")).collect();
    client.txn(pb::TxnRequest { success, ..Default::default() }).await.ok().unwrap();
    client.put("/late/key", &"v".repeat(991)).await.ok().unwrap();
    let space = top(&url, "space");
    assert!(space["rows"][0]["name"] == "/tenant-*" && space["rows"][0]["historyBytes"] == 0, "{space:#}");
    assert_eq!(space["rows"][1]["name"], "/late/*");
    assert!(space["exact"] == false && space["total"]["liveBytes"] == 121_000, "{space:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_branches_of_a_large_transaction_are_in_the_totals() {
    let cluster = Side::Cairn.start(1, &["--max-txn-ops=300"]);
    let url = cluster.client_url(0);
    let client = Client::new(&url, TIMEOUT);
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(prefix_range("/a/100"))) };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare { key: "/a/100".into(), ..Default::default() }],
        success: (100..400).map(|number| put_op(&format!("/a/{number}"), "1234")).collect(),
        failure: vec![read; 200],
    };
    assert!(client.txn(txn.clone()).await.ok().unwrap().succeeded);
    assert_eq!(top(&url, "prefixes")["total"]["receivedBytes"], 3000);
    assert!(!client.txn(txn).await.ok().unwrap().succeeded);
    assert_eq!(top(&url, "prefixes")["total"]["sentBytes"], 2000);
}

#[test]
fn pages_of_other_origins_cannot_read_the_reports() {
    let cluster = Side::Cairn.start(1, &["--enable-grpc-gateway=false", "--cors=*"]);
    for (path, allowed) in [("/version", Some("*")), ("/cairn/top", None), ("/diagnosis", None)] {
        let response = send_json(&cluster.client_url(0), "GET", path, "", "");
        assert_eq!(
            (response.status, response.header("access-control-allow-origin")),
            (200, allowed),
            "{path}"
        );
    }
}

#[test]
fn only_root_sees_users_and_certificates() {
    let flags = [LOG_ALL[0], "--bcrypt-cost=4"];
    let mut cluster = Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &flags).unwrap();
    let ca = Ca::new("ca");
    let root = ca.write_own(cluster.directory(), "ca").cert;
    let files = ca.issue(cluster.directory(), "app", &Spec::new("app"), "");
    cluster.members[0].use_mutual_tls(&root, &files.cert, &files.key);
    cluster.members[0].initial_cluster = cairn_harness::initial_cluster(&cluster.members);
    await_ready(cluster.members[0].spawn().unwrap());
    let url = cluster.client_url(0);
    let tls =
        format!("--cacert {} --cert {} --key {}", root.display(), files.cert.display(), files.key.display());
    for words in ["user add root:r", "user add ann:a", "auth enable", "--user root:r put /by/root 1"] {
        ctl(&url, &format!("{tls} {words}"));
    }
    ctl(&url, &format!("{tls} --user ann:a lease grant 600"));
    for words in ["top", "--user ann:a top space", "--user ann:a top resources"] {
        assert!(try_ctl(&url, &format!("{tls} {words}")).is_err_and(|error| error.contains("the role root")));
    }
    let first = &top(&url, &format!("clients --sort leases --user root:r {tls}"))["rows"][0];
    assert!(first["user"] == "ann" && first["certificate"] == "app" && first["leases"] == 1, "{first}");
    for (text, user) in [("/by/root", "root"), ("LeaseGrant", "ann")] {
        let line = line(&mut cluster, "request stats", text);
        assert!(line["user"] == user && line["certificate"] == "app", "{line}");
    }
}

#[test]
fn protected_v2_keys_need_the_root_of_v3() {
    let cluster = Side::Cairn.start(1, &["--enable-v2", "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    let put = |path: &str, body: &str| assert!(send_json(&url, "PUT", path, "root:pw", body).status < 300);
    put("/v2/keys/_secret/name?value=1", "");
    put("/v2/keys/hidden-later?value=1", "");
    let keys = top(&url, "keys");
    assert_eq!(row(&keys, "(hidden v2 keys)")["writes"], 1);
    assert_eq!(row(&keys, "(v2) /hidden-later")["writes"], 1);
    put("/v2/auth/users/root", r#"{"user":"root","password":"pw"}"#);
    put("/v2/auth/enable", "");
    let writes = || row(&top(&url, "prefixes"), "(protected v2 keys)")["writes"].as_u64().unwrap();
    let before = writes();
    put("/v2/keys/hidden?value=1", "");
    assert_eq!(writes(), before + 1);
    for view in ["prefixes", "clients", "keys", "space", "resources"] {
        let text = top(&url, view).to_string();
        assert!(!["hidden", "secret", "root"].iter().any(|name| text.contains(name)), "{text}");
    }
    enable_auth(&url);
    put("/v2/keys/shown?value=1", "");
    assert!(
        row(&top(&url, "keys --user root:r"), "(v2) /shown")["client"].to_string().contains("user=v2:root")
    );
}

#[test]
fn bad_requests_get_clear_errors() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    for (words, message) in [
        ("top users", "unknown view"),
        ("top --sort size", "unknown --sort"),
        ("top --since 2h", "between 1s and 1h"),
        ("top --limit 0", "between 1 and 100"),
        ("top keys --within /a", "only to space"),
    ] {
        assert!(try_ctl(&url, words).is_err_and(|error| error.contains(message)), "{words}");
    }
    for query in ["view=users", "limit=101", "seconds=0", "seconds=-1"] {
        assert_eq!(send_json(&url, "GET", &format!("/cairn/top?{query}"), "", "").status, 400, "{query}");
    }
    // Like etcd's client port, the peer port does not have the route.
    let error = try_ctl(&cluster.members[0].peer_url(), "top").unwrap_err();
    assert!(error.contains("needs a member that runs Cairn"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_of_a_compacted_revision_counts_as_a_failure() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    for command in ["put k 1", "put k 2", "compact 3"] {
        ctl(&url, command);
    }
    let create = pb::WatchCreateRequest { key: "k".into(), start_revision: 2, ..Default::default() };
    let (_, mut responses) = grpc::watch(&grpc::connect(&url).await.unwrap(), create, "").await.unwrap();
    assert_eq!(responses.message().await.unwrap().unwrap().compact_revision, 3);
    assert_eq!(row(&top(&url, "prefixes"), "(refused)")["failed"], 1);
}
