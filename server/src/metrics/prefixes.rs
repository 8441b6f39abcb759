//! The use of the limited prefixes. Metrics need no login, so a prefix appears only as its number.

use cairn_core::api::Prefixes;

use super::text::{Kind, Page};

pub(super) fn encode(page: &mut Page, prefixes: &Prefixes) {
    page.sample(
        "cairn_prefixes_held",
        Kind::Gauge,
        "The prefixes that a revert holds.",
        &[],
        prefixes.held.len(),
    );
    for it in &prefixes.limited {
        let number = it.number.to_string();
        let mut gauge =
            |name, help, value: u64| page.sample(name, Kind::Gauge, help, &[("number", &number)], value);
        gauge(
            "cairn_prefix_used_bytes",
            "The size of a prefix with its history.",
            it.live_bytes + it.history_bytes,
        );
        gauge(
            "cairn_prefix_history_bytes",
            "The part of that size that a compaction frees.",
            it.history_bytes,
        );
        gauge("cairn_prefix_used_keys", "The keys of a prefix.", it.keys);
        gauge("cairn_prefix_limit_bytes", "The limit of a prefix's size, 0 for none.", it.limits.bytes);
        gauge("cairn_prefix_limit_keys", "The limit of a prefix's keys, 0 for none.", it.limits.keys);
        let rate = it.limits.write_bytes_per_second;
        gauge("cairn_prefix_limit_write_bytes_per_second", "The limit of a prefix's puts, 0 for none.", rate);
    }
}
