//! Metrics of the continuous archive.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use cairn_archive::{Error, Shared, Status};
use serde_json::{Value, json};

use super::text::{Counter, Kind, Page};

/// Each kind of failure is logged at most this often. The status page shows a failure for as long.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The state of the archive's writers, and their failures.
#[derive(Debug, Default)]
pub(crate) struct ArchiveMetrics {
    shared: OnceLock<Arc<Shared>>,
    failures: Counter,
    logged: Mutex<HashMap<Discriminant<Error>, Instant>>,
    last_failure: Mutex<Option<(Instant, String)>>,
}

impl ArchiveMetrics {
    /// Enables these metrics, which are exported only if the member archives.
    pub(crate) fn enable(&self, shared: Arc<Shared>) {
        // Set once, when the member starts.
        let _ = self.shared.set(shared);
    }

    /// Counts a failure, and returns whether to log it.
    pub(crate) fn count_failure(&self, error: &Error) -> bool {
        self.failures.inc();
        *self.last_failure.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((Instant::now(), error.to_string()));
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = logged.get(&discriminant(error)).is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            logged.insert(discriminant(error), Instant::now());
        }
        is_due
    }

    /// Returns the summary for the status page, or null if the member does not archive.
    pub(crate) fn report(&self) -> Value {
        let Some(status) = self.shared.get().map(|shared| shared.status()) else { return Value::Null };
        let last = self.last_failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let failure = last.filter(|(at, _)| at.elapsed() < LOG_INTERVAL).map(|(_, reason)| reason);
        json!({ "lag": status.lag.as_secs(), "verified": verified(&status), "gap": gap(&status), "failure": failure })
    }

    pub(super) fn encode(&self, page: &mut Page) {
        let Some(status) = self.shared.get().map(|shared| shared.status()) else { return };
        let help =
            "The age of the oldest write that this member does not know to be restorable from the archive.";
        page.sample("cairn_archive_lag_seconds", Kind::Gauge, help, &[], status.lag.as_secs_f64());
        let help = "The last revision that this member knows to be in the archive's log; 0 if there is none.";
        let revision = status.end().map_or(0, |(_, mark)| mark.counters.revision);
        page.sample("cairn_archive_revision", Kind::Gauge, help, &[], revision);
        let help = "The memory of the log entries that wait for the archive.";
        page.sample("cairn_archive_pending_bytes", Kind::Gauge, help, &[], status.pending_bytes);
        let help = "The size of the temporary files with further log entries that wait for the archive.";
        page.sample("cairn_archive_spilled_bytes", Kind::Gauge, help, &[], status.spilled_bytes);
        let help = "Whether a conversion or a live migration keeps this member from archiving.";
        page.sample("cairn_archive_paused", Kind::Gauge, help, &[], u64::from(status.is_paused));
        let help = "Unix time at which this member last found that writes cannot be archived any more; 0 if it has not.";
        page.sample("cairn_archive_gap_timestamp_seconds", Kind::Gauge, help, &[], gap(&status));
        let help = "Unix time of the last successful verification of the archive; 0 if there is none.";
        page.sample(
            "cairn_archive_last_verification_timestamp_seconds",
            Kind::Gauge,
            help,
            &[],
            verified(&status),
        );
        let help = "The total number of failed attempts to use the archive.";
        page.counter("cairn_archive_failures_total", help, &[], &self.failures);
    }
}

fn gap(status: &Status) -> i64 {
    status.gap.unwrap_or(0) / 1_000_000
}

fn verified(status: &Status) -> i64 {
    status.verified.unwrap_or(0) / 1_000_000
}
