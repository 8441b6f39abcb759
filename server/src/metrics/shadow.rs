//! How much a shadow has verified, as metrics and as the JSON for the status page and `cairnctl convert status`.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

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

/// Why a comparison has not passed.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) text: String,
    /// Whether the next attempt is unlikely to pass without an operator.
    pub(crate) is_lasting: bool,
}

impl Problem {
    pub(crate) fn lasting(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_lasting: true }
    }

    pub(crate) fn transient(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_lasting: false }
    }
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
    /// Whether `problem` is more than a single interruption.
    #[serde(skip)]
    is_lasting: bool,
    /// When the last result becomes too old.
    #[serde(skip)]
    due: Option<Instant>,
}

impl Check {
    pub(crate) fn pass(&mut self, verified: Verified, due: Option<Instant>) {
        let (passed, incomplete, time) = (self.passed + 1, self.incomplete, unix_seconds());
        *self = Self { passed, incomplete, time, verified, problem: None, is_lasting: false, due };
    }

    pub(crate) fn fail(&mut self, kind: &str, problem: &Problem) {
        if self.problem.as_ref() != Some(&problem.text) {
            tracing::warn!(kind, problem = problem.text, "a comparison with etcd did not succeed");
        }
        self.incomplete += 1;
        self.is_lasting = problem.is_lasting || self.problem.is_some();
        self.problem = Some(problem.text.clone());
    }

    fn failure(&self, what: &str, now: Instant) -> Option<String> {
        match &self.problem {
            Some(problem) if self.is_lasting => Some(format!("the comparison of {what} fails: {problem}")),
            _ if self.passed == 0 => Some(format!("no comparison of {what} has passed yet")),
            _ => self.due.filter(|due| now > *due).map(|_| format!("the comparison of {what} is overdue")),
        }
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
    /// Whether the shadow waits because no voter runs etcd.
    pub(crate) is_alone: bool,
    /// The leader's release.
    pub(crate) etcd_version: String,
    /// The comparisons of hashes, or of the latest changes in a large database.
    pub(crate) keys: Check,
    /// The comparisons of snapshots.
    pub(crate) state: Check,
}

impl ShadowStatus {
    /// Withdraws both results, because a member of etcd differs.
    pub(crate) fn dispute(&mut self, problem: &Problem) {
        for check in [&mut self.keys, &mut self.state] {
            (check.problem, check.is_lasting) = (Some(problem.text.clone()), true);
        }
    }

    /// Returns why an operator cannot rely on the member.
    fn failure(&self, now: Instant) -> Option<String> {
        match (&self.stopped, &self.waiting) {
            (Some(reason), _) => Some(format!("the member has stopped: {reason}")),
            _ if self.is_alone => None,
            (_, Some(reason)) => Some(reason.clone()),
            _ => {
                // A problem says more than the lack of a result.
                let mut checks = [(&self.keys, "the keys"), (&self.state, "the whole state")];
                checks.sort_by_key(|(check, _)| check.problem.is_none());
                checks.into_iter().find_map(|(check, what)| check.failure(what, now))
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ShadowMetrics {
    /// `None` unless the member is in a transition.
    status: Mutex<Option<ShadowStatus>>,
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl ShadowMetrics {
    fn status(&self) -> MutexGuard<'_, Option<ShadowStatus>> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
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
        let status = self.status().clone();
        let mut report = json!(status);
        // Until a member of etcd responds, only the state knows the release for the way back.
        if status.as_ref().is_some_and(|status| status.etcd_version.is_empty()) {
            report["etcdVersion"] =
                node.and_then(|node| node.etcd_version.as_deref()).unwrap_or_default().into();
        }
        report["failure"] = status.and_then(|status| status.failure(Instant::now())).into();
        let (applied, revision) = node.map_or((0, 0), |node| (node.applied.0, node.revision));
        let is_voter =
            |node: &Status| node.members.iter().any(|it| it.id == node.member_id && !it.is_learner);
        report["id"] = node.map(|node| format!("{:x}", node.member_id)).into();
        report["isPromoted"] = node.is_some_and(is_voter).into();
        (report["applied"], report["revision"], report["now"]) =
            (applied.into(), revision.into(), unix_seconds().into());
        report
    }

    /// Returns whether the member is in a conversion and lacks a recent, complete comparison.
    pub(crate) fn is_unverified(&self) -> bool {
        self.status().as_ref().is_some_and(|status| status.failure(Instant::now()).is_some())
    }

    pub(super) fn encode(&self, page: &mut Page) {
        let status = self.status().clone();
        let help = "Whether the member is in a conversion and lacks a recent, complete comparison with etcd.";
        page.sample("cairn_shadow_unverified", Kind::Gauge, help, &[], u8::from(self.is_unverified()));
        let Some(status) = status else { return };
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_member_fails_unless_both_results_are_recent_and_undisputed() {
        let (mut status, now) = (ShadowStatus::default(), Instant::now());
        let pass = |check: &mut Check| check.pass(Verified::default(), Some(now));
        let fails = |status: &ShadowStatus, text| status.failure(now).is_some_and(|it| it.contains(text));
        pass(&mut status.keys);
        assert!(fails(&status, "no comparison of the whole state"));
        pass(&mut status.state);
        assert_eq!(status.failure(now), None);
        assert!(status.failure(now + Duration::from_secs(1)).unwrap().contains("overdue"));

        status.state.fail("state", &Problem::transient("an election"));
        assert_eq!(status.failure(now), None);
        status.state.fail("state", &Problem::transient("a timeout"));
        assert!(fails(&status, "a timeout"));
        pass(&mut status.state);
        status.keys.fail("keys", &Problem::lasting("no login"));
        assert!(fails(&status, "no login"));
        status.dispute(&Problem::lasting("a difference"));
        pass(&mut status.keys);
        assert!(fails(&status, "a difference"));

        status.waiting = Some("no leader".to_owned());
        assert!(fails(&status, "no leader"));
        status.is_alone = true;
        assert_eq!(status.failure(now), None);
        status.stopped = Some("an unknown entry".to_owned());
        assert!(fails(&status, "an unknown entry"));
    }
}
