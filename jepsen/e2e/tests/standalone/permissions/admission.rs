//! The audit log, rate limits, passwords and the identity of open streams, on each protocol.

use std::time::{Duration, Instant};

use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Ports, TIMEOUT, grpc};
use pb::watch_request::RequestUnion;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Streaming};

use super::setup::{connect, enable_auth, http, start};
use super::{pb, token};

async fn next<T>(stream: &mut Streaming<T>) -> Result<T, tonic::Status> {
    tokio::time::timeout(TIMEOUT, stream.message()).await.unwrap().map(Option::unwrap)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_and_refusals_are_audited_on_every_protocol() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let flags = [&format!("--audit-log={}", file.path().display()), "--enable-v2", "--bcrypt-cost=4"];
    let ports = [Ports::free(), Ports::free()];
    let mut cluster = Side::Cairn.start_on(&ports, &flags);
    enable_auth(&cluster);
    let recorded = |words: &[&str]| {
        eventually(&format!("an audit line contains {words:?}"), || {
            let log = std::fs::read_to_string(file.path()).unwrap();
            assert!(!log.contains("secret"), "{log}");
            log.lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(())
        });
    };
    let channel = connect(ports[0].client).await;
    let [nobody, root] = [token(&channel, "nobody").await.unwrap(), token(&channel, "root").await.unwrap()];
    let body =
        json!({ "create_request": { "key": "YWJj" }, "Level": "INFO", "user": "root", "password": "secret" });
    for (method, path, credentials, words) in [
        ("POST", "/v3/watch", &*nobody, ["Watch/Watch", "\"abc\"", "permission denied"]),
        ("DELETE", "/v2/members/1", &nobody, ["MemberRemove", "nobody", "permission denied"]),
        ("PUT", "/config/local/log", "", ["local/log", "127.0.0.1", "user name is empty"]),
        ("PUT", "/config/local/log", "root:wrong", ["local/log", "127.0.0.1", "authentication failed"]),
        ("PUT", "/config/local/log", "root:pw", ["local/log", "root", "level INFO"]),
        ("PUT", "/v2/keys/old?value=secret", "", ["v2/Set", "/old", "127.0.0.1"]),
        ("PUT", "/v2/auth/users/root", "", ["v2/Set", "users", "root"]),
        ("PUT", "/v2/auth/enable", "", ["v2/Set", "enabled", "127.0.0.1"]),
        ("DELETE", "/v2/keys/old", "root:secret", ["v2/Delete", "/old", "v2:root"]),
        ("PUT", "/v2/keys/new?value=secret", "root:wrong", ["PUT", "/v2/keys/new", "permission denied"]),
        ("DELETE", "/v2/auth/enable", "", ["DELETE", "/v2/auth/enable", "permission denied"]),
    ] {
        http(ports[0].client, method, path, credentials, &body).await;
        recorded(&words);
    }

    // Without a quorum the put outlives its client's deadline.
    cluster.members[1].kill();
    let mut put = grpc::with_token(pb::PutRequest { key: "late".into(), ..Default::default() }, &root);
    put.set_timeout(Duration::from_secs(2));
    pb::kv_client::KvClient::new(channel).put(put).await.unwrap_err();
    cluster.members[1].restart().unwrap();
    recorded(&["KV/Put", "late", "root"]);
}

