//! What a client of the gRPC proxy cannot do: leave its namespace, watch with an old token, or send without a limit.

use cairn_client::proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use cairn_e2e::process::{Cluster, Ports, Side};
use pb::auth_client::AuthClient;
use pb::watch_request::RequestUnion;
use tokio_stream::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use super::proxied::proxy;
use super::run::{ctl, enable_auth};

async fn connect(port: u16) -> Channel {
    let endpoint = Channel::from_shared(format!("http://127.0.0.1:{port}")).expect("it is a URL");
    endpoint.connect().await.expect("the proxy listens")
}

/// Watches all keys, starting at the empty one; returns the first response and the stream.
async fn watch_all(
    channel: &Channel,
    start_revision: i64,
    token: Option<&str>,
) -> (pb::WatchResponse, Streaming<pb::WatchResponse>) {
    let create = pb::WatchCreateRequest { range_end: "\0".into(), start_revision, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = Request::new(tokio_stream::once(create).chain(tokio_stream::pending()));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    let stream = pb::watch_client::WatchClient::new(channel.clone()).watch(request).await;
    let mut stream = stream.expect("the stream opens").into_inner();
    (stream.message().await.expect("the stream has no error").expect("it has a response"), stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_keys_and_names_stay_in_the_namespace() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let (_proxy, port) = proxy(&cluster, "proxy", &["--namespace=tenant/"]);
    let (url, channel) = (cluster.client_url(0), connect(port).await);
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    leases.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.unwrap();
    ctl(&url, "put secret outside --lease=1");
    ctl(&url, "put tenant/own inside --lease=1");
    let (_, mut stream) = watch_all(&channel, 1, None).await;
    let events = stream.message().await.unwrap().unwrap().events;
    assert_eq!(events.into_iter().map(|event| event.kv.unwrap().key).collect::<Vec<_>>(), ["own"]);
    let attached = leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: true }).await;
    assert_eq!(attached.unwrap().into_inner().keys, ["own"]);

    let mut locks = lock::lock_client::LockClient::new(channel.clone());
    let key = locks.lock(lock::LockRequest { name: "".into(), lease: 1 }).await.unwrap().into_inner().key;
    assert_eq!(ctl(&url, "get tenant//1"), "tenant//1\n\n");
    locks.unlock(lock::UnlockRequest { key }).await.unwrap();
    ctl(&url, "put /secret outside");
    let mut elections = election::election_client::ElectionClient::new(channel);
    elections.leader(election::LeaderRequest::default()).await.unwrap_err();
    elections
        .campaign(election::CampaignRequest { name: "".into(), lease: 1, value: "v".into() })
        .await
        .unwrap();
    assert_eq!(ctl(&url, "get tenant//1"), "tenant//1\nv\n");
}

/// Behind the proxy is etcd, which keeps the first watcher, so that the second one could share its feed.
#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_token_joins_no_shared_watcher() {
    let cluster = Cluster::start(Side::Etcd, &[Ports::free()], &["--bcrypt-cost=4".to_owned()]);
    enable_auth(&cluster.client_url(0));
    let (_proxy, port) = proxy(&cluster, "proxy", &[]);
    let channel = connect(port).await;
    let login = pb::AuthenticateRequest { name: "root".into(), password: "r".into() };
    let token = AuthClient::new(channel.clone()).authenticate(login).await.unwrap().into_inner().token;
    let (first, _stream) = watch_all(&channel, 100, Some(&token)).await;
    assert!(first.created && !first.canceled, "{first:?}");
    let change = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "new".into(),
        ..Default::default()
    };
    let mut change = Request::new(change);
    change.metadata_mut().insert("token", token.parse().unwrap());
    AuthClient::new(channel.clone()).user_change_password(change).await.unwrap();
    let (second, _) = watch_all(&channel, 100, Some(&token)).await;
    assert_eq!(
        second.cancel_reason,
        "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_are_passed_on_have_a_size_limit() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let (_proxy, port) = proxy(&cluster, "proxy", &["--max-recv-bytes=1000"]);
    let mut auth = AuthClient::new(connect(port).await);
    let role = |bytes| pb::AuthRoleAddRequest { name: "r".repeat(bytes) };
    assert_eq!(auth.role_add(role(998)).await.unwrap_err().code(), Code::ResourceExhausted);
    auth.role_add(role(997)).await.unwrap();
}
