//! How much a shadow has verified, as metrics and as the JSON for the status page and `cairnctl convert status`.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use cairn_core::node::Status;
use serde::Serialize;
use serde_json::{Value, json};

use super::text::{Kind, Page};

/// What one comparison has covered. A comparison of the keys has only a revision.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Verified {
    pub(crate) revision: i64,
    pub(crate) leases: usize,
    pub(crate) users: usize,
    pub(crate) roles: usize,
    pub(crate) members: usize,
}

/// The results of one kind of comparison, since the process started.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Check {
    pub(crate) passed: u64,
    incomplete: u64,
    /// The Unix time of the last comparison that passed, or 0.
    time: u64,
    #[serde(flatten)]
    pub(crate) verified: Verified,
    /// What went wrong in the last attempt.
    pub(crate) problem: Option<String>,
}

impl Check {
    pub(crate) fn record(&mut self, verified: Option<Verified>, problem: Option<String>) {
        match verified {
            Some(verified) => {
                (self.passed, self.time, self.verified) = (self.passed + 1, unix_seconds(), verified)
            }
            None => self.incomplete += 1,
        }
        self.problem = problem;
    }
}

/// A shadow's status. Any client may read it, so it names no key and no user.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ShadowStatus {
    /// Why the shadow has stopped for good.
    pub(crate) stopped: Option<String>,
    /// Why the shadow cannot compare at the moment.
    pub(crate) waiting: Option<String>,
    /// The leader's release.
    pub(crate) etcd_version: String,
    /// The comparisons of hashes, or of the latest changes in a large database.
    pub(crate) keys: Check,
    /// The comparisons of snapshots.
    pub(crate) state: Check,
}

/// Holds `None` unless the member is in a transition.
#[derive(Debug, Default)]
pub(crate) struct ShadowMetrics(Mutex<Option<ShadowStatus>>);

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl ShadowMetrics {
    fn status(&self) -> MutexGuard<'_, Option<ShadowStatus>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn enable(&self) {
        self.update(|status| {
            status.waiting = Some("the shadow has not caught up with the leader".to_owned())
        });
    }

    pub(crate) fn disable(&self) {
        self.status().take();
    }

    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut ShadowStatus) -> T) -> T {
        change(self.status().get_or_insert_default())
    }

    /// Returns the status with the node's position, and the time for computing ages.
    pub(super) fn report(&self, node: Option<&Status>) -> Value {
        let mut report = json!(*self.status());
        let (applied, revision) = node.map_or((0, 0), |node| (node.applied.0, node.revision));
        let is_voter =
            |node: &Status| node.members.iter().any(|it| it.id == node.member_id && !it.is_learner);
        report["id"] = node.map(|node| format!("{:x}", node.member_id)).into();
        report["isPromoted"] = node.is_some_and(is_voter).into();
        (report["applied"], report["revision"], report["now"]) =
            (applied.into(), revision.into(), unix_seconds().into());
        report
    }

    pub(super) fn encode(&self, page: &mut Page) {
        let Some(status) = self.status().clone() else { return };
        let help = "Whether the shadow has stopped after a difference or an unsupported entry.";
        page.sample("cairn_shadow_stopped", Kind::Gauge, help, &[], u8::from(status.stopped.is_some()));
        for (kind, check) in [("keys", &status.keys), ("state", &status.state)] {
            for (result, count) in [("passed", check.passed), ("incomplete", check.incomplete)] {
                let help = "The total number of comparisons with etcd.";
                page.sample(
                    "cairn_shadow_checks_total",
                    Kind::Counter,
                    help,
                    &[("kind", kind), ("result", result)],
                    count,
                );
            }
            let (help, labels) = ("The revision up to which the last comparison passed.", [("kind", kind)]);
            page.sample(
                "cairn_shadow_verified_revision",
                Kind::Gauge,
                help,
                &labels,
                check.verified.revision,
            );
            let help = "Unix time of the last comparison that passed; 0 if there is none.";
            page.sample("cairn_shadow_verified_timestamp_seconds", Kind::Gauge, help, &labels, check.time);
        }
    }
}
