//! Diagnostics for operators: the slow-request log, the stage histogram, profiles, and spans sent to a mock
//! collector.

use std::io::Read;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};
use cairn_client::proto::otlp::any_value::Value;
use cairn_client::proto::otlp::trace_service_server::{TraceService, TraceServiceServer};
use cairn_client::proto::otlp::{
    ExportTraceServiceRequest, ExportTraceServiceResponse, KeyValue, ResourceSpans, Span,
};
use cairn_e2e::ctl::{ctl, enable_auth};
use cairn_e2e::metrics::scrape;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, Deadline, TIMEOUT, grpc, http};
use serde_json::Value as Json;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

use crate::json::send_json;

const STAGES: [&str; 6] = ["queue", "raft", "fsync", "apply", "read", "send"];
const TRACE: [u8; 16] =
    [0x4b, 0xf9, 0x2f, 0x35, 0x77, 0xb3, 0x4d, 0xa6, 0xa3, 0xce, 0x92, 0x9d, 0x0e, 0x0e, 0x47, 0x36];
const PARENT: [u8; 8] = [0, 0xf0, 0x67, 0xaa, 0x0b, 0xa9, 0x02, 0xb7];

fn start(flags: &[&str]) -> (Cluster, String) {
    let cluster = Side::Cairn.start(1, flags);
    let url = cluster.client_url(0);
    (cluster, url)
}

async fn client(cluster: &Cluster) -> KvClient<Channel> {
    KvClient::new(grpc::connect(&cluster.client_url(0)).await.unwrap())
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: "secret".into(), ..PutRequest::default() }
}

/// Returns the "request stats" log lines whose request contains `text`.
fn request_stats(cluster: &Cluster, text: &str) -> Vec<Json> {
    let log = cluster.members[0].log();
    assert!(!log.contains("secret"), "values must not be logged");
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    lines
        .filter(|line| line["msg"] == "request stats" && line["request content"].to_string().contains(text))
        .collect()
}

#[tokio::test]
async fn a_slow_request_is_logged_once_with_all_its_stages() {
    let (cluster, url) = start(&["--warning-unary-request-duration=1ns"]);
    let mut kv = client(&cluster).await;
    kv.put(put("slow/1")).await.unwrap();
    let range = RangeRequest { key: "slow/".into(), range_end: "slow0".into(), ..RangeRequest::default() };
    kv.range(range).await.unwrap();

    let lines = request_stats(&cluster, "slow/1");
    let [line] = &lines[..] else { panic!("{lines:?}\n{}", cluster.log_tails()) };
    assert_eq!(line["level"], "warn");
    assert_eq!(line["response type"], "/etcdserverpb.KV/Put");
    assert_eq!(line["request content"], "key:\"slow/1\" value_size:6");
    assert_eq!(line["request count"], 1);
    assert!(line["response size"].as_i64().unwrap() > 10, "{line}");
    assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    for stage in STAGES {
        assert!(line[stage].as_str().is_some_and(|time| time.ends_with('s')), "{stage} of {line}");
    }
    assert!(line["fsync"] != "0ns" && line["read"] == "0ns", "{line}");
    let lines = request_stats(&cluster, "slow0");
    let [line] = &lines[..] else { panic!("{lines:?}\n{}", cluster.log_tails()) };
    assert_eq!(line["response count"], 1);
    assert_eq!(line["fsync"], "0ns");

    let counted = |stage: &str| {
        http::metric(&url, &format!("cairn_request_stage_seconds_count{{stage=\"{stage}\"}}")).unwrap() > 0.0
    };
    // The member publishes its counters only a few times per second.
    wait_until("every stage is counted", || STAGES.into_iter().all(counted));
}

