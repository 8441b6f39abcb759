//! The gRPC proxy coalesces identical watchers into one watcher on the member.

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{grpc, http};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

const STREAMS: usize = 20;
const WATCHERS: usize = 50;

fn metric(url: &str, name: &str) -> f64 {
    http::metric(url, name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_watchers_of_one_key_share_one_upstream_watcher() {
    let cluster = Side::Cairn.start(1, &[]);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &[]);
    let member = cluster.client_url(0);

    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let (sender, requests) = mpsc::unbounded_channel();
        for _ in 0..WATCHERS {
            let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
            sender
                .send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
                .unwrap();
        }
        let mut client = WatchClient::new(grpc::connect(&proxy.url).await.unwrap());
        let mut responses = client.watch(UnboundedReceiverStream::new(requests)).await.unwrap().into_inner();
        for _ in 0..WATCHERS {
            assert!(responses.message().await.unwrap().unwrap().created);
        }
        streams.push((sender, responses));
    }
    // The member publishes its counters periodically.
    eventually("the member has a watcher", || {
        (metric(&member, "etcd_debugging_mvcc_watcher_total") > 0.0).then_some(())
    });
    assert_eq!(metric(&member, "etcd_debugging_mvcc_watcher_total"), 1.0);
    assert_eq!(
        metric(&proxy.url, "etcd_grpc_proxy_watchers_coalescing_total"),
        (STREAMS * WATCHERS - 1) as f64
    );
    let channel = grpc::connect(&proxy.url).await.unwrap();
    for value in ["1", "2"] {
        grpc::put(&channel, "k", value).await.unwrap();
    }
    for (_, responses) in &mut streams {
        let mut events = 0;
        while events < 2 * WATCHERS {
            events += responses.message().await.unwrap().unwrap().events.len();
        }
        assert_eq!(events, 2 * WATCHERS);
    }
    drop(streams);
    eventually("the member's watcher ends", || {
        (metric(&member, "etcd_debugging_mvcc_watcher_total") == 0.0).then_some(())
    });
}
