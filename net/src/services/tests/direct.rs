//! Tests of the fast path: its metrics, and its fallback to the general path.

use std::sync::Mutex;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_client::proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use http::HeaderMap;
use hyper_util::rt::TokioExecutor;
use tonic::Code;
use tonic::codec::CompressionEncoding;

use super::*;
use crate::call_report::Report;
use crate::services::{CallLog, CallMetrics, WatchResponses};

/// Records metrics and reports, in order.
#[derive(Debug, Default)]
pub(super) struct Recorder(Mutex<Counts>);

#[derive(Clone, Debug, Default)]
struct Counts {
    paths: Vec<String>,
    started: Vec<(String, usize)>,
    sent: Vec<usize>,
    handled: Vec<Code>,
    reports: Vec<Report>,
}

impl Recorder {
    fn counts(&self) -> Counts {
        self.0.lock().unwrap().clone()
    }
}

impl CallMetrics for Recorder {
    fn method(&self, path: &str) -> usize {
        let mut counts = self.0.lock().unwrap();
        counts.paths.push(path.to_owned());
        counts.paths.len() - 1
    }
    fn started(&self, method: usize, _: &HeaderMap, received_bytes: usize) {
        let mut counts = self.0.lock().unwrap();
        let path = counts.paths[method].clone();
        counts.started.push((path, received_bytes));
    }
    fn sent(&self, _: usize, bytes: usize) {
        self.0.lock().unwrap().sent.push(bytes);
    }
    fn handled(&self, _: usize, code: Code, _: Duration) {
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
    let started: Vec<_> = counts.started.iter().map(|(path, bytes)| (path.as_str(), *bytes)).collect();
    let (put, range) = ("/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range");
    assert_eq!(started, [(put, 8), (put, 8), (range, 3)]);
    assert_eq!(counts.handled, [Code::Ok, Code::ResourceExhausted, Code::Ok]);
    assert_eq!(counts.sent.len(), 2);
}

#[tokio::test]
async fn every_call_is_reported_once_on_either_path() {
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
        (report.path.clone(), report.code, request)
    };
    let (put, range) = ("/etcdserverpb.KV/Put".to_owned(), "/etcdserverpb.KV/Range".to_owned());
    let grant = "/etcdserverpb.Lease/LeaseGrant".to_owned();
    let expected = [
        (put.clone(), Code::Ok, Some("key:\"k\" value_size:3".to_owned())),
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
async fn a_message_in_several_frames_reaches_the_general_path_intact() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    // Larger than a 16 KiB frame, but within the receive limit.
    kv.put(put(200_000)).await.unwrap();
    let found = kv.range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.unwrap();
    assert_eq!(found.into_inner().kvs[0].value, put(200_000).value);
    assert_eq!(served.calls.counts().started.len(), 1, "only the range takes the fast path");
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

    // A client that only accepts compression gets uncompressed responses on both paths.
    let mut kv = KvClient::new(served.channel.clone()).accept_compressed(gzip);
    let found = kv.range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.unwrap();
    assert!(found.metadata().get("grpc-encoding").is_none());
    let mut lease = LeaseClient::new(served.channel).accept_compressed(gzip);
    let leases = lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }).await.unwrap();
    assert!(leases.metadata().get("grpc-encoding").is_none());
}

#[tokio::test]
async fn an_expired_deadline_gives_the_same_error_as_the_general_path() {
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
