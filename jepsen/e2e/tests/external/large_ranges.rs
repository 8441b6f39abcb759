//! Range responses with thousands of keys equal etcd's. Large responses take a separate path in Cairn: the
//! index determines their layout, and the values are read in storage order while the response is sent.

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use cairn_client::proto::etcdserverpb::{RangeRequest, RangeResponse};
use cairn_e2e::ranges::fill;
use cairn_e2e::servers::Side;
use cairn_harness::grpc;

/// Returns the requests to compare, each with a description.
fn requests(revision: i64) -> Vec<(&'static str, RangeRequest)> {
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    let sorted = |target: SortTarget, order: SortOrder| RangeRequest {
        sort_target: target.into(),
        sort_order: order.into(),
        ..all.clone()
    };
    vec![
        ("all", all.clone()),
        ("serializable", RangeRequest { serializable: true, ..all.clone() }),
        ("a limit", RangeRequest { limit: 1_000, ..all.clone() }),
        ("keys only", RangeRequest { keys_only: true, ..all.clone() }),
        ("an old revision", RangeRequest { revision, ..all.clone() }),
        ("a filter", RangeRequest { min_mod_revision: revision, ..all.clone() }),
        ("descending", sorted(SortTarget::Key, SortOrder::Descend)),
        ("by value", RangeRequest { limit: 1_500, ..sorted(SortTarget::Value, SortOrder::Descend) }),
    ]
}

async fn responses(side: Side) -> Vec<(&'static str, RangeResponse)> {
    let cluster = side.start(1, &[]);
    let channel = grpc::connect(&cluster.client_url(0)).await.unwrap();
    let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    fill(&mut kv).await;
    let mut responses = Vec::new();
    for (what, request) in requests(100) {
        let mut response = kv.range(request).await.unwrap().into_inner();
        response.header = None;
        responses.push((what, response));
    }
    responses
}

#[tokio::test]
async fn large_responses_equal_etcds() {
    let (etcd, ours) = (responses(Side::Etcd).await, responses(Side::Cairn).await);
    for ((what, etcd), (_, ours)) in etcd.into_iter().zip(ours) {
        assert!(etcd.kvs.len() > 500, "{what}: only {} rows", etcd.kvs.len());
        assert_eq!(
            (ours.kvs.len(), ours.more, ours.count),
            (etcd.kvs.len(), etcd.more, etcd.count),
            "{what}"
        );
        for (ours, etcd) in ours.kvs.iter().zip(&etcd.kvs) {
            assert!(ours == etcd, "{what}: {:?} differs", etcd.key);
        }
    }
}
