//! Metrics of the HTTP proxy (`--proxy`), under etcd's names.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::text::{Counter, Histogram, Page};

/// Counters by HTTP method. The sets of statuses and reasons are small.
#[derive(Debug, Default)]
pub(crate) struct ProxyMetrics {
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    requests: BTreeMap<String, Counter>,
    handled: BTreeMap<(String, u16), Counter>,
    dropped: BTreeMap<(String, &'static str), Counter>,
    durations: BTreeMap<String, Histogram>,
}

/// Returns the label for an HTTP method. Nonstandard methods share one label.
fn label(method: &http::Method) -> String {
    match method.as_str() {
        known @ ("GET" | "PUT" | "POST" | "DELETE" | "HEAD" | "OPTIONS" | "PATCH") => known.to_owned(),
        _ => "other".to_owned(),
    }
}

impl ProxyMetrics {
    fn counts(&self) -> std::sync::MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an incoming request.
    pub(crate) fn request(&self, method: &http::Method) {
        self.counts().requests.entry(label(method)).or_default().inc();
    }

    /// Records a member's response.
    pub(crate) fn handled(&self, method: &http::Method, status: u16, took: Duration) {
        let mut counts = self.counts();
        counts.handled.entry((label(method), status)).or_default().inc();
        let durations = counts.durations.entry(label(method));
        durations.or_insert_with(|| Histogram::exponential(0.0005, 2.0, 13)).seconds(took);
    }

    /// Records a request that could not be forwarded.
    pub(crate) fn dropped(&self, method: &http::Method, reason: &'static str) {
        self.counts().dropped.entry((label(method), reason)).or_default().inc();
    }

    /// Renders `/metrics`.
    pub(crate) fn encode(&self) -> String {
        let counts = self.counts();
        let mut page = Page::default();
        for (method, count) in &counts.requests {
            let labels = [("method", method.as_str())];
            page.counter("etcd_proxy_requests_total", "Counter requests incoming by method.", &labels, count);
        }
        for ((method, status), count) in &counts.handled {
            let status = status.to_string();
            let labels = [("code", status.as_str()), ("method", method)];
            let help = "Counter of requests fully handled (by authoritative servers)";
            page.counter("etcd_proxy_handled_total", help, &labels, count);
        }
        for ((method, reason), count) in &counts.dropped {
            let labels = [("method", method.as_str()), ("proxying_error", reason)];
            page.counter(
                "etcd_proxy_dropped_total",
                "Counter of requests dropped by the proxy.",
                &labels,
                count,
            );
        }
        for (method, durations) in &counts.durations {
            let help = "Bucketed histogram of handling time of successful events (non-watches), by method (GET/PUT etc.).";
            page.histogram("etcd_proxy_handling_duration_seconds", help, &[("method", method)], durations);
        }
        super::process::encode_panics(&mut page, "cairn_proxy_connection_panics_total");
        page.finish()
    }
}
