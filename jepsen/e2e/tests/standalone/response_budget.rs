//! Large responses wait for memory from the `--response-buffer-bytes` budget.

use std::time::Duration;

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op, response_op};
use cairn_e2e::ranges::fill;
use cairn_e2e::servers::Side;
use cairn_harness::grpc;
use tonic::Code;

/// The budget has room for one large response at a time, and one client does not read its response.
#[tokio::test]
async fn large_responses_wait_for_memory_until_their_deadline_is_near() {
    let cluster = Side::Cairn.start(1, &["--response-buffer-bytes=1"]);
    let channel = grpc::endpoint(&cluster.client_url(0));
    // A small window keeps the unread response in the server's memory.
    let channel = channel.initial_stream_window_size(64 << 10);
    let channel = channel.connect().await.expect("the server listens");
    let mut kv = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    fill(&mut kv).await;
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    let reading = TxnRequest {
        success: vec![RequestOp { request: Some(request_op::Request::RequestRange(all.clone())) }],
        ..TxnRequest::default()
    };
    let unread = kv.range_stream(all.clone()).await.expect("the budget is free");

    let mut others = [kv.clone(), kv.clone(), kv.clone()];
    let [first, second, third] = &mut others;
    let (range, txn, stream) = tokio::join!(
        first.range(with_deadline(all.clone())),
        second.txn(with_deadline(reading.clone())),
        third.range_stream(with_deadline(all.clone())),
    );
    for refused in [range.unwrap_err(), txn.unwrap_err(), stream.expect_err("no memory is left")] {
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        assert_eq!(refused.message(), "etcdserver: too many requests");
    }
    let one = RangeRequest { key: "k00001".into(), ..RangeRequest::default() };
    kv.range(with_deadline(one)).await.expect("small responses need no budget");

    let [first, second, _] = &mut others;
    let mut waiting = Box::pin(async { tokio::join!(first.range(all.clone()), second.txn(reading)) });
    let early = tokio::time::timeout(Duration::from_millis(200), &mut waiting).await;
    assert!(early.is_err(), "there is no memory yet");
    drop(unread);
    let (range, txn) = waiting.await;
    let range = range.expect("the memory was released").into_inner();
    let txn = txn.expect("the memory was released").into_inner();
    let Some(response_op::Response::ResponseRange(in_txn)) = &txn.responses[0].response else {
        panic!("expected a range response")
    };
    assert!(range.kvs.len() > 500 && range.kvs == in_txn.kvs);
}

/// Returns a request with a deadline of three seconds.
fn with_deadline<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(Duration::from_secs(3));
    request
}
