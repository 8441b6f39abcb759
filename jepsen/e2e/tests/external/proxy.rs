//! The gRPC proxy together with etcd's own binaries.

use cairn_client::advertised::cluster_at;
use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{Tool, ctl, enable_auth, invalidate_tokens};
use cairn_e2e::script::{Step, all, await_lines, script, spawn, stop};
use cairn_e2e::servers::Side;
use cairn_e2e::transcript::compare_concurrently;
use cairn_harness::{Process, grpc};
use pb::auth_client::AuthClient;

#[test]
fn responses_equal_those_of_etcds_proxy() {
    let mut steps = all(&[
        "put a 1 --prev-kv",
        "put a 2 --prev-kv",
        "put b 3",
        "get a b -w fields",
        "get '' --prefix --keys-only",
        "get a --consistency=s",
        "get missing",
        "get a --rev 99",
        "put '' v",
        "del a --prev-kv",
        "compaction 2",
        "get b --rev 1",
        "member list",
        "endpoint health",
        "alarm list",
        "user add ann:secret",
        "role add reader",
        "user list",
        "lease revoke 1",
        "lease timetolive 1",
    ]);
    steps.extend(all(&["put w/1 x", "put w/1 y", "del w/1"]));
    steps.push(spawn("watcher", "watch w/ --prefix --rev=6"));
    steps.push(await_lines("watcher", 9));
    steps.push(stop("watcher"));
    steps.extend(all(&["watch w/ --prefix --rev=1"]));
    // etcd's proxy drops the error codes.
    let steps = steps.into_iter().map(|step| match step {
        Step::Ctl(_) => step.replace(r"code = \w+", "code = <code>"),
        other => other,
    });
    compare_concurrently(&script("proxied", steps.collect()).proxied());
}

#[test]
fn an_etcdctl_watch_resumes_after_a_restart_that_invalidates_its_token() {
    let mut cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &[]);
    let mut watch =
        Tool::Etcdctl.command_at(&proxy.address, "--user=root:r --dial-timeout=30s watch k --rev=1");
    let mut watch = Process::spawn(&mut watch, &cluster.directory().join("watch.log")).unwrap();
    ctl(&url, "--user=root:r put k before");
    watch.wait_for_log("before").unwrap();

    invalidate_tokens(&url);
    cluster.members[0].restart().unwrap();
    ctl(&url, "--user=root:r put k after");
    watch.wait_for_log("after").unwrap();
}

/// The server is etcd, which keeps the first watcher alive, so the second watcher could share its events.
#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_token_cannot_join_a_shared_watcher() {
    let cluster = Side::Etcd.start(1, &["--bcrypt-cost=4"]);
    enable_auth(&cluster.client_url(0));
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &[]);
    let channel = grpc::connect(&proxy.url).await.unwrap();
    let token = grpc::authenticate(&channel, "root", "r").await.unwrap();
    let all_keys =
        pb::WatchCreateRequest { range_end: "\0".into(), start_revision: 100, ..Default::default() };
    let (first, _stream) = grpc::watch(&channel, all_keys.clone(), &token).await.unwrap();
    assert!(first.created && !first.canceled, "{first:?}");

    let change = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "new".into(),
        ..Default::default()
    };
    AuthClient::new(channel.clone()).user_change_password(grpc::with_token(change, &token)).await.unwrap();
    let (second, _) = grpc::watch(&channel, all_keys, &token).await.unwrap();
    assert_eq!(
        second.cancel_reason,
        "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn members_report_their_cluster_id_without_a_login_and_proxies_report_none() {
    for side in Side::BOTH {
        let cluster = side.start(1, &["--bcrypt-cost=4"]);
        let (url, dialer) = (cluster.client_url(0), Dialer::default());
        let header = ctl(&url, "get key -w json");
        enable_auth(&url);
        let id = cluster_at(&dialer, &url).await.unwrap();
        assert!(header.contains(&format!("\"cluster_id\":{id},")), "{id} is not in {header}");
        let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &[]);
        assert_eq!(cluster_at(&dialer, &proxy.url).await, Ok(0));
    }
}
