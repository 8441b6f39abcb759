//! What an operator is told of requests and of the process: the line about a slow request, the histogram of its
//! stages, profiles, and spans at a collector, which the test plays itself.

use std::io::Read;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::{PutRequest, RangeRequest};
use cairn_client::proto::otlp::any_value::Value;
use cairn_client::proto::otlp::trace_service_server::{TraceService, TraceServiceServer};
use cairn_client::proto::otlp::{
    ExportTraceServiceRequest, ExportTraceServiceResponse, KeyValue, ResourceSpans, Span,
};
use cairn_e2e::process::{Cluster, POLL_INTERVAL, Ports, Side, http_get};
use serde_json::Value as Json;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

const STAGES: [&str; 6] = ["queue", "raft", "fsync", "apply", "read", "send"];
const TRACE: [u8; 16] =
    [0x4b, 0xf9, 0x2f, 0x35, 0x77, 0xb3, 0x4d, 0xa6, 0xa3, 0xce, 0x92, 0x9d, 0x0e, 0x0e, 0x47, 0x36];
const PARENT: [u8; 8] = [0, 0xf0, 0x67, 0xaa, 0x0b, 0xa9, 0x02, 0xb7];

fn start(flags: &[&str]) -> (Cluster, u16) {
    let ports = Ports::free();
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    (Cluster::start(Side::Ours, &[ports], &flags), ports.client)
}

async fn client(cluster: &Cluster) -> KvClient<Channel> {
    KvClient::connect(cluster.client_url(0)).await.expect("the server listens")
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: "secret".into(), ..PutRequest::default() }
}

/// The lines about requests with this text in them.
fn told(cluster: &Cluster, text: &str) -> Vec<Json> {
    let log = std::fs::read_to_string(cluster.folder().join("m0.log")).expect("there is a log");
    assert!(!log.contains("secret"), "no value is told");
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    lines
        .filter(|line| line["msg"] == "request stats" && line["request content"].to_string().contains(text))
        .collect()
}

#[tokio::test]
async fn a_slow_request_is_told_once_with_all_its_stages() {
    let (cluster, port) = start(&["--warning-unary-request-duration=1ns"]);
    let mut kv = client(&cluster).await;
    kv.put(put("slow/1")).await.expect("a sound put");
    let range = RangeRequest { key: "slow/".into(), range_end: "slow0".into(), ..RangeRequest::default() };
    kv.range(range).await.expect("a sound range");

    let lines = told(&cluster, "slow/1");
    let [line] = &lines[..] else { panic!("{lines:?}\n{}", cluster.log_tails()) };
    assert_eq!(line["level"], "warn");
    assert_eq!(line["response type"], "/etcdserverpb.KV/Put");
    assert_eq!(line["request content"], "key:\"slow/1\" value_size:6");
    assert_eq!(line["request count"], 1);
    assert!(line["response size"].as_i64().expect("a number") > 10, "{line}");
    assert!(line["remote"].as_str().expect("an address").starts_with("127.0.0.1:"), "{line}");
    for stage in STAGES {
        assert!(line[stage].as_str().is_some_and(|time| time.ends_with('s')), "{stage} of {line}");
    }
    assert!(line["fsync"] != "0ns" && line["read"] == "0ns", "{line}");
    let lines = told(&cluster, "slow0");
    let [line] = &lines[..] else { panic!("{lines:?}\n{}", cluster.log_tails()) };
    assert_eq!(line["response count"], 1);
    assert_eq!(line["fsync"], "0ns");

    let counted = |stage: &str| {
        let page = http_get(port, "/metrics").expect("the server answers");
        let series = format!("cairn_request_stage_seconds_count{{stage=\"{stage}\"}} ");
        let count = page.lines().find_map(|line| line.strip_prefix(&*series)).expect("a histogram a stage");
        count.parse::<u64>().expect("a number") > 0
    };
    let end = Instant::now() + Duration::from_secs(30);
    // The member publishes its counts a few times in a second.
    while !STAGES.into_iter().all(counted) {
        assert!(Instant::now() < end, "{}", http_get(port, "/metrics").unwrap_or_default());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test]
async fn what_is_not_slow_is_not_told_until_the_log_level_asks_for_it() {
    let (cluster, port) = start(&["--warning-unary-request-duration=1h"]);
    let mut kv = client(&cluster).await;
    kv.put(put("quick")).await.expect("a sound put");
    assert!(told(&cluster, "quick").is_empty());
    http_put(port, "/config/local/log", "{\"Level\":\"DEBUG\"}");
    kv.put(put("watched")).await.expect("a sound put");
    assert_eq!(told(&cluster, "watched").len(), 1);
}

fn http_put(port: u16, path: &str, body: &str) {
    use std::io::Write;
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
    let len = body.len();
    write!(stream, "PUT {path} HTTP/1.0\r\nHost: x\r\nContent-Length: {len}\r\n\r\n{body}")
        .expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers");
    assert!(answer.contains(" 204 "), "{answer}");
}

/// Plays a collector.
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
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port of our own");
    let address = listener.local_addr().expect("it is bound");
    let (sender, spans) = mpsc::unbounded_channel();
    let server = Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (address, spans)
}

