//! Tests of what is recorded about calls, and of large, compressed and late ones.

use std::sync::Mutex;

use bytes::Bytes;
use cairn_client::method::Method;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_client::proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest};
use http::HeaderMap;
use hyper_util::rt::TokioExecutor;
use prost::Message as _;
use tonic::Code;
use tonic::codec::CompressionEncoding;

use super::*;
use crate::respond::call_report::Report;
use crate::respond::{CallLog, CallMetrics, WatchResponses};

/// Records metrics and reports, in order.
#[derive(Debug, Default)]
pub(super) struct Recorder(Mutex<Counts>);

#[derive(Clone, Debug, Default)]
struct Counts {
    started: Vec<Method>,
    received: Vec<usize>,
    sent: Vec<(usize, usize)>,
    handled: Vec<Code>,
    reports: Vec<Report>,
}

impl Recorder {
    fn counts(&self) -> Counts {
        self.0.lock().unwrap().clone()
    }
}

impl CallMetrics for Recorder {
    fn started(&self, method: Method, _: &HeaderMap) {
        self.0.lock().unwrap().started.push(method);
    }
    fn received(&self, _: Method, bytes: usize) {
        self.0.lock().unwrap().received.push(bytes);
    }
    fn sent(&self, _: Method, messages: usize, bytes: usize) {
        self.0.lock().unwrap().sent.push((messages, bytes));
    }
    fn handled(&self, _: Method, code: Code, _: &str, _: Duration) {
        self.0.lock().unwrap().handled.push(code);
    }
}

impl CallLog for Recorder {
    fn sent(&self, _: Duration) {}
    fn wants(&self, _: bool) -> bool {
        true
    }
    fn watched(&self, _: WatchResponses, _: Duration) {}
    fn ended(&self, report: &Report, slow: bool) {
        assert!(slow, "the threshold is zero");
        self.0.lock().unwrap().reports.push(report.clone());
    }
}

fn put(value: usize) -> PutRequest {
    PutRequest { key: "k".into(), value: Bytes::from(vec![b'v'; value]), ..PutRequest::default() }
}

#[tokio::test]
async fn a_call_is_counted_once_with_its_bytes_and_its_code() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    kv.put(put(3)).await.unwrap();
    served.member.fail(Error::NoSpace);
    kv.put(put(3)).await.unwrap_err();
    let found = kv.range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.unwrap();
    assert_eq!(found.into_inner().kvs[0].value, "vvv");
    let counts = served.calls.counts();
    assert_eq!(counts.started, [Method::Put, Method::Put, Method::Range]);
    assert_eq!(counts.received, [8, 8, 3]);
    assert_eq!(counts.handled, [Code::Ok, Code::ResourceExhausted, Code::Ok]);
    assert_eq!(counts.sent.len(), 2);
}

#[tokio::test]
async fn a_stream_is_counted_by_its_messages_and_is_not_reported() {
    let served = serve().await;
    let requests = futures::stream::iter([LeaseKeepAliveRequest { id: 7 }; 3]);
    let mut responses =
        LeaseClient::new(served.channel.clone()).lease_keep_alive(requests).await.unwrap().into_inner();
    let mut bytes = 0;
    while let Some(response) = responses.message().await.unwrap() {
        bytes += response.encoded_len();
    }
    let counts = served.calls.counts();
    assert_eq!(counts.received, [2, 2, 2]);
    assert_eq!(counts.sent.iter().fold((0, 0), |sum, sent| (sum.0 + sent.0, sum.1 + sent.1)), (3, bytes));
    assert_eq!((counts.handled, counts.reports), (vec![Code::Ok], Vec::new()));
}

#[tokio::test]
async fn a_refused_call_is_not_read() {
    let served = serve().await;
    served.status.send_modify(|status| status.leader = MemberId::NONE);
    let oversized = requiring_leader(put(MAX_REQUEST_BYTES + (512 << 10)));
    let status = KvClient::new(served.channel.clone()).put(oversized).await.unwrap_err();
    assert_eq!(status.message(), Error::NoLeader.to_string());
    assert_eq!(served.calls.counts().received, [0; 0]);
}

