//! The durations and failures of specific gRPC methods, for which etcd has separate metrics.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_client::method::{Method, Metric};
use tonic::Code;

use super::super::text::{Counter, Histogram, Page};

/// The maximum number of distinct reasons for failed promotions. Further reasons count as "other".
const REASONS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Durations {
    /// By the position of the method: the failed and the successful calls of a timed one.
    requests: Vec<Option<[Histogram; 2]>>,
    ranges: [Histogram; 2],
    hash: Histogram,
    hash_revision: Histogram,
    watch_failures: Counter,
    keep_alive_failures: Counter,
    promote_failures: Mutex<BTreeMap<String, Counter>>,
}

impl Durations {
    pub(super) fn new() -> Self {
        let request = || Histogram::exponential(0.0001, 2.0, 20);
        let hash = || Histogram::exponential(0.01, 2.0, 15);
        Self {
            requests: Method::ALL
                .iter()
                .map(|it| matches!(it.row().metric, Metric::Timed(_)).then(|| [request(), request()]))
                .collect(),
            ranges: [request(), request()],
            hash: hash(),
            hash_revision: hash(),
            watch_failures: Counter::default(),
            keep_alive_failures: Counter::default(),
            promote_failures: Mutex::default(),
        }
    }

    /// Records a completed call.
    pub(super) fn handled(&self, method: Method, code: Code, message: &str, took: Duration) {
        let ok = usize::from(code == Code::Ok);
        if let Some(outcomes) = &self.requests[method as usize] {
            outcomes[ok].seconds(took);
        }
        // A client's disconnect does not count as a failure.
        let has_failed = !matches!(code, Code::Ok | Code::Cancelled);
        match method {
            Method::Range => self.ranges[ok].seconds(took),
            Method::Hash => self.hash.seconds(took),
            Method::HashKv => self.hash_revision.seconds(took),
            Method::Watch if has_failed => self.watch_failures.inc(),
            Method::LeaseKeepAlive if has_failed => self.keep_alive_failures.inc(),
            Method::MemberPromote if has_failed => self.promotion_refused(message),
            _ => {}
        }
    }

    fn promotion_refused(&self, reason: &str) {
        let mut reasons = self.promote_failures.lock().unwrap_or_else(PoisonError::into_inner);
        let reason = if reasons.len() < REASONS_MAX { reason } else { "other" };
        reasons.entry(reason.to_owned()).or_default().inc();
    }

    pub(super) fn encode(&self, page: &mut Page) {
        for (method, outcomes) in Method::ALL.iter().zip(&self.requests) {
            let (Metric::Timed(kind), Some(outcomes)) = (method.row().metric, outcomes) else { continue };
            for (success, seconds) in ["false", "true"].into_iter().zip(outcomes) {
                if seconds.count() > 0 {
                    let labels = [("success", success), ("type", kind)];
                    let help = "Response latency distribution in seconds for each type.";
                    page.histogram("etcd_server_request_duration_seconds", help, &labels, seconds);
                }
            }
        }
        for (success, seconds) in ["false", "true"].into_iter().zip(&self.ranges) {
            if seconds.count() > 0 {
                let help = "Latency of range requests, in seconds.";
                let labels = [("success", success)];
                page.histogram("etcd_server_range_duration_seconds", help, &labels, seconds);
            }
        }
        let help = "Latency of hashing the whole database, in seconds.";
        page.histogram("etcd_mvcc_hash_duration_seconds", help, &[], &self.hash);
        let help = "Latency of hashing the keys at a revision, in seconds.";
        page.histogram("etcd_mvcc_hash_rev_duration_seconds", help, &[], &self.hash_revision);
        let streams = [("lease-keepalive", &self.keep_alive_failures), ("watch", &self.watch_failures)];
        for (api, failures) in streams.into_iter().filter(|(_, failures)| failures.value() > 0) {
            let help = "The total number of stream failures from the local server.";
            let labels = [("API", api), ("Type", "receive")];
            page.counter("etcd_network_server_stream_failures_total", help, &labels, failures);
        }
        for (reason, count) in &*self.promote_failures.lock().unwrap_or_else(PoisonError::into_inner) {
            let help = "The total number of rejected learner promotions.";
            let labels = [("Reason", reason.as_str())];
            page.counter("etcd_server_learner_promote_failures", help, &labels, count);
        }
    }
}