#[tokio::test]
async fn fast_requests_are_logged_only_at_debug_level() {
    let (cluster, url) = start(&["--warning-unary-request-duration=1h"]);
    let mut kv = client(&cluster).await;
    kv.put(put("quick")).await.unwrap();
    assert!(request_stats(&cluster, "quick").is_empty());
    assert_eq!(send_json(&url, "PUT", "/config/local/log", "", r#"{"Level":"DEBUG"}"#).status, 204);
    kv.put(put("watched")).await.unwrap();
    assert_eq!(request_stats(&cluster, "watched").len(), 1);
}

fn txn(keys: impl Iterator<Item = String>) -> TxnRequest {
    let op = |key: String| RequestOp { request: Some(request_op::Request::RequestPut(put(&key))) };
    TxnRequest { success: keys.map(op).collect(), ..TxnRequest::default() }
}

#[tokio::test]
async fn slow_applies_and_maintenance_are_logged_with_etcds_fields() {
    let (cluster, url) = start(&["--warning-apply-duration=1ns", "--max-txn-ops=10000"]);
    // The deletion of so many keys runs on another thread.
    client(&cluster).await.txn(txn((0..10_000).map(|number| format!("k/{number}")))).await.unwrap();
    for line in ["del k/ --prefix", "put a secret", "compact 4 --physical", "defrag"] {
        ctl(&url, line);
    }
    let line = |text: &str| -> Json {
        eventually(text, || {
            serde_json::from_str(cluster.members[0].log().lines().find(|line| line.contains(text))?).ok()
        })
    };
    assert_eq!(line("txn:<")["msg"], "apply request took too long");
    assert_eq!(line("delete_range:<")["request"], r#"delete_range:<key:"k/" range_end:"k0">"#);
    assert_eq!(line("put:<")["request"], r#"put:<key:"a" value_size:6>"#);
    let finished = ["finished scheduled compaction", "finished defragmenting directory"].map(line);
    assert_eq!(finished[0]["number-of-keys-compacted"], 20_000);
    for line in finished {
        assert!(line["took"].is_string() && line["current-db-size-in-use-bytes"].is_u64(), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_traces_and_metrics_keep_only_the_start_of_a_clients_text() {
    let (address, mut collected) = collector().await;
    let audit = tempfile::NamedTempFile::new().unwrap();
    let (cluster, url) = start(&[
        "--bcrypt-cost=4",
        "--warning-unary-request-duration=1ns",
        "--enable-distributed-tracing",
        &format!("--distributed-tracing-address={address}"),
        &format!("--audit-log={}", audit.path().display()),
    ]);
    enable_auth(&url);
    let long = "x".repeat(10_000);
    // Only a request that fits one HTTP/2 frame has a summary.
    let mut request = Request::new(txn((0..20).map(|number| format!("{number:x>700}"))));
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    request.metadata_mut().insert("traceparent", parent.parse().unwrap());
    request.metadata_mut().insert("client-api-version", long.parse().unwrap());
    client(&cluster).await.txn(request).await.unwrap_err();
    send_json(&url, "POST", "/v3/auth/authenticate", "", &format!(r#"{{"name":"{long}"}}"#));
    send_json(&url, "GET", &format!("/v2/members/{long}"), "", "");

    let longest_line = |text: &str| text.lines().map(str::len).max().unwrap();
    let audited = eventually("the refusals are audited", || {
        std::fs::read_to_string(audit.path()).ok().filter(|text| text.contains("/v2/members"))
    });
    assert!(longest_line(&audited) < 1000);
    for text in ["x...(700 bytes)", r#""more_keys":19"#, "user xxx"] {
        assert!(audited.contains(text), "{text}: {audited}");
    }
    wait_until("the login is logged", || cluster.members[0].log().contains("invalid authentication"));
    assert!(longest_line(&cluster.members[0].log()) < 5000);
    assert!(longest_line(&scrape(&url)) < 1000);
    let traced = tokio::time::timeout(TIMEOUT, collected.recv()).await.unwrap().unwrap();
    assert!((1000..5000).contains(&attribute(&traced.scope_spans[0].spans[0].attributes, "request").len()));
}

/// A mock trace collector.
#[derive(Clone)]
struct Collector(mpsc::UnboundedSender<ResourceSpans>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for spans in request.into_inner().resource_spans {
            let _ = self.0.send(spans);
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

async fn collector() -> (SocketAddr, mpsc::UnboundedReceiver<ResourceSpans>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, spans) = mpsc::unbounded_channel();
    let server = Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (address, spans)
}

fn attribute<'a>(attributes: &'a [KeyValue], key: &str) -> &'a str {
    let found =
        attributes.iter().find(|attribute| attribute.key == key).and_then(|found| found.value.as_ref());
    match found.and_then(|found| found.value.as_ref()) {
        Some(Value::StringValue(text)) => text,
        _ => "",
    }
}

#[tokio::test]
async fn a_traced_request_is_exported_to_the_collector() {
    let (address, mut collected) = collector().await;
    let address = format!("--distributed-tracing-address={address}");
    let instance = "--experimental-distributed-tracing-instance-id=m0";
    let (cluster, _) = start(&["--enable-distributed-tracing", &address, instance]);
    let mut kv = client(&cluster).await;
    kv.put(put("untraced")).await.unwrap();
    let mut traced = Request::new(put("traced"));
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    traced.metadata_mut().insert("traceparent", parent.parse().unwrap());
    kv.put(traced).await.unwrap();

    let received = tokio::time::timeout(Duration::from_secs(30), collected.recv()).await;
    let received = received.unwrap().unwrap();
    let resource = received.resource.unwrap();
    let names = ["service.name", "service.instance.id"].map(|key| attribute(&resource.attributes, key));
    assert_eq!(names, ["etcd", "m0"]);
    let spans: Vec<Span> = received.scope_spans.into_iter().flat_map(|scope| scope.spans).collect();
    let named = |name: &str| {
        spans.iter().find(|span| span.name == name).unwrap_or_else(|| panic!("{name}: {spans:?}"))
    };
    let call = named("etcdserverpb.KV/Put");
    assert_eq!(
        (&call.parent_span_id[..], attribute(&call.attributes, "request")),
        (&PARENT[..], "key:\"traced\" value_size:6")
    );
    for name in ["queue", "raft", "apply", "send"] {
        assert_eq!(named(name).parent_span_id, call.span_id, "{name}");
    }
    assert_eq!(named("fsync").parent_span_id, named("raft").span_id);
    for span in &spans {
        assert_eq!(span.trace_id, TRACE[..], "the other put was not sampled");
        assert!(span.start_time_unix_nano >= call.start_time_unix_nano, "{span:?}");
        assert!(span.end_time_unix_nano <= call.end_time_unix_nano + 2_000, "{span:?}");
    }
}

#[tokio::test]
async fn a_failing_collector_causes_one_warning_and_fails_no_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let address = format!("--distributed-tracing-address={address}");
    let rate = "--distributed-tracing-sampling-rate=1000000";
    let (cluster, url) = start(&["--enable-distributed-tracing", &address, rate]);
    let mut kv = client(&cluster).await;
    let deadline = Deadline::after(TIMEOUT);
    while http::metric(&url, "cairn_traces_dropped_total").unwrap() == 0.0 {
        kv.put(put("k")).await.unwrap();
        deadline.pause_async("a dropped trace").await.unwrap();
    }
    wait_until("the failure is logged", || cluster.members[0].log().contains("cannot export traces"));
    let log = cluster.members[0].log();
    assert_eq!(log.matches("cannot export traces").count(), 1, "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn profiles_name_the_functions_of_the_server() {
    let (cluster, url) = start(&["--enable-pprof"]);
    let mut kv = client(&cluster).await;
    let load = tokio::spawn(async move {
        loop {
            kv.put(put("k")).await.unwrap();
        }
    });
    for (path, expected) in [("profile?seconds=2", "cairn_core::"), ("heap", "cairn")] {
        let profile = send_json(&url, "GET", &format!("/debug/pprof/{path}"), "", "");
        assert_eq!((profile.status, profile.header("Content-Type")), (200, Some("application/octet-stream")));
        let mut names = Vec::new();
        flate2::read::GzDecoder::new(&profile.body[..]).read_to_end(&mut names).unwrap();
        assert!(String::from_utf8_lossy(&names).contains(expected), "{path}");
    }
    load.abort();
    for (path, status) in [("", 200), ("goroutine", 501), ("nothing", 404)] {
        assert_eq!(send_json(&url, "GET", &format!("/debug/pprof/{path}"), "", "").status, status, "{path}");
    }
    assert!(http::get(&format!("{url}/debug/pprof/cmdline")).unwrap().contains("--enable-pprof"));
}

#[test]
fn profiles_are_disabled_by_default() {
    let (_cluster, url) = start(&[]);
    assert_eq!(send_json(&url, "GET", "/debug/pprof/heap", "", "").text(), "404 page not found\n");
}
