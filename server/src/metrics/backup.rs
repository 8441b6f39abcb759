//! Metrics of scheduled backups.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cairn_diagnosis::{BACKUP_GRACE, backup_time};
use serde_json::{Value, json};

use super::text::{Counter, Gauge, Kind, Page};
use crate::config::Schedule;

/// A failure stops counting after this time, because a member that still writes the backups would have tried again.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(120);

/// The outcomes of scheduled backups, and the newest known backup.
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    /// The schedule, and the time at which the member began to follow it.
    schedule: OnceLock<(Schedule, Instant)>,
    /// The name of the newest known backup, which another member may have written.
    newest: Mutex<String>,
    successes: Counter,
    failures: Counter,
    command_failures: Counter,
    /// The time of the last attempt, if that has failed.
    failed_at: Mutex<Option<Instant>>,
    is_command_failing: AtomicBool,
    last_success: Gauge,
    last_milliseconds: Gauge,
}

impl BackupMetrics {
    /// Enables these metrics, which are exported only if backups are scheduled.
    pub(crate) fn set_schedule(&self, schedule: Schedule) {
        // Set once, when the member starts.
        let _ = self.schedule.set((schedule, Instant::now()));
    }

    /// Records the name of the newest backup.
    pub(crate) fn set_newest(&self, newest: &str) {
        newest.clone_into(&mut self.newest.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Returns the summary for the status page, or null if no backups are scheduled.
    pub(crate) fn report(&self) -> Value {
        let Some((schedule, _)) = self.schedule.get() else { return Value::Null };
        let due = schedule.last_due(SystemTime::now()).duration_since(UNIX_EPOCH).unwrap_or_default();
        let newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let failed_at = *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner);
        json!({
            "newest": newest, "due": due.as_secs(), "failures": self.failures.value(),
            "commandFailures": self.command_failures.value(), "overdue": self.is_overdue(),
            "failing": failed_at.is_some_and(|at| at.elapsed() < FAILURE_AGE_MAX),
            "commandFailing": self.is_command_failing.load(Relaxed),
        })
    }

    /// Returns whether the member knows no backup for the last due time whose grace has ended.
    fn is_overdue(&self) -> bool {
        let Some((schedule, started)) = self.schedule.get() else { return false };
        let due = schedule.last_due(SystemTime::now() - BACKUP_GRACE);
        let newest = backup_time(&self.newest.lock().unwrap_or_else(PoisonError::into_inner));
        started.elapsed() > BACKUP_GRACE && UNIX_EPOCH + Duration::from_secs(newest.unwrap_or(0)) < due
    }

    pub(crate) fn succeeded(&self, at: SystemTime, took: Duration) {
        self.successes.inc();
        *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.last_success.set(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        self.last_milliseconds.set(took.as_millis());
    }

    pub(crate) fn failed(&self) {
        self.failures.inc();
        *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn command_finished(&self, has_failed: bool) {
        self.command_failures.add(u64::from(has_failed));
        self.is_command_failing.store(has_failed, Relaxed);
    }

    pub(super) fn encode(&self, page: &mut Page) {
        if self.schedule.get().is_none() {
            return;
        }
        let help = "The total number of scheduled backups that this member has written and verified.";
        page.counter("cairn_backup_successes_total", help, &[], &self.successes);
        let help = "The total number of scheduled backups that have failed.";
        page.counter("cairn_backup_failures_total", help, &[], &self.failures);
        let help = "The total number of failures of --backup-command.";
        page.counter("cairn_backup_command_failures_total", help, &[], &self.command_failures);
        let help = "Unix time of this member's last successful backup; 0 if there is none.";
        page.gauge("cairn_backup_last_success_timestamp_seconds", help, &[], &self.last_success);
        let help = "Whether this member knows no backup for a due time that is 15 minutes past.";
        page.sample("cairn_backup_overdue", Kind::Gauge, help, &[], u8::from(self.is_overdue()));
        let help = "How long the last backup took, in milliseconds.";
        page.gauge("cairn_backup_last_duration_milliseconds", help, &[], &self.last_milliseconds);
    }
}
