//! Logs slow gRPC calls as etcd does, with the time spent in each stage.
//!
//! The message and the field names are etcd's, because tools search for them. The status and the stages
//! follow as additional fields. The services in `cairn_net` decide whether a call was slow and collect its
//! details.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::method::Method;
use cairn_net::respond::call_report::Report;
use cairn_net::respond::{CallLog, WatchResponses};

use crate::log::{SAMPLED, Sampler, timestamp};
use crate::metrics::{Metrics, RequestStage};

/// Logs slow calls as warnings and other calls at debug level, both sampled, and records send times in the
/// metrics.
pub(crate) struct SlowCalls {
    metrics: Arc<Metrics>,
    started: Instant,
    slow: Sampler,
    others: Sampler,
}

impl SlowCalls {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Self {
        Self { metrics, started: Instant::now(), slow: Sampler::default(), others: Sampler::default() }
    }
}

impl CallLog for SlowCalls {
    fn sent(&self, time: Duration) {
        self.metrics.stage(RequestStage::Send, time);
    }

    fn watched(&self, responses: WatchResponses, took: Duration) {
        self.metrics.watched(responses, took);
    }

    fn wants(&self, slow: bool) -> bool {
        let sampler = if slow { &self.slow } else { &self.others };
        sampler.admits(self.started)
    }

    fn ended(&self, report: &Report, slow: bool) {
        macro_rules! line {
            ($level:ident) => {{
                let contents = report.contents.as_ref();
                // Like etcd, log -1 for methods whose counts and sizes are not recorded.
                let is_kv = matches!(report.method, Method::Range | Method::Put | Method::DeleteRange | Method::Txn);
                let number = |number: Option<i64>| number.filter(|_| is_kv).unwrap_or(-1);
                let bytes = |bytes: Option<usize>| number(bytes.map(|bytes| bytes as i64));
                let breakdown = report.breakdown.as_ref();
                let time = |time: Option<Duration>| time.map(|time| format!("{time:?}"));
                let micros = |micros: u32| Duration::from_micros(micros.into());
                tracing::$level!(
                    target: SAMPLED,
                    {
                        "start time" = timestamp(report.started),
                        "time spent" = format!("{:?}", report.took),
                        "remote" = report.address.map(|address| address.to_string()).unwrap_or_default(),
                        "response type" = report.method.row().path,
                        "request count" = number(contents.map(|contents| contents.request_count)),
                        "request size" = bytes(contents.map(|contents| contents.request_bytes)),
                        "response count" = number(contents.map(|contents| contents.response_count)),
                        "response size" = bytes(contents.map(|contents| contents.response_bytes)),
                        "request content" = contents.map_or("", |contents| contents.request.as_str()),
                        "user" = report.user.as_deref(),
                        "certificate" = report.certificate.as_deref(),
                        "status" = format!("{:?}", report.code),
                        "receive" = time(breakdown.map(|breakdown| breakdown.received)),
                        "queue" = time(breakdown.map(|breakdown| micros(breakdown.stages.queue))),
                        "raft" = time(breakdown.map(|breakdown| breakdown.stages.raft())),
                        "fsync" = time(breakdown.map(|breakdown| micros(breakdown.stages.fsync))),
                        "apply" = time(breakdown.map(|breakdown| micros(breakdown.stages.apply))),
                        "read" = time(breakdown.map(|breakdown| micros(breakdown.stages.read))),
                        "send" = time(breakdown.map(|breakdown| breakdown.sent)),
                    },
                    "request stats"
                );
            }};
        }
        if slow { line!(warn) } else { line!(debug) }
    }
}
