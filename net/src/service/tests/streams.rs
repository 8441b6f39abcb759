//! Tests of watch, keepalive, snapshot and range streams.

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::mvccpb;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Streaming};

use super::*;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;

type Requests = mpsc::UnboundedSender<pb::WatchRequest>;

async fn watch(served: &Served, leader: bool) -> (Requests, Streaming<pb::WatchResponse>) {
    let (requests, incoming) = mpsc::unbounded_channel();
    let mut request = tonic::Request::new(UnboundedReceiverStream::new(incoming));
    if leader {
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    }
    let responses = WatchClient::new(served.channel.clone()).watch(request).await.unwrap().into_inner();
    (requests, responses)
}

fn send(requests: &Requests, union: RequestUnion) {
    requests.send(pb::WatchRequest { request_union: Some(union) }).unwrap();
}

fn create(key: &str) -> RequestUnion {
    RequestUnion::CreateRequest(pb::WatchCreateRequest { key: key.to_owned().into(), ..Default::default() })
}

async fn next<T>(responses: &mut Streaming<T>) -> T {
    responses.message().await.unwrap().expect("the stream is open")
}

#[tokio::test]
async fn a_watch_stream_creates_reports_cancels_and_returns_credit() {
    let served = serve().await;
    let (requests, mut responses) = watch(&served, false).await;
    send(&requests, create("a"));
    let created = next(&mut responses).await;
    let header = created.header.unwrap();
    assert!(created.created);
    assert_eq!((header.cluster_id, header.member_id, header.revision, header.raft_term), (11, 22, 1, 3));

    served.member.put("a", "1");
    served.member.delete("a");
    let put = next(&mut responses).await;
    assert_eq!(put.events[0].kv.as_ref().unwrap().value.as_ref(), b"1");
    let deleted = next(&mut responses).await;
    assert_eq!(deleted.events[0].r#type(), mvccpb::event::EventType::Delete);

    send(&requests, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    assert_eq!(next(&mut responses).await.watch_id, -1);
    send(&requests, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
    assert!(next(&mut responses).await.canceled);
    served.member.until(|state| state.credits == 5).await;

    // The client resets the stream only when both halves are dropped.
    drop((requests, responses));
    served.member.until(|state| state.streams.is_empty()).await;
}

#[tokio::test]
async fn a_half_closed_watch_stream_stays_open() {
    let served = serve().await;
    let (requests, mut responses) = watch(&served, false).await;
    send(&requests, create("a"));
    drop(requests);
    assert!(next(&mut responses).await.created);
    served.member.put("a", "1");
    assert_eq!(next(&mut responses).await.events.len(), 1);
}

#[tokio::test]
async fn a_client_that_does_not_read_gets_no_credit_back() {
    let served = serve().await;
    let (requests, mut responses) = watch(&served, false).await;
    send(&requests, create("a"));
    assert!(next(&mut responses).await.created);
    // Far more than the HTTP/2 buffers hold.
    let value = "v".repeat(64 * 1024);
    let sent = 64;
    for _ in 0..sent {
        served.member.put("a", &value);
    }
    // The stream still accepts requests while its responses are blocked, and loses none of them.
    let requested = 100;
    for _ in 0..requested {
        send(&requests, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }
    served.member.until(|state| state.progress > 0).await;
    assert!(served.member.state.lock().unwrap().credits < sent);
    for _ in 0..sent + requested {
        next(&mut responses).await;
    }
    served.member.until(|state| state.credits == sent + requested + 1).await;
}

#[tokio::test]
async fn a_stopping_member_ends_its_watch_streams() {
    let served = serve().await;
    let (_requests, mut responses) = watch(&served, false).await;
    served.member.until(|state| state.streams.len() == 1).await;
    served.member.state.lock().unwrap().streams.clear();
    let status = responses.message().await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: server stopped"));
}

#[tokio::test]
async fn every_stream_ends_when_the_member_stops_serving() {
    let served = serve().await;
    served.member.state.lock().unwrap().leases.insert(1);
    let (_requests, mut watched) = watch(&served, false).await;
    let (renewals, incoming) = mpsc::unbounded_channel();
    renewals.send(pb::LeaseKeepAliveRequest { id: 1 }).unwrap();
    let mut lease = LeaseClient::new(served.channel.clone());
    let incoming = UnboundedReceiverStream::new(incoming);
    let mut renewed = lease.lease_keep_alive(incoming).await.unwrap().into_inner();
    assert_eq!(next(&mut renewed).await.ttl, 60);

    served.serving.send_replace(false);
    let stopped = (Code::Unavailable, "etcdserver: server stopped".to_owned());
    let describe = |status: tonic::Status| (status.code(), status.message().to_owned());
    assert_eq!(describe(watched.message().await.unwrap_err()), stopped);
    assert_eq!(describe(renewed.message().await.unwrap_err()), stopped);
}

#[tokio::test]
async fn a_stream_that_requires_a_leader_ends_without_one() {
    let served = serve().await;
    let (requests, mut responses) = watch(&served, true).await;
    let (others, mut indifferent) = watch(&served, false).await;
    send(&requests, create("a"));
    assert!(next(&mut responses).await.created);
    served.status.send_modify(|status| status.leader = MemberId::NONE);
    let status = responses.message().await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    // The stream's watcher is removed, and a stream that does not require a leader stays open.
    served.member.until(|state| state.streams.len() == 1).await;
    send(&others, create("a"));
    assert!(next(&mut indifferent).await.created);
    let refused = WatchClient::new(served.channel.clone())
        .watch(requiring_leader(tokio_stream::empty()))
        .await
        .unwrap_err();
    assert_eq!(refused.message(), "etcdserver: no leader");
}

#[tokio::test]
async fn keepalive_responses_are_in_order_and_an_unknown_lease_gets_ttl_zero() {
    let served = serve().await;
    served.member.state.lock().unwrap().leases.extend([1, 3]);
    let requests = [1, 2, 3, 1].map(|id| pb::LeaseKeepAliveRequest { id });
    let mut lease = LeaseClient::new(served.channel.clone());
    let mut responses = lease.lease_keep_alive(tokio_stream::iter(requests)).await.unwrap().into_inner();
    let mut received = Vec::new();
    while let Some(response) = responses.message().await.unwrap() {
        assert_eq!(response.header.unwrap().member_id, 22);
        received.push((response.id, response.ttl));
    }
    assert_eq!(received, [(1, 60), (2, 0), (3, 60), (1, 60)]);
}

#[tokio::test]
async fn a_burst_of_renewals_does_not_wait_for_earlier_responses() {
    let served = serve().await;
    served.member.mute();
    let requests = tokio_stream::iter((1..=2000).map(|id| pb::LeaseKeepAliveRequest { id }));
    let _responses = LeaseClient::new(served.channel.clone()).lease_keep_alive(requests).await.unwrap();
    let submitted = served.member.until(|state| state.requests.len() == 2000);
    tokio::time::timeout(std::time::Duration::from_secs(60), submitted).await.unwrap();
}

#[tokio::test]
async fn a_keepalive_stream_survives_a_leader_change() {
    let served = serve().await;
    served.member.state.lock().unwrap().leases.extend([1]);
    served.member.fail(cairn_core::error::Error::LeaderChanged);
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
    let mut lease = LeaseClient::new(served.channel.clone());
    let mut responses = lease.lease_keep_alive(requests).await.unwrap().into_inner();
    assert_eq!(responses.message().await.unwrap().map(|response| response.ttl), Some(60));
}

#[tokio::test]
async fn a_snapshot_arrives_in_chunks_and_ends_with_its_digest() {
    let served = serve().await;
    let mut maintenance = MaintenanceClient::new(served.channel.clone());
    let mut responses = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let mut messages = Vec::new();
    while let Some(message) = responses.message().await.unwrap() {
        assert_eq!(message.version, "3.7.0");
        messages.push((message.remaining_bytes, message.blob));
    }
    let (remaining, digest) = messages.pop().unwrap();
    assert_eq!((remaining, digest.as_ref()), (0, Sha256::digest(snapshot()).as_slice()));
    let sizes: Vec<_> = messages.iter().map(|(remaining, blob)| (*remaining, blob.len())).collect();
    assert_eq!(sizes, [(69_632, 32_768), (36_864, 32_768), (4_096, 32_768), (0, 4_096)]);
    let whole: Vec<u8> = messages.iter().flat_map(|(_, blob)| blob.iter().copied()).collect();
    assert!(whole == snapshot(), "the bytes differ");
}

#[tokio::test]
async fn a_range_stream_is_the_range_in_chunks() {
    let served = serve().await;
    // The order of creation is the reverse of the key order.
    for n in (0..100).rev() {
        served.member.put(&format!("k{n:03}"), &"v".repeat(200));
    }
    let mut kv = KvClient::new(served.channel.clone());
    let all =
        |limit| pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..Default::default() };
    let (by_key, by_creation) = (0, 2);
    for (sort_target, limit, more) in [
        (by_key, 0, false),
        (by_key, 100, false),
        (by_key, 57, true),
        (by_key, 1, true),
        (by_creation, 0, false),
        (by_creation, 57, true),
    ] {
        let request = pb::RangeRequest { sort_target, ..all(limit) };
        let expected = kv.range(request.clone()).await.unwrap().into_inner();
        let mut responses = kv.range_stream(request).await.unwrap().into_inner();
        let mut chunks = Vec::new();
        while let Some(chunk) = responses.message().await.unwrap() {
            chunks.push(chunk.range_response.unwrap());
        }
        let last = chunks.last().unwrap().clone();
        assert_eq!((last.header, last.more, last.count), (expected.header, more, 100));
        assert!(chunks[..chunks.len() - 1].iter().all(|chunk| chunk.header.is_none() && chunk.count == 0));
        assert!(sort_target != by_key || chunks[0].kvs.len() <= 10);
        assert!(chunks.iter().all(|chunk| chunk.kvs.len() * 200 <= MAX_REQUEST_BYTES));
        let rows: Vec<_> = chunks.into_iter().flat_map(|chunk| chunk.kvs).collect();
        assert!(rows == expected.kvs, "limit {limit}: the rows differ");
    }

    let mut ascending =
        kv.range_stream(pb::RangeRequest { sort_order: 1, ..all(1) }).await.unwrap().into_inner();
    assert_eq!(next(&mut ascending).await.range_response.unwrap().kvs[0].key.as_ref(), b"k000");
    let refused = "RangeStream does not support custom sort orders";
    for (sort_order, sort_target) in [(2, 0), (1, 2)] {
        let sorted = pb::RangeRequest { sort_order, sort_target, ..all(0) };
        let status = kv.range_stream(sorted).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, refused));
    }
    let filtered = pb::RangeRequest { min_mod_revision: 1, ..all(0) };
    let status = kv.range_stream(filtered).await.unwrap_err();
    assert_eq!(status.message(), "RangeStream does not support revision filters");
    let none = pb::RangeRequest { key: "x".into(), ..Default::default() };
    let mut responses = kv.range_stream(none).await.unwrap().into_inner();
    let only = next(&mut responses).await.range_response.unwrap();
    assert!(only.header.is_some() && only.kvs.is_empty() && only.count == 0);
    assert!(responses.message().await.unwrap().is_none());
}

#[tokio::test]
async fn a_restart_fails_a_login_with_a_message_that_the_client_of_etcd_does_not_know() {
    let served = serve().await;
    let mut auth = pb::auth_client::AuthClient::new(served.channel.clone());
    let mut expect_retry = async || {
        let status =
            auth.authenticate(requiring_leader(pb::AuthenticateRequest::default())).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert!(matches!(Error::from_message(status.message()), Error::Other(_)), "{status}");
    };
    for error in [Error::Stopped, Error::LeaderChanged, Error::TimeoutLeaderFail] {
        served.member.fail(error);
        expect_retry().await;
    }
    served.status.send_modify(|status| {
        (status.leader, status.phase) = (MemberId::NONE, crate::dispatch::handle::Phase::Stopping)
    });
    expect_retry().await;
}
