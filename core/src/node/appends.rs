//! The appends that are not durable yet, and the work that waits for them.
//!
//! Acknowledgements and vote requests that depend on an append are held until that append is durable. Each
//! batch of Raft's work is tied to an append. A batch with nothing to persist waits for the preceding append.
//!
//! A heartbeat response promises nothing about the disk and is not held. Otherwise a leader would lose its quorum
//! whenever the followers' syncs take longer than an election timeout.
//!
//! A member may apply committed entries before its own append is durable, so that its clients wait only for the fastest
//! quorum. A flush of such entries is held instead, because a restart refuses a database that is ahead of the log.

use std::collections::VecDeque;

use super::Output;
use super::outbox::Outbox;
use super::raft_types::RaftMessage;
use super::replica::Replica;
use crate::backend::overlay::Flush;
use crate::wal::{Append, Damaged, HardState, LogEntry};

/// With this many bytes of unsynced entries, a member waits for its log again. The log has allocated more than this
/// unless its disk is full, so a held flush never waits for the space that only a flush can release.
const AHEAD_BYTES_MAX: usize = 2 << 20;

/// The work that waits for appends to become durable.
#[derive(Debug, Default)]
pub(crate) struct Appends {
    /// The sequence number of the last emitted append.
    emitted: u64,
    /// The sequence number of the last durable append.
    durable: u64,
    /// Raft's ready numbers with the append that each waits for and the size of its entries, in order.
    waiting: VecDeque<(u64, u64, usize)>,
    /// Messages with the append that they wait for, in order.
    held: VecDeque<(u64, Vec<RaftMessage>)>,
    /// The append that persists the commit of the last membership change.
    change: u64,
    /// The size of the entries in the appends that Raft still waits for.
    waiting_bytes: usize,
    /// The append that covers all entries that were applied ahead of the log.
    ahead: u64,
    /// A flush with the append that it waits for.
    flush: Option<(u64, Flush)>,
}

impl Appends {
    pub(crate) fn emitted(&self) -> u64 {
        self.emitted
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    pub(crate) fn are_all_durable(&self) -> bool {
        self.durable == self.emitted
    }

    /// Returns whether a restart would know that the last membership change is committed.
    pub(crate) fn is_change_durable(&self) -> bool {
        self.change <= self.durable
    }

    /// Emits an append to the log.
    pub(crate) fn write(&mut self, outbox: &mut Outbox, append: Append) {
        self.emitted += 1;
        outbox.emit(Output::Append { seq: self.emitted, append });
    }

    /// Emits the replacements of damaged entries.
    pub(crate) fn write_repair(&mut self, outbox: &mut Outbox, entries: Vec<(Damaged, LogEntry)>) {
        self.emitted += 1;
        outbox.emit(Output::Repair { seq: self.emitted, entries });
    }

    /// Persists the commit index of a membership change, even if nothing else needs to be written. A restart uses the
    /// applied membership, so a member that forgot the removal of its last peer would wait for that peer's vote forever.
    pub(crate) fn write_change(&mut self, outbox: &mut Outbox, hard_state: HardState) {
        self.write(outbox, Append { hard_state: Some(hard_state), ..Append::default() });
        self.change = self.emitted;
    }

    /// Emits the append of Raft's batch `number`, and holds the batch's messages. Returns those that may be sent at once.
    pub(crate) fn write_batch(
        &mut self,
        outbox: &mut Outbox,
        replica: &Replica,
        number: u64,
        append: Append,
        mut held: Vec<RaftMessage>,
    ) -> Vec<RaftMessage> {
        let bytes = append.entries.iter().map(LogEntry::size).sum();
        if append != Append::default() {
            self.write(outbox, append);
        }
        self.waiting.push_back((number, self.emitted, bytes));
        self.waiting_bytes += bytes;
        // Each heartbeat response lets the leader send more entries, so a large backlog holds these responses too.
        // If no quorum is ahead, the leader needs the responses, and its limit of uncommitted entries bounds the backlog.
        let has_backlog =
            self.waiting_bytes >= replica.config.log_bytes_max / 8 && replica.consensus.is_outpaced();
        let is_free = |message: &mut RaftMessage| message.is_heartbeat_response() && !has_backlog;
        let free = held.extract_if(.., is_free).collect();
        self.hold(held);
        free
    }

    /// Holds messages until the commit of the last membership change is durable, or returns them if it is. A removed
    /// member stops when it learns of the commit. If its last peer then lost the commit, that peer would wait for its
    /// vote forever.
    pub(crate) fn hold_for_change(&mut self, messages: Vec<RaftMessage>) -> Vec<RaftMessage> {
        if self.is_change_durable() {
            return messages;
        }
        self.hold(messages);
        Vec::new()
    }

    fn hold(&mut self, messages: Vec<RaftMessage>) {
        if !messages.is_empty() {
            self.held.push_back((self.emitted, messages));
        }
    }

    pub(crate) fn may_apply_ahead(&self) -> bool {
        self.waiting_bytes < AHEAD_BYTES_MAX
    }

    /// Records that entries of the emitted appends are about to be applied.
    pub(crate) fn record_ahead(&mut self) {
        self.ahead = self.emitted;
    }

    /// Returns whether the state may contain entries that are not durable on this member.
    pub(crate) fn is_state_ahead(&self) -> bool {
        self.ahead > self.durable
    }

    /// Emits a flush as soon as the log has all of its entries.
    pub(crate) fn flush(&mut self, outbox: &mut Outbox, flush: Flush) {
        self.flush = Some((self.ahead, flush));
        self.release_flush(outbox);
    }

    pub(crate) fn release_flush(&mut self, outbox: &mut Outbox) {
        if let Some((_, flush)) = self.flush.take_if(|(seq, _)| *seq <= self.durable) {
            outbox.emit(Output::Flush { flush });
        }
    }

    pub(crate) fn record_durable(&mut self, seq: u64) {
        assert!(seq <= self.emitted, "append {seq} was never emitted");
        self.durable = self.durable.max(seq);
    }

    /// Returns the number of Raft's last batch that has become durable.
    pub(crate) fn take_persisted(&mut self) -> Option<u64> {
        let mut number = None;
        while let Some((next, _, bytes)) = self.waiting.pop_front_if(|(_, seq, _)| *seq <= self.durable) {
            self.waiting_bytes -= bytes;
            number = Some(next);
        }
        number
    }

    /// Returns the next messages whose append has become durable.
    pub(crate) fn take_released(&mut self) -> Option<Vec<RaftMessage>> {
        let (_, messages) = self.held.pop_front_if(|(seq, _)| *seq <= self.durable)?;
        Some(messages)
    }
}
