//! Metrics of client requests that fair scheduling delayed or a rate limit rejected.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_net::fair::Counts;

use super::text::{Kind, Page};

pub(super) fn encode(page: &mut Page, counts: &Counts) {
    let value = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64;
    let name = "cairn_client_requests_delayed_total";
    let help = "Requests that fair scheduling delayed in favor of other clients.";
    page.sample(name, Kind::Counter, help, &[], value(&counts.queued));
    let name = "cairn_client_connections_paused_total";
    let help = "Times that reading from a connection was paused because it had too many requests in flight.";
    page.sample(name, Kind::Counter, help, &[], value(&counts.paused));
    let name = "cairn_client_requests_rejected_total";
    let help = "Requests rejected by a rate limit.";
    for (reason, count) in [("address", &counts.address_limited), ("user", &counts.user_limited)] {
        page.sample(name, Kind::Counter, help, &[("reason", reason)], value(count));
    }
}
