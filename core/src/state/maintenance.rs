//! Work on the state between commands: flushes, physical compaction and the leader's lease clocks. None of it
//! affects a command's result.

use super::Replicated;
use crate::backend::overlay::{Flush, RetiredRows};
use crate::error::Fatal;
use crate::lease::{Grace, Lease, Renewal};
use crate::mvcc::StoreView;
use crate::time::Time;
use crate::types::{Index, LeaseId};

impl Replicated {
    /// Returns a view of the current state that includes its applied position, for a snapshot.
    pub fn pin(&mut self) -> StoreView {
        self.write_position(self.applied);
        self.store.view()
    }

    /// Freezes the writes since the last flush for the backend, together with the applied position. Returns `None`
    /// while a flush is in progress.
    pub fn take_flush(&mut self) -> Option<Flush> {
        self.write_position(self.applied);
        self.store.take_flush()
    }

    /// Records that the last flush is durable. Returns its rows if they are expensive to free.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn finish_flush(&mut self) -> Result<Option<RetiredRows>, Fatal> {
        self.store.finish_flush()
    }

    /// Records that a physical compaction is running.
    pub fn compaction_started(&mut self) {
        self.store.compaction_started();
    }

    /// Records that the physical compaction up to `to` is durable.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn finish_compaction(&mut self, to: i64) -> Result<(), Fatal> {
        self.store.finish_compaction(to)
    }

    /// Switches reads to the backend's last commit, after the backend was rewritten.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn refresh(&mut self) -> Result<(), Fatal> {
        self.store.refresh()
    }

    /// Starts all lease clocks, because this member became the leader.
    pub fn promote_leases(&mut self, now: Time, graces: &[Grace]) {
        self.lessor.promote(now, graces);
    }

    /// See [`crate::lease::Lessor::skip_pause`].
    pub fn skip_pause(&mut self, pause: std::time::Duration) {
        self.lessor.skip_pause(pause);
    }

    /// Stops all lease clocks, because this member lost its leadership.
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

    /// Returns the expired leases whose revocation the leader should propose.
    pub fn expired_leases(&mut self, now: Time) -> Vec<LeaseId> {
        let mut due = self.lessor.due(now);
        due.retain(|id| !self.extend_if_held(*id, now));
        due
    }

    /// Returns the leases, with their remaining seconds, that the leader should checkpoint in log entry
    /// `index`.
    pub fn lease_checkpoints(&mut self, now: Time, index: Index) -> Vec<(LeaseId, i64)> {
        let mut due = self.lessor.checkpoints_due(now, index);
        due.retain(|(id, _)| !self.switch.held.contains(id));
        due
    }
}
