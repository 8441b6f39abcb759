//! Committed entries on their way to `apply`, in slices: what one drain does not come to waits for the next.
//!
//! A command that visits many rows runs on another thread ([`LargeCommand`]). Until it is back no other entry is
//! applied and nothing is flushed.
//!
//! Invariant: entries are applied in the order of the log, each exactly once.

use std::collections::VecDeque;

use super::Node;
use super::apply::Origin;
use super::job::Work;
use crate::error::Fatal;
use crate::planted::{self, Bug};
use crate::state::{LargeCommand, LargeCommandDone};
use crate::wal::{EntryKind, LogEntry};
use crate::work;

/// What is committed and not applied.
#[derive(Debug, Default)]
pub(super) struct ApplyQueue {
    waiting: VecDeque<LogEntry>,
    waiting_bytes: usize,
    /// The command that runs on another thread, by the number of its branch.
    offloaded: Option<(u64, Origin)>,
    branches: u64,
    /// The count of work at which the slice ends.
    slice_end: u64,
}

impl ApplyQueue {
    /// Whether a command runs on another thread: the store must not be flushed.
    pub(super) fn is_offloaded(&self) -> bool {
        self.offloaded.is_some()
    }

    /// What the entries that wait hold.
    pub(super) fn bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// A snapshot takes the place of all that waits.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.offloaded = None;
    }
}

impl Node {
    pub(super) fn begin_slice(&mut self) {
        let slice = if planted::on(Bug::ApplyInOneTurn) { u64::MAX / 2 } else { self.config.slice_work_max };
        self.apply_queue.slice_end = work::done() + slice;
    }

    pub(super) fn apply_entries(&mut self, entries: impl IntoIterator<Item = LogEntry>) {
        for entry in entries {
            self.apply_queue.waiting_bytes += entry.data.len();
            self.apply_queue.waiting.push_back(entry);
        }
        let before = self.state.applied().index;
        while self.apply_queue.offloaded.is_none()
            && work::done() < self.apply_queue.slice_end
            && self.may_apply_next()
            && let Some(entry) = self.apply_queue.waiting.pop_front()
        {
            self.apply_queue.waiting_bytes -= entry.data.len();
            if let Err(fatal) = self.apply_entry(&entry) {
                return self.fail(fatal);
            }
        }
        let stopped = self.apply_queue.offloaded.is_none() && !self.apply_queue.waiting.is_empty();
        // A flush or an append that ends goes on with what waits for the disk.
        self.unfinished |= stopped && self.may_apply_next();
        if self.state.applied().index > before {
            self.record_applied();
        }
    }

    /// A change of the members waits until its commit is durable. An operator who sees a removal takes that member away;
    /// if this one then forgot the commit in a crash, it could need the removed member's vote.
    fn may_apply_next(&self) -> bool {
        let changes =
            || self.apply_queue.waiting.front().is_some_and(|entry| entry.kind != EntryKind::Normal);
        self.may_apply()
            && (self.append.is_change_durable() || !changes() || planted::on(Bug::LeadsBeforeDisk))
    }

    fn record_applied(&mut self) {
        let last = self.state.applied();
        self.routing.applied_term(last.term);
        self.consensus.applied(last);
    }

    /// Lets another thread apply a command.
    pub(super) fn offload_apply(&mut self, origin: Origin, command: Box<LargeCommand>) {
        self.apply_queue.branches += 1;
        let number = self.apply_queue.branches;
        self.apply_queue.offloaded = Some((number, origin));
        self.start_job(Work::Apply { number, command });
    }

    /// A command that another thread has applied becomes visible.
    pub(super) fn finish_offloaded(&mut self, number: u64, done: LargeCommandDone) -> Result<(), Fatal> {
        // If a snapshot was installed meanwhile, that has the command's effect.
        let Some((_, origin)) = self.apply_queue.offloaded.take_if(|(offloaded, _)| *offloaded == number)
        else {
            return Ok(());
        };
        let applied = self.state.adopt(done);
        self.handle_applied(origin, applied)?;
        self.record_applied();
        Ok(())
    }
}