#[tokio::test]
async fn the_rate_limit_per_address_applies_to_every_protocol() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let audit = format!("--audit-log={}", file.path().display());
    let (_cluster, ports) = start(&["--client-requests-per-second-per-address=1", "--enable-v2", &audit]);
    let (body, deadline) = (json!({ "key": "YWJj", "name": "root" }), Instant::now() + TIMEOUT);
    for (method, path) in [
        ("POST", "/v3/kv/put"),
        ("POST", "/v3/auth/authenticate"),
        ("POST", "/ui/api/changes"),
        ("PUT", "/v2/keys/k"),
        ("GET", "/v2/auth/users"),
        ("GET", "/v2/members"),
        ("PUT", "/config/local/log"),
    ] {
        while http(ports.client, method, path, "", &body).await.0 != 429 {
            assert!(Instant::now() < deadline, "{path} is not limited");
        }
        assert_eq!(http(ports.client, "GET", "/health", "", &body).await.0, 200);
        assert_eq!(http(ports.client, "POST", "/v3/lease/keepalive", "", &body).await.0, 200);
    }
    let over_websocket = || {
        let stream = std::net::TcpStream::connect(("127.0.0.1", ports.client)).unwrap();
        let (mut socket, _) = tungstenite::client("ws://127.0.0.1/v3/kv/put", stream).unwrap();
        socket.send(body.to_string().into()).unwrap();
        socket.read().unwrap().to_string()
    };
    eventually("a WebSocket call is rejected", || over_websocket().find("too many requests"));
    let mut kv = pb::kv_client::KvClient::new(connect(ports.client).await);
    while kv.range(pb::RangeRequest { key: "k".into(), ..Default::default() }).await.is_ok() {
        assert!(Instant::now() < deadline, "gRPC is not limited");
    }
    eventually("the rejected read is audited", || {
        std::fs::read_to_string(file.path()).unwrap().find("KV/Range")
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_missed_a_login_accepts_its_token_unless_it_was_revoked() {
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut cluster = Side::Cairn.start_on(&ports, &["--bcrypt-cost=4"]);
    let leader = cluster.leader_async().await.unwrap().index;
    enable_auth(&cluster);
    let (follower, channel) = ((leader + 1) % 3, connect(ports[leader].client).await);
    let (kept, revoked) = (token(&channel, "root").await.unwrap(), token(&channel, "nobody").await.unwrap());
    cluster.members[follower].terminate().unwrap();
    let change = json!({ "name": "nobody", "password": "new" });
    assert_eq!(http(ports[leader].client, "POST", "/v3/auth/user/changepw", &kept, &change).await.0, 200);
    cluster.members[follower].start().unwrap();
    for (token, status) in [(&*kept, 200), (&revoked, 401), ("aaaaaaaaaaaaaaaa.1", 401)] {
        let answer =
            http(ports[follower].client, "POST", "/v3/kv/range", token, &json!({ "key": "YQ==" })).await;
        assert_eq!(answer.0, status, "{answer:?}");
    }
}

#[tokio::test]
async fn an_invalidated_token_keeps_its_watchers_but_new_requests_fail() {
    let (cluster, ports) = start(&[]);
    enable_auth(&cluster);
    let channel = connect(ports.client).await;
    let root = token(&channel, "root").await.unwrap();
    let create =
        RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "k".into(), ..Default::default() });
    let ((watches, watch_requests), (renewals, renewal_requests)) =
        (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let send = || {
        watches.send(pb::WatchRequest { request_union: Some(create.clone()) }).unwrap();
        renewals.send(pb::LeaseKeepAliveRequest { id: 1 }).unwrap();
    };
    send();
    let request = grpc::with_token(UnboundedReceiverStream::new(watch_requests), &root);
    let mut watched =
        pb::watch_client::WatchClient::new(channel.clone()).watch(request).await.unwrap().into_inner();
    let request = grpc::with_token(UnboundedReceiverStream::new(renewal_requests), &root);
    let mut renewed = pb::lease_client::LeaseClient::new(channel.clone())
        .lease_keep_alive(request)
        .await
        .unwrap()
        .into_inner();
    assert!(!next(&mut watched).await.unwrap().canceled);
    next(&mut renewed).await.unwrap();

    let change = json!({ "name": "root", "password": "pw" });
    assert_eq!(http(ports.client, "POST", "/v3/auth/user/changepw", &root, &change).await.0, 200);
    ctl(&cluster.client_url(0), "--user root:pw put k v");
    assert_eq!(next(&mut watched).await.unwrap().events.len(), 1);
    send();
    let refusal = next(&mut watched).await.unwrap();
    assert!(
        refusal.created && refusal.canceled && refusal.cancel_reason.ends_with("invalid auth token"),
        "{refusal:?}"
    );
    assert_eq!(next(&mut renewed).await.unwrap_err().code(), Code::Unauthenticated);

    // jetcd would give up a watch whose new stream ended with this error.
    let (watches, watch_requests) = mpsc::unbounded_channel();
    let send = || watches.send(pb::WatchRequest { request_union: Some(create.clone()) }).unwrap();
    send();
    let request = grpc::with_token(UnboundedReceiverStream::new(watch_requests), &root);
    let mut watched = pb::watch_client::WatchClient::new(channel).watch(request).await.unwrap().into_inner();
    assert_eq!(next(&mut watched).await.unwrap().cancel_reason, refusal.cancel_reason);

    ctl(&cluster.client_url(0), "--user root:pw auth disable");
    send();
    assert!(!next(&mut watched).await.unwrap().canceled, "the stream needs no token any more");
}

#[tokio::test]
async fn the_longest_password_works_and_an_empty_password_does_not() {
    let (cluster, ports) = start(&[]);
    enable_auth(&cluster);
    let root = token(&connect(ports.client).await, "root").await.unwrap();
    for (length, expected) in [(73, [500, 400]), (0, [200, 400]), (72, [200, 200])] {
        let user = json!({ "name": "nobody", "password": "p".repeat(length) });
        let changed = http(ports.client, "POST", "/v3/auth/user/changepw", &root, &user).await.0;
        let login = http(ports.client, "POST", "/v3/auth/authenticate", "", &user).await.0;
        assert_eq!([changed, login], expected, "{length} bytes");
    }
}
