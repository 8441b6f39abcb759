//! A client of the gRPC proxy cannot leave its namespace or exceed the request size limit.

use cairn_client::proto::{etcdserverpb as pb, prefixpb, v3electionpb as election, v3lockpb as lock};
use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_harness::grpc;
use pb::auth_client::AuthClient;
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn empty_keys_and_names_stay_in_the_namespace() {
    let cluster = Side::Cairn.start(1, &[]);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &["--namespace=tenant/"]);
    let (url, channel) = (cluster.client_url(0), grpc::connect(&proxy.url).await.unwrap());
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    leases.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.unwrap();
    ctl(&url, "put secret outside --lease=1");
    ctl(&url, "put tenant/own inside --lease=1");
    let watch_all =
        pb::WatchCreateRequest { range_end: "\0".into(), start_revision: 1, ..Default::default() };
    let (_, mut stream) = grpc::watch(&channel, watch_all, "").await.unwrap();
    let events = stream.message().await.unwrap().unwrap().events;
    assert_eq!(events.into_iter().map(|event| event.kv.unwrap().key).collect::<Vec<_>>(), ["own"]);
    let attached = leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: true }).await;
    assert_eq!(attached.unwrap().into_inner().keys, ["own"]);

    let mut prefixes = prefixpb::prefixes_client::PrefixesClient::new(channel.clone());
    let hold = prefixes.hold(prefixpb::HoldRequest { prefix: "secret".into(), id: 1, target: 1 }).await;
    assert_eq!(hold.unwrap_err().code(), Code::Unimplemented);
    assert_eq!(
        prefixes.list(prefixpb::ListRequest::default()).await.unwrap_err().code(),
        Code::Unimplemented
    );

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

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_requests_have_a_size_limit() {
    let cluster = Side::Cairn.start(1, &[]);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &["--max-recv-bytes=1000"]);
    let mut auth = AuthClient::new(grpc::connect(&proxy.url).await.unwrap());
    let role = |bytes| pb::AuthRoleAddRequest { name: "r".repeat(bytes) };
    assert_eq!(auth.role_add(role(998)).await.unwrap_err().code(), Code::ResourceExhausted);
    auth.role_add(role(997)).await.unwrap();
}
