//! The counters of gRPC calls and messages. Methods that etcd lacks are not counted.

mod durations;
mod layer;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use cairn_client::method::{Kind, Method, Metric};
use cairn_net::respond::CallMetrics;
use http::{HeaderMap, HeaderName};
use tonic::Code;

use super::text::{Counter, Histogram, Page};
use durations::Durations;
pub(crate) use layer::GrpcMetricsLayer;

/// gRPC's codes by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The bucket bounds for call durations, in seconds.
const HANDLING_SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The maximum number of distinct client versions. Further versions count as unknown.
const CLIENT_VERSIONS_MAX: usize = 32;
/// A longer version counts as unknown too.
const CLIENT_VERSION_BYTES_MAX: usize = 64;
const UNKNOWN_VERSION: &str = "unknown";
static CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");

#[derive(Debug, Default)]
struct Counters {
    started: Counter,
    received: Counter,
    sent: Counter,
    handled: [Counter; CODES.len()],
    seconds: Option<Histogram>,
}

/// The counters of every method.
#[derive(Debug)]
pub(super) struct GrpcMetrics {
    /// By the position of the method; `None` for one that is not counted.
    methods: Vec<Option<Counters>>,
    received_bytes: Counter,
    sent_bytes: Counter,
    durations: Durations,
    /// Unary and streaming calls by the client's API version.
    clients: RwLock<BTreeMap<String, [Counter; 2]>>,
}

impl GrpcMetrics {
    /// `extensive` adds histograms of call durations.
    pub(super) fn new(extensive: bool) -> Self {
        let counters = |method: &Method| {
            let seconds = extensive.then(|| Histogram::new(HANDLING_SECONDS.to_vec()));
            (method.row().metric != Metric::Uncounted).then_some(Counters { seconds, ..Counters::default() })
        };
        Self {
            methods: Method::ALL.iter().map(counters).collect(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            durations: Durations::new(),
            clients: RwLock::default(),
        }
    }

    fn counters(&self, method: Method) -> Option<&Counters> {
        self.methods[method as usize].as_ref()
    }

    fn client(&self, version: &str, streams: bool) {
        let known = self.clients.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(counters) = known.get(version) {
            counters[usize::from(streams)].inc();
            return;
        }
        drop(known);
        let mut known = self.clients.write().unwrap_or_else(PoisonError::into_inner);
        let fits = known.len() < CLIENT_VERSIONS_MAX && version.len() <= CLIENT_VERSION_BYTES_MAX;
        let version = if fits { version } else { UNKNOWN_VERSION };
        known.entry(version.to_owned()).or_default()[usize::from(streams)].inc();
    }

    pub(super) fn encode(&self, page: &mut Page) {
        for (row, method) in
            Method::ALL.iter().filter_map(|method| Some((method.row(), self.counters(*method)?)))
        {
            let kind = match row.kind {
                Kind::Unary => "unary",
                Kind::ServerStream => "server_stream",
                Kind::Bidirectional => "bidi_stream",
            };
            let labels = [("grpc_method", row.name), ("grpc_service", row.service), ("grpc_type", kind)];
            let help = "Total number of RPCs started on the server.";
            page.counter("grpc_server_started_total", help, &labels, &method.started);
            let help = "Total number of RPC stream messages received on the server.";
            page.counter("grpc_server_msg_received_total", help, &labels, &method.received);
            let help = "Total number of gRPC stream messages sent by the server.";
            page.counter("grpc_server_msg_sent_total", help, &labels, &method.sent);
            if let Some(seconds) = &method.seconds {
                let help = "Latency of RPCs handled by the server, in seconds.";
                page.histogram("grpc_server_handling_seconds", help, &labels, seconds);
            }
            for (code, handled) in CODES.iter().zip(&method.handled) {
                let labels = [("grpc_code", *code), labels[0], labels[1], labels[2]];
                let help = "Total number of RPCs completed on the server, regardless of success or failure.";
                page.counter("grpc_server_handled_total", help, &labels, handled);
            }
        }
        self.durations.encode(page);
        let help = "The total number of bytes received from grpc clients.";
        page.counter("etcd_network_client_grpc_received_bytes_total", help, &[], &self.received_bytes);
        let help = "The total number of bytes sent to grpc clients.";
        page.counter("etcd_network_client_grpc_sent_bytes_total", help, &[], &self.sent_bytes);
        for (version, counters) in &*self.clients.read().unwrap_or_else(PoisonError::into_inner) {
            for (kind, counter) in ["unary", "stream"].into_iter().zip(counters) {
                if counter.value() > 0 {
                    let labels = [("client_api_version", version.as_str()), ("type", kind)];
                    let help = "The total number of client requests per client version.";
                    page.counter("etcd_server_client_requests_total", help, &labels, counter);
                }
            }
        }
    }
}

impl CallMetrics for GrpcMetrics {
    fn started(&self, method: Method, metadata: &HeaderMap) {
        let Some(counters) = self.counters(method) else { return };
        counters.started.inc();
        if method.row().service.starts_with("etcdserverpb.") {
            let version = metadata.get(&CLIENT_VERSION).and_then(|version| version.to_str().ok());
            self.client(version.unwrap_or(UNKNOWN_VERSION), method.row().kind != Kind::Unary);
        }
    }

    fn received(&self, method: Method, bytes: usize) {
        let Some(counters) = self.counters(method) else { return };
        counters.received.inc();
        self.received_bytes.add(bytes as u64);
    }

    fn sent(&self, method: Method, messages: usize, bytes: usize) {
        let Some(counters) = self.counters(method) else { return };
        counters.sent.add(messages as u64);
        self.sent_bytes.add(bytes as u64);
    }

    fn handled(&self, method: Method, code: Code, message: &str, took: Duration) {
        let Some(counters) = self.counters(method) else { return };
        counters.handled[code as usize].inc();
        if let Some(seconds) = &counters.seconds {
            seconds.seconds(took);
        }
        self.durations.handled(method, code, message, took);
    }
}
