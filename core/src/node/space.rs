//! Disks that are full, and changes that wait for a slow one.
//!
//! What is applied and not flushed is in memory. Past a bound this member stops applying, whatever holds the
//! flushes up: a full disk, a defragmentation, a disk that is slower than the clients. It goes on voting and
//! acknowledging entries, whose bytes the log has, until those that wait are too many as well; then it is
//! silent, and to the others as good as gone. A flush that succeeds ends both.
//!
//! A full disk is that member's own trouble as long as a quorum has space: a leader gives its place away, and
//! a follower tells the leader. Only when no quorum is left with space does the leader raise NOSPACE, which
//! refuses writes everywhere until an operator disarms it.

use std::time::Duration;

use super::Node;
use crate::planted::{self, Bug};
use crate::types::MemberId;

/// A disk counts as full for this long after the last word of it; drivers try again, and say so, each second.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(3);
/// What a row takes in memory beside its key and its value, about.
const ROW_BYTES: usize = 200;

impl Node {
    pub(super) fn handle_storage_full(&mut self) {
        self.record_full_disk(self.config.member_id);
    }

    /// A member's disk is full: this one's, or that of a follower which says so.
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

    /// Whether little enough waits to be flushed.
    pub(super) fn may_apply(&self) -> bool {
        let pending = self.state.store().pending();
        pending.bytes + pending.entries * ROW_BYTES < self.config.unflushed_bytes_max
    }

    /// Whether so much is committed and waits that this member must not take more.
    pub(super) fn is_backlogged(&self) -> bool {
        self.apply_queue.bytes() >= self.config.log_bytes_max
    }
}
