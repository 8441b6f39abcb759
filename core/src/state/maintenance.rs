//! What happens to the state between commands: rows go to the backend, old revisions are removed there, and a
//! leader watches over the time of leases. No answer depends on it.

use super::Replicated;
use crate::backend::overlay::{Flush, RetiredRows};
use crate::error::Fatal;
use crate::lease::{Lease, Renewal};
use crate::mvcc::StoreView;
use crate::time::Time;
use crate::types::{Index, LeaseId};
use crate::wal::LogStart;

impl Replicated {
    /// The state of this moment with its position, for a snapshot.
    pub fn pin(&mut self) -> StoreView {
        self.write_position(self.applied);
        self.store.view()
    }

    /// What was written since the last flush, for the backend, with the position that it stands for:
    /// [`Replicated::applied`], unless a test wants to see a wrong one found. `None` while a flush is under way.
    pub fn take_flush(&mut self, position: LogStart) -> Option<Flush> {
        self.write_position(position);
        self.store.take_flush()
    }

    /// The last flush is durable. Returns its rows if they take long to free.
    ///
    /// # Errors
    /// The backend has no readable view.
    pub fn flushed(&mut self) -> Result<Option<RetiredRows>, Fatal> {
        self.store.flushed()
    }

    /// A physical compaction runs.
    pub fn compaction_started(&mut self) {
        self.store.compaction_started();
    }

    /// The physical compaction up to `to` is durable.
    ///
    /// # Errors
    /// The backend has no readable view.
    pub fn compacted(&mut self, to: i64) -> Result<(), Fatal> {
        self.store.compacted(to)
    }

    /// The backend was rewritten: reads go to its last commit from now on.
    ///
    /// # Errors
    /// The backend has no readable view.
    pub fn refresh(&mut self) -> Result<(), Fatal> {
        self.store.refresh()
    }

    /// This member leads: it watches over the time of all leases.
    pub fn promote_leases(&mut self, now: Time, after_outage: bool) {
        self.lessor.promote(now, after_outage);
    }

    /// This member leads no more.
    pub fn demote_leases(&mut self) {
        self.lessor.demote();
    }

    /// Renews a lease; see [`crate::lease::Lessor::renew`].
    pub fn renew_lease(&mut self, id: LeaseId, requested: Time, now: Time) -> Option<Renewal> {
        self.extend_if_held(id, now);
        self.lessor.renew(id, requested, now, self.applied().index)
    }

    /// Restarts a lease's TTL on this leader; see [`crate::lease::Lessor::extend`].
    pub fn extend_lease(&mut self, id: LeaseId, requested: Time, now: Time) -> Option<Lease> {
        self.lessor.extend(id, requested, now)
    }

    /// The leases that have expired, for a leader to propose their end.
    pub fn expired_leases(&mut self, now: Time) -> Vec<LeaseId> {
        let mut due = self.lessor.due(now);
        due.retain(|id| !self.extend_if_held(*id, now));
        due
    }

    /// The remaining seconds of leases, for a leader to propose a checkpoint as the log entry `index`.
    pub fn lease_checkpoints(&mut self, now: Time, index: Index) -> Vec<(LeaseId, i64)> {
        let mut due = self.lessor.checkpoints_due(now, index);
        due.retain(|(id, _)| !self.switch.held.contains(id));
        due
    }
}
