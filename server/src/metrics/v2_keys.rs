//! Metrics of the v2 keys API, under etcd's names.
//!
//! As in etcd, a method's series appear with its first request, and long polls are not counted as requests.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use cairn_core::v2::Stats;
use cairn_net::http::v2::{KeysEvent, KeysServed};

use super::text::{Counter, Gauge, Histogram, Kind, Page};

#[derive(Debug)]
struct Method {
    received: Counter,
    durations: Histogram,
    /// Failures by HTTP status.
    failed: BTreeMap<u16, Counter>,
}

impl Default for Method {
    fn default() -> Self {
        Self {
            received: Counter::default(),
            durations: Histogram::exponential(0.0005, 2.0, 13),
            failed: BTreeMap::new(),
        }
    }
}

/// Request counters by method, and counters of reads and long polls.
#[derive(Debug, Default)]
pub(super) struct KeysMetrics {
    methods: Mutex<BTreeMap<&'static str, Method>>,
    gets: Counter,
    recursive_gets: Counter,
    polls: Counter,
    polling: Gauge,
}

impl KeysMetrics {
    pub(super) fn count(&self, event: KeysEvent) {
        match event {
            KeysEvent::Served(served) => self.served(served),
            KeysEvent::PollBegan => {
                self.polls.inc();
                self.polling.add(1);
            }
            KeysEvent::PollEnded => self.polling.add(-1),
        }
    }

    fn served(&self, served: KeysServed) {
        match served.recursive {
            Some(true) => self.recursive_gets.inc(),
            Some(false) => self.gets.inc(),
            None => {}
        }
        let mut methods = self.methods.lock().unwrap_or_else(PoisonError::into_inner);
        let method = methods.entry(served.method).or_default();
        method.received.inc();
        if served.status.is_success() {
            method.durations.seconds(served.took);
        } else {
            method.failed.entry(served.status.as_u16()).or_default().inc();
        }
    }

    /// `changes` holds the v2 store's write statistics.
    pub(super) fn encode(&self, page: &mut Page, changes: &Stats) {
        let help = "Total number of expired v2 keys.";
        let name = "etcd_debugging_store_expires_total";
        page.sample(name, Kind::Counter, help, &[], changes.expire_count);
        let writes = [
            ("compareAndDelete", changes.compare_and_delete_success + changes.compare_and_delete_fail),
            ("compareAndSwap", changes.compare_and_swap_success + changes.compare_and_swap_fail),
            ("create", changes.create_success + changes.create_fail),
            ("delete", changes.delete_success + changes.delete_fail),
            ("set", changes.sets_success + changes.sets_fail),
            ("update", changes.update_success + changes.update_fail),
        ];
        let help = "Total number of v2 write requests.";
        for (action, count) in writes {
            let labels = [("action", action)];
            page.sample("etcd_debugging_store_writes_total", Kind::Counter, help, &labels, count);
        }
        let help = "Total number of v2 reads served by this member.";
        for (action, reads) in [("get", &self.gets), ("getRecursive", &self.recursive_gets)] {
            page.counter("etcd_debugging_store_reads_total", help, &[("action", action)], reads);
        }
        let help = "Total number of v2 long polls.";
        page.counter("etcd_debugging_store_watch_requests_total", help, &[], &self.polls);
        let help = "The number of waiting v2 long polls.";
        page.gauge("etcd_debugging_store_watchers", help, &[], &self.polling);
        for (name, method) in &*self.methods.lock().unwrap_or_else(PoisonError::into_inner) {
            let labels = [("method", *name)];
            let help = "The total number of v2 key requests.";
            page.counter("etcd_http_received_total", help, &labels, &method.received);
            for (status, count) in &method.failed {
                let status = status.to_string();
                let labels = [("code", status.as_str()), labels[0]];
                let help = "The total number of failed v2 key requests.";
                page.counter("etcd_http_failed_total", help, &labels, count);
            }
            if method.durations.count() > 0 {
                let help = "Latency of successful v2 key requests, in seconds.";
                page.histogram("etcd_http_successful_duration_seconds", help, &labels, &method.durations);
            }
        }
    }
}
