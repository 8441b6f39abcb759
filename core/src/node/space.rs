//! Full disks, and backpressure when flushes are slow.
//!
//! Applied but unflushed changes are held in memory. Above a limit, this member stops applying entries,
//! whether the cause is a full disk, a defragmentation or a disk that is slower than the clients. It keeps
//! voting and acknowledging entries, which the log stores, until the apply queue is full too. It then stops
//! processing Raft's work and appears dead to its peers. A successful flush ends both states.
//!
//! A full disk affects only that member as long as a quorum has space: a leader transfers its leadership, and
//! a follower reports to the leader. Only when no quorum has space does the leader raise NOSPACE, which
//! rejects writes on all members until an operator disarms it.

use std::time::Duration;

use super::Node;
use crate::planted::{self, Bug};
use crate::types::MemberId;

/// A disk counts as full for this long after its last report. Drivers retry and report once per second.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(3);
/// The approximate memory overhead of a row, in addition to its key and value.
const ROW_BYTES: usize = 200;

impl Node {
    pub(super) fn handle_storage_full(&mut self) {
        self.record_full_disk(self.config.member_id);
    }

    /// Records that this member's disk or a follower's disk is full.
    pub(super) fn record_full_disk(&mut self, member: MemberId) {
        self.full_disks.insert(member, self.now);
        if planted::on(Bug::FullDiskStopsAll) {
            return self.raise_no_space(member);
        }
        let own = member == self.config.member_id;
        if !self.is_leader() {
            if own {
                self.report_full_disk();
            }
            return;
        }
        let voters = self.voters();
        let with_space = voters.iter().filter(|id| !self.has_full_disk(**id)).count();
        if with_space <= voters.len() / 2 {
            self.raise_no_space(member);
        } else if own {
            self.resign();
        }
    }

    pub(super) fn has_full_disk(&self, member: MemberId) -> bool {
        self.full_disks.get(&member).is_some_and(|at| self.now.since(*at) < FULL_DISK_TIMEOUT)
    }

    /// Returns whether the unflushed changes are below the limit.
    pub(super) fn may_apply(&self) -> bool {
        let pending = self.state.store().pending();
        pending.bytes + pending.entries * ROW_BYTES < self.config.unflushed_bytes_max
    }

    /// Returns whether the apply queue is full, so that this member must not accept more entries.
    pub(super) fn is_backlogged(&self) -> bool {
        self.apply_queue.bytes() >= self.config.log_bytes_max
    }
}
