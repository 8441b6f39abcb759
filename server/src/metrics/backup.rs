//! Metrics of scheduled backups.

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::text::{Counter, Gauge, Page};
use crate::config::Schedule;

/// The outcomes of scheduled backups, and the newest known backup.
#[derive(Debug, Default)]
pub(crate) struct BackupMetrics {
    schedule: OnceLock<Schedule>,
    /// The name of the newest known backup, which another member may have written.
    newest: Mutex<String>,
    successes: Counter,
    failures: Counter,
    command_failures: Counter,
    last_success: Gauge,
    last_milliseconds: Gauge,
}

impl BackupMetrics {
    /// Enables these metrics, which are exported only if backups are scheduled.
    pub(crate) fn set_schedule(&self, schedule: Schedule) {
        // Set once, when the member starts.
        let _ = self.schedule.set(schedule);
    }

    /// Records the name of the newest backup.
    pub(crate) fn set_newest(&self, newest: &str) {
        newest.clone_into(&mut self.newest.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Returns the summary for the status page, or null if no backups are scheduled.
    pub(crate) fn report(&self) -> Value {
        let Some(schedule) = self.schedule.get() else { return Value::Null };
        let due = schedule.last_due(SystemTime::now()).duration_since(UNIX_EPOCH).unwrap_or_default();
        let newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner).clone();
        json!({
            "newest": newest, "due": due.as_secs(), "failures": self.failures.value(),
            "commandFailures": self.command_failures.value(),
        })
    }

    pub(crate) fn succeeded(&self, at: SystemTime, took: Duration) {
        self.successes.inc();
        self.last_success.set(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        self.last_milliseconds.set(took.as_millis());
    }

    pub(crate) fn failed(&self) {
        self.failures.inc();
    }

    pub(crate) fn command_failed(&self) {
        self.command_failures.inc();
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
        let help = "How long the last backup took, in milliseconds.";
        page.gauge("cairn_backup_last_duration_milliseconds", help, &[], &self.last_milliseconds);
    }
}
