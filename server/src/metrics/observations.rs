//! The evidence of `cairnctl doctor` that no other metric has: the failures that repeat, and the clock.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use super::text::{Kind, Page};
use crate::log;

pub(super) fn encode(page: &mut Page) {
    let help = "The number of different refusals or warnings that keep occurring.";
    for (kind, count) in cairn_diagnosis::count_failures(&log::observations()) {
        let name = json!(kind);
        let labels = [("kind", name.as_str().unwrap_or_default())];
        page.sample("cairn_repeated_failures", Kind::Gauge, help, &labels, count as u64);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    page.sample("cairn_clock_seconds", Kind::Gauge, "The Unix time on the member's host.", &[], now);
}
