//! Families that etcd exports for work that a Cairn member never does: gRPC proxying, and marshalling a
//! snapshot in one piece. They are exported as zero, so that dashboards find them.

use super::text::{Histogram, Kind, Page};

const COUNTERS: [&str; 1] = ["etcd_grpc_proxy_events_coalescing_total"];
const GAUGES: [&str; 4] = [
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
];
const HELP: &str = "Always zero: this server does not have the feature that is counted.";

pub(super) fn encode(page: &mut Page) {
    for name in COUNTERS {
        page.sample(name, Kind::Counter, HELP, &[], 0);
    }
    for name in GAUGES {
        page.sample(name, Kind::Gauge, HELP, &[], 0);
    }
    let none = Histogram::exponential(0.001, 2.0, 14);
    page.histogram("etcd_debugging_snap_save_marshalling_duration_seconds", HELP, &[], &none);
}