fn text<'a>(attributes: &'a [KeyValue], key: &str) -> &'a str {
    let found =
        attributes.iter().find(|attribute| attribute.key == key).and_then(|found| found.value.as_ref());
    match found.and_then(|found| found.value.as_ref()) {
        Some(Value::StringValue(text)) => text,
        _ => "",
    }
}

#[tokio::test]
async fn a_client_that_traces_finds_its_request_at_the_collector() {
    let (address, mut collected) = collector().await;
    let address = format!("--distributed-tracing-address={address}");
    let instance = "--experimental-distributed-tracing-instance-id=m0";
    let (cluster, _) = start(&["--enable-distributed-tracing", &address, instance]);
    let mut kv = client(&cluster).await;
    kv.put(put("untraced")).await.expect("a sound put");
    let mut traced = Request::new(put("traced"));
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    traced.metadata_mut().insert("traceparent", parent.parse().expect("it is ASCII"));
    kv.put(traced).await.expect("a sound put");

    let received = tokio::time::timeout(Duration::from_secs(30), collected.recv()).await;
    let received = received.expect("spans come soon").expect("the collector lives");
    let resource = received.resource.expect("it says who sends");
    let names = ["service.name", "service.instance.id"].map(|key| text(&resource.attributes, key));
    assert_eq!(names, ["etcd", "m0"]);
    let spans: Vec<Span> = received.scope_spans.into_iter().flat_map(|scope| scope.spans).collect();
    let named = |name: &str| {
        spans.iter().find(|span| span.name == name).unwrap_or_else(|| panic!("{name}: {spans:?}"))
    };
    let call = named("etcdserverpb.KV/Put");
    assert_eq!(
        (&call.parent_span_id[..], text(&call.attributes, "request")),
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
async fn a_collector_that_hangs_up_costs_a_warning_and_no_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port of our own");
    let address = listener.local_addr().expect("it is bound");
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let address = format!("--distributed-tracing-address={address}");
    let rate = "--distributed-tracing-sampling-rate=1000000";
    let (cluster, port) = start(&["--enable-distributed-tracing", &address, rate]);
    let mut kv = client(&cluster).await;
    let dropped = || {
        let page = http_get(port, "/metrics").expect("the server answers");
        let count = page.lines().find_map(|line| line.strip_prefix("cairn_traces_dropped_total "));
        count.expect("it is counted").parse::<u64>().expect("a number")
    };
    let mut requests = 0;
    while dropped() == 0 {
        kv.put(put("k")).await.expect("the collector is in nobody's way");
        requests += 1;
        assert!(requests < 100_000, "{}", cluster.log_tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let log = std::fs::read_to_string(cluster.folder().join("m0.log")).expect("there is a log");
    assert_eq!(log.matches("cannot export traces").count(), 1, "{log}");
}

/// The body of an answer, as bytes.
fn body(port: u16, path: &str) -> (String, Vec<u8>) {
    use std::io::Write;
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
    write!(stream, "GET {path} HTTP/1.0\r\nHost: x\r\n\r\n").expect("it reads");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("it answers");
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("headers end") + 4;
    (String::from_utf8_lossy(&answer[..end]).into_owned(), answer.split_off(end))
}

#[tokio::test(flavor = "multi_thread")]
async fn profiles_name_the_functions_of_the_server() {
    let (cluster, port) = start(&["--enable-pprof"]);
    let mut kv = client(&cluster).await;
    let load = tokio::spawn(async move {
        loop {
            kv.put(put("k")).await.expect("the profiler is in nobody's way");
        }
    });
    for (path, expected) in [("profile?seconds=2", "cairn_core::"), ("heap", "cairn")] {
        let (head, profile) =
            tokio::task::spawn_blocking(move || body(port, &format!("/debug/pprof/{path}")))
                .await
                .expect("it does not panic");
        assert!(head.contains(" 200 ") && head.contains("application/octet-stream"), "{head}");
        let mut names = Vec::new();
        flate2::read::GzDecoder::new(&profile[..]).read_to_end(&mut names).expect("it is gzip");
        assert!(String::from_utf8_lossy(&names).contains(expected), "{path}");
    }
    load.abort();
    for (path, expected) in
        [("", " 200 "), ("cmdline", "--enable-pprof"), ("goroutine", " 501 "), ("nothing", " 404 ")]
    {
        let answer = http_get(port, &format!("/debug/pprof/{path}")).expect("the server answers");
        assert!(answer.contains(expected), "{path}: {answer}");
    }
}

#[test]
fn there_are_no_profiles_unless_they_are_wanted() {
    let (_cluster, port) = start(&[]);
    let answer = http_get(port, "/debug/pprof/heap").expect("the server answers");
    assert!(answer.contains("404 page not found"), "{answer}");
}
