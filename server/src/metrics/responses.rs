//! Metrics of the memory budget for large responses that clients have not read yet.

use std::sync::OnceLock;

use cairn_net::respond::budget::{Budget, Usage};

use super::text::{Kind, Page};

/// The budget, which is set when the member starts.
#[derive(Debug, Default)]
pub(super) struct ResponseBudget(OnceLock<Budget>);

impl ResponseBudget {
    pub(super) fn track(&self, budget: Budget) {
        // Set once, when the member starts.
        let _ = self.0.set(budget);
    }

    pub(super) fn refused(&self) -> u64 {
        self.0.get().map_or(0, |budget| budget.usage().refused)
    }

    pub(super) fn encode(&self, page: &mut Page) {
        let Some(Usage { claimed, waiting, refused, closed }) = self.0.get().map(Budget::usage) else {
            return;
        };
        let help = "Bytes of large responses that clients have not read yet.";
        page.sample("cairn_response_buffer_bytes", Kind::Gauge, help, &[], claimed as f64);
        let help = "Large reads that are waiting for memory.";
        page.sample("cairn_responses_waiting", Kind::Gauge, help, &[], waiting as f64);
        let help = "Large reads that were rejected for lack of memory.";
        page.sample("cairn_responses_refused_total", Kind::Counter, help, &[], refused as f64);
        let help = "Connections closed because their unread responses held memory that other clients needed.";
        page.sample("cairn_stalled_connections_closed_total", Kind::Counter, help, &[], closed as f64);
    }
}
