//! Metrics of client requests that fair scheduling delayed or a rate limit rejected.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_net::fair::Counts;

use super::text::{Kind, Page};

pub(super) fn encode(page: &mut Page, counts: &Counts) {
    let value = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64;
    let name = "cairn_client_requests_delayed_total";
    let help = "Requests that waited while others had their turn.";
    page.sample(name, Kind::Counter, help, &[], value(&counts.queued));
    let name = "cairn_client_connections_paused_total";
    let help = "Times that a connection was not read because too many of its requests were unanswered.";
    page.sample(name, Kind::Counter, help, &[], value(&counts.paused));
    let name = "cairn_client_requests_rejected_total";
    let help = "Requests that were refused because of a limit on their rate.";
    for (reason, count) in [("address", &counts.address_limited), ("user", &counts.user_limited)] {
        page.sample(name, Kind::Counter, help, &[("reason", reason)], value(count));
    }
}
