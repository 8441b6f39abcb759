//! Metrics of the scrub, and of damage to the database.

use std::time::{SystemTime, UNIX_EPOCH};

use super::text::{Counter, Gauge, Page};

/// The scrub's progress and the number of repairs.
#[derive(Debug, Default)]
pub(crate) struct DamageMetrics {
    repairs: Counter,
    bytes: Counter,
    passes: Counter,
    last_pass: Gauge,
}

impl DamageMetrics {
    pub(super) fn repaired(&self) {
        self.repairs.inc();
    }

    pub(crate) fn repairs(&self) -> u64 {
        self.repairs.value()
    }

    pub(crate) fn scrubbed(&self, bytes: u64) {
        self.bytes.add(bytes);
    }

    pub(crate) fn scrub_finished(&self, at: SystemTime) {
        self.passes.inc();
        self.last_pass.set(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    }

    pub(super) fn encode(&self, page: &mut Page) {
        let help = "The total number of recoveries from damage to the database.";
        page.counter("cairn_backend_repairs_total", help, &[], &self.repairs);
        let help = "The total number of bytes that the scrub has verified.";
        page.counter("cairn_scrub_bytes_total", help, &[], &self.bytes);
        let help = "The total number of complete passes of the scrub.";
        page.counter("cairn_scrub_passes_total", help, &[], &self.passes);
        let help = "Unix time at which the last pass of the scrub ended; 0 if there is none.";
        page.gauge("cairn_scrub_last_pass_timestamp_seconds", help, &[], &self.last_pass);
    }
}