#[tokio::test]
async fn every_call_is_reported_once() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    kv.put(put(3)).await.unwrap();
    kv.put(put(200_000)).await.unwrap();
    let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
    kv.range(all).await.unwrap();
    let mut lease = LeaseClient::new(served.channel.clone());
    served.member.fail(Error::NoSpace);
    lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }).await.unwrap_err();
    let reports = served.calls.counts().reports;
    let summary = |report: &Report| {
        let request = report.contents.as_ref().map(|contents| contents.request.clone());
        (report.method, report.code, request)
    };
    let (put, range, grant) = (Method::Put, Method::Range, Method::LeaseGrant);
    let expected = [
        (put, Code::Ok, Some("key:\"k\" value_size:3".to_owned())),
        (put, Code::Ok, Some("key:\"k\" value_size:200000".to_owned())),
        (range, Code::Ok, Some("key:\"a\" range_end:\"z\"".to_owned())),
        (grant, Code::ResourceExhausted, Some("ttl:60 id:0000000000000007".to_owned())),
    ];
    assert_eq!(reports.iter().map(summary).collect::<Vec<_>>(), expected);
    assert!(
        reports.iter().all(|report| report.address.is_some() && report.breakdown.is_some()),
        "{reports:?}"
    );
}

#[tokio::test]
async fn a_message_in_several_frames_arrives_intact() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    // Larger than a 16 KiB frame, but within the receive limit.
    kv.put(put(200_000)).await.unwrap();
    let found = kv.range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.unwrap();
    assert_eq!(found.into_inner().kvs[0].value, put(200_000).value);
    assert_eq!(served.calls.counts().received, [put(200_000).encoded_len(), 3]);
    let status = kv.put(put(MAX_REQUEST_BYTES + (512 << 10))).await.unwrap_err();
    assert!(status.message().starts_with("grpc: received message larger than max ("), "{status}");
}

#[tokio::test]
async fn a_compressed_request_gets_a_compressed_response() {
    let served = serve().await;
    let gzip = CompressionEncoding::Gzip;
    let mut kv = KvClient::new(served.channel.clone()).send_compressed(gzip).accept_compressed(gzip);
    kv.put(put(300_000)).await.unwrap();
    let found = kv.range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.unwrap();
    assert_eq!(found.metadata().get("grpc-encoding").unwrap(), "gzip");
    assert_eq!(found.into_inner().kvs[0].value, put(300_000).value);
    let limit = MAX_REQUEST_BYTES + (512 << 10);
    let status = kv.put(put(limit)).await.unwrap_err();
    let text = format!("grpc: received message after decompression larger than max {limit}");
    assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, text.as_str()));

    // A client that only accepts compression gets uncompressed responses.
    let mut kv = KvClient::new(served.channel.clone()).accept_compressed(gzip);
    let found = kv.range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.unwrap();
    assert!(found.metadata().get("grpc-encoding").is_none());
    let mut lease = LeaseClient::new(served.channel).accept_compressed(gzip);
    let leases = lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }).await.unwrap();
    assert!(leases.metadata().get("grpc-encoding").is_none());
}

#[tokio::test]
async fn an_expired_deadline_gives_etcds_error() {
    let served = serve().await;
    served.member.mute();
    // tonic's client would enforce the deadline itself.
    let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
        .http2_only(true)
        .build_http::<axum::body::Body>();
    let request = http::Request::post(format!("http://{}/etcdserverpb.KV/Put", served.address))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "20m")
        .body(axum::body::Body::from(&b"\0\0\0\0\x03\x0a\x01k"[..]))
        .unwrap();
    let response = client.request(request).await.unwrap();
    assert_eq!(response.headers()["grpc-status"], "4");
    assert_eq!(response.headers()["grpc-message"], "context%20deadline%20exceeded");
    assert_eq!(served.calls.counts().handled, [Code::DeadlineExceeded]);
}
