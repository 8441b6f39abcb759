//! Catches up a member that is too far behind for the log, or whose repair needs a state.
//!
//! A snapshot consists of the rows of an immutable view, which the drivers transfer directly. Raft's snapshot
//! message is only the header. The receiver builds a second backend next to its own, and swaps them
//! atomically once Raft has accepted the header. The log records the snapshot's position as promised before the
//! swap, and as its new start afterwards. A crash in between leaves a backend that is ahead of the log, and the
//! promise proves the reason.
//!
//! Invariant: no entry is applied between Raft's acceptance of a snapshot and the swap.

mod retention;

use std::collections::BTreeSet;

use super::condition::Step;
use super::peer_message::PeerMessage;
use super::raft_types::{RaftMessage, SnapshotPosition};
use super::replica::Replica;
use crate::types::{Index, MemberId};
use crate::wal::{Append, LogStart};

/// The snapshot transfers in both directions.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// Set while the driver swaps backends. Nothing is appended or applied meanwhile.
    installing: Option<Installation>,
    /// The ready number that must be durable before Raft is given the new applied index.
    persisting: Option<u64>,
    /// The members that are receiving this member's state for a repair.
    repairing: BTreeSet<MemberId>,
    pub(crate) catching_up: retention::CatchingUp,
}

#[derive(Debug)]
struct Installation {
    index: Index,
    /// The append that must be durable before the swap, until it is.
    promise: Option<u64>,
    /// `None` if the snapshot is for a repair.
    batch: Option<Batch>,
}

/// The batch of Raft's work that follows the swap.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) number: u64,
    pub(crate) append: Append,
    pub(crate) held: Vec<RaftMessage>,
}

impl Snapshots {
    /// Returns the step of a snapshot that was accepted but not yet reported to Raft as durable.
    pub(crate) fn step(&self) -> Option<Step> {
        if self.is_installing() { Some(Step::Installing) } else { self.persisting.map(|_| Step::Recording) }
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Returns the header of the snapshot that Raft requested. The snapshot contains the current state, which is at
    /// least as new as Raft's request.
    pub(crate) fn send_to_follower(&mut self, replica: &Replica, mut message: RaftMessage) -> PeerMessage {
        let LogStart { index, term } = replica.state.applied();
        let voters = replica.consensus.log().voters().clone();
        let requested = message.snapshot.replace(SnapshotPosition { index, term, voters });
        // Raft continues after the snapshot that it requested.
        self.catching_up.begin(message.to, requested.map_or(index, |position| position.index));
        PeerMessage::Raft(message)
    }

    /// Returns the header of the state for a member that needs `wanted` applied, with one transfer at a time per member.
    pub(crate) fn send_for_repair(
        &mut self,
        replica: &Replica,
        to: MemberId,
        wanted: Index,
    ) -> Option<PeerMessage> {
        let LogStart { index, term } = replica.state.applied();
        let may_send = index >= wanted && !self.is_installing() && self.repairing.insert(to);
        may_send.then_some(PeerMessage::RepairSnapshot { index, term })
    }

    /// Records the end of a transfer, and returns whether Raft requested that transfer.
    pub(crate) fn finish_sending(&mut self, to: MemberId, has_arrived: bool) -> bool {
        let is_for_raft = !self.repairing.remove(&to);
        if is_for_raft && !has_arrived {
            self.catching_up.end(to);
        }
        is_for_raft
    }

    /// Starts an installation, whose position the append `promise` records.
    pub(crate) fn begin_install(&mut self, index: Index, promise: u64, batch: Option<Batch>) {
        let before = self.installing.replace(Installation { index, promise: Some(promise), batch });
        assert!(before.is_none(), "one snapshot is installed at a time");
    }

    /// Returns true once, when the log has recorded the snapshot's position and the backends may be swapped.
    pub(crate) fn take_swap(&mut self, durable: u64) -> bool {
        self.installing.as_mut().and_then(|it| it.promise.take_if(|seq| *seq <= durable)).is_some()
    }

    /// Ends the swap. Returns the snapshot's index, and Raft's batch unless the snapshot is for a repair.
    pub(crate) fn finish_swap(&mut self) -> (Index, Option<Batch>) {
        let Installation { index, promise, batch } =
            self.installing.take().expect("the node asked for the swap");
        assert!(promise.is_none(), "the log records the position before the swap");
        self.persisting = batch.as_ref().map(|batch| batch.number).or(self.persisting);
        (index, batch)
    }

    /// Returns true once, when the batch of the installed snapshot is among the durable batches up to `number`.
    pub(crate) fn take_persisted(&mut self, number: u64) -> bool {
        self.persisting.take_if(|waiting| *waiting <= number).is_some()
    }
}
