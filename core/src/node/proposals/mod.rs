//! Routes commands into the log: a leader appends them, and a follower sends them to the leader of its
//! current term.
//!
//! A proposal is retried only when that cannot duplicate it:
//! - A refusal from a member that no longer leads the term is definite, so the command goes to the next
//!   leader.
//! - A current leader may still append a duplicate of a message that it refused, so the command is resent to
//!   that leader only.
//! - A message that may have been lost is resent to the same leader, by `resend`, unless that member has returned to etcd.
//! - After a leader change without a response, the outcome is unknown until this member applies an entry of a
//!   later term. Terms never decrease along the log (Raft 5.4), so a command from an earlier term that is not
//!   applied by then never will be. It is then proposed again.
//! - A snapshot hides which commands were applied. A command that it may contain is left to time out.
//! - So is a command that was sent to a member of etcd, which may append it in any term, and any number of times.
//! - A command whose client has gone is never sent again, because that client may have written a newer value elsewhere.
//!
//! Invariant: no command is ever in the log twice.

mod accepted;
mod from_etcd;
mod resend;
mod roll_call;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::peer_message::{PeerMessage, ProposalKind, Refusal};
use super::replica::Replica;
use super::requests::{Requests, Wait};
use super::transition;
use crate::command::{Command, CommandId};
use crate::error::Error;
use crate::types::{Index, LeaseId, Term};
use crate::work;
use accepted::AcceptedIds;
pub use roll_call::Confirmation;
pub(crate) use roll_call::{CALL, DISMISSAL, RollCall};

/// An encoded command on its way into the log.
#[derive(Clone, Debug)]
pub(crate) struct Proposal {
    pub(crate) id: CommandId,
    pub(crate) kind: ProposalKind,
    pub(crate) data: Bytes,
}

/// The decision about a follower's proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Arrival {
    Append,
    /// The follower learns that this member does not lead that term, and has not appended the proposal.
    Refuse,
    /// The proposal may be a duplicate.
    Ignore,
}

/// The proposals in flight.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// This member's proposals that wait for a leader, by request ID. None of them has been appended.
    waiting: BTreeMap<u64, Proposal>,
    /// Proposals that the presumed leader definitely refused. They wait for the next tick or the next leader,
    /// because an immediate retry would be refused again in a tight loop.
    refused: BTreeMap<u64, Proposal>,
    /// Proposals sent to the leader, kept in case it refuses them or they are lost.
    sent: BTreeMap<u64, Proposal>,
    /// Proposals with an unknown outcome, because their leader was lost or could not append them, with that
    /// leader's term.
    unknown: BTreeMap<u64, (Term, Proposal)>,
    /// Proposals that are never sent again: an installed snapshot may contain them, they went to etcd, or their client has gone.
    hidden: BTreeSet<u64>,
    /// On a leader: membership changes that wait for the change in progress, or for evidence of the members' health.
    member_queue: VecDeque<Proposal>,
    /// The last term that this member has led since startup. `accepted` holds the proposals of that term, and
    /// is kept after stepping down to prove which proposals were never accepted.
    led: Term,
    accepted: AcceptedIds,
    /// The leases that entries of that term revoke, each with the index of the last such entry.
    revocations: BTreeMap<LeaseId, Index>,
    next_internal: u64,
    resend: resend::Resend,
    pub(crate) from_etcd: from_etcd::FromEtcd,
    pub(crate) roll_calls: roll_call::RollCalls,
}

impl Proposals {
    pub(crate) fn next_internal(&mut self) -> u64 {
        self.next_internal += 1;
        CommandId::INTERNAL + self.next_internal
    }

    /// Returns whether proposals wait for a leader, have an unknown outcome, or wait for another membership change.
    pub(crate) fn unfinished(&self) -> [bool; 3] {
        [
            !self.waiting.is_empty() || !self.refused.is_empty(),
            !self.unknown.is_empty(),
            !self.member_queue.is_empty(),
        ]
    }

    /// Makes a proposal wait for a leader. It must not have been appended.
    pub(crate) fn wait(&mut self, proposal: Proposal) {
        self.waiting.insert(proposal.id.seq, proposal);
    }

    /// Returns whether the request's proposal has certainly not been appended.
    pub(crate) fn waits(&self, id: u64) -> bool {
        self.waiting.contains_key(&id) || self.refused.contains_key(&id)
    }

    /// Returns the oldest proposal that waits for a leader.
    pub(crate) fn take_waiting(&mut self) -> Option<Proposal> {
        self.waiting.pop_first().map(|(_, proposal)| proposal)
    }

    /// Forgets a finished request, so that its proposal is not sent any more. `member_queue` is filtered when
    /// a change is dequeued instead.
    pub(crate) fn forget(&mut self, id: u64) {
        self.sent.remove(&id);
        self.hidden.remove(&id);
        self.unknown.remove(&id);
        self.waiting.remove(&id);
        self.refused.remove(&id);
    }

    /// Sends a request's proposal nowhere from now on. Returns whether it has certainly not been appended.
    pub(crate) fn abandon(&mut self, replica: &Replica, id: u64) -> bool {
        let own = replica.command_id(id);
        let is_unsent = self.waits(id) || self.member_queue.iter().any(|proposal| proposal.id == own);
        self.forget(id);
        if !is_unsent {
            self.hidden.insert(id);
        }
        is_unsent
    }

    /// Records that a proposal goes to the leader, which may be a member of etcd. Returns the message to send.
    pub(crate) fn send(&mut self, replica: &Replica, proposal: &Proposal, is_to_etcd: bool) -> PeerMessage {
        assert!(replica.follows(), "a proposal is sent only to another member that leads");
        let Proposal { id, kind, data } = proposal.clone();
        work::row(data.len());
        if id.seq < CommandId::INTERNAL {
            if is_to_etcd {
                self.hidden.insert(id.seq);
            } else {
                self.sent.insert(id.seq, proposal.clone());
            }
        }
        PeerMessage::Propose { term: replica.term, id, kind, data }
    }

    /// Keeps a proposal in flight without sending it again.
    pub(crate) fn keep_sent(&mut self, proposal: &Proposal) {
        self.sent.insert(proposal.id.seq, proposal.clone());
    }

    /// Handles the leader's refusal of a proposal. Returns the error if the request has failed.
    pub(crate) fn handle_refusal(
        &mut self,
        replica: &Replica,
        term: Term,
        id: CommandId,
        refusal: Refusal,
    ) -> Option<Error> {
        // Ignore a delayed refusal from an earlier term, because the proposal may have gone to a new leader
        // since.
        if !replica.is_own(id)
            || term != replica.term
            || refusal == Refusal::NotNow && self.hidden.contains(&id.seq)
        {
            return None;
        }
        let proposal = self.sent.remove(&id.seq)?;
        match refusal {
            Refusal::NotNow => drop(self.unknown.insert(id.seq, (term, proposal))),
            Refusal::NotLeader => drop(self.refused.insert(id.seq, proposal)),
            Refusal::Invalid(error) => return Some(error),
        }
        None
    }

    /// Runs once per tick. Returns the proposals to resend to a leader that could not append them, or that was lost and
    /// has returned in the same term. The leader drops any that it already accepted. Retrying immediately would
    /// turn every duplicate of a refusal into another proposal.
    pub(crate) fn take_retries(&mut self, replica: &Replica) -> Vec<Proposal> {
        self.waiting.append(&mut self.refused);
        let is_due = |_: &u64, (term, _): &mut (Term, Proposal)| replica.follows() && *term == replica.term;
        self.unknown.extract_if(.., is_due).map(|(_, (_, proposal))| proposal).collect()
    }

    /// Judges a proposal that a follower has sent to the leader of `term`.
    pub(crate) fn accept(&mut self, replica: &Replica, term: Term, id: CommandId) -> Arrival {
        if !replica.is_leader() || term != replica.term {
            // A refusal is definite, so it must not be sent for a duplicate of an accepted message.
            return if self.never_accepted(term, id) { Arrival::Refuse } else { Arrival::Ignore };
        }
        assert_eq!(self.led, term, "`accepted` describes the term that this member leads");
        // A duplicated message must not become a second entry.
        let is_new = self.accepted.add(id, replica.config.proposals_remembered);
        if is_new { Arrival::Append } else { Arrival::Ignore }
    }

    /// Records that an accepted proposal was not appended after all.
    pub(crate) fn withdraw(&mut self, id: CommandId) {
        self.accepted.withdraw(id);
    }

    /// Returns whether this member leads or led `term` and certainly never accepted the ID in it. Nothing is
    /// certain about terms that an earlier run of the process may have led.
    fn never_accepted(&self, term: Term, id: CommandId) -> bool {
        self.accepted.never_accepted(id) && term == self.led
    }

    /// Returns whether `term` is the last term that this member has led since startup.
    pub(crate) fn has_led(&self, term: Term) -> bool {
        self.led == term
    }

    /// Makes a membership change wait on this leader.
    pub(crate) fn queue_change(&mut self, proposal: Proposal) {
        self.member_queue.push_back(proposal);
    }

    pub(crate) fn queued_changes(&self) -> usize {
        self.member_queue.len()
    }

    /// Removes the oldest queued change. Returns it unless its request has finished. A peer's change is always
    /// returned, because only that peer knows.
    pub(crate) fn take_change(&mut self, replica: &Replica, requests: &Requests) -> Option<Proposal> {
        let is_wanted = |id: CommandId| id.origin != replica.id() || requests.get(id.seq).is_some();
        self.member_queue.pop_front().filter(|proposal| is_wanted(proposal.id))
    }

    /// Records that this leader has appended a proposal at `index`.
    pub(crate) fn record_appended(&mut self, proposal: &Proposal, index: Index) {
        if let Some(lease) = Command::revoked_lease(&proposal.data) {
            self.revocations.insert(lease, index);
        }
    }

    /// Returns whether this leader's log has an unapplied entry that revokes the lease.
    pub(crate) fn is_being_revoked(&self, lease: LeaseId, applied: Index) -> bool {
        self.revocations.get(&lease).is_some_and(|index| *index > applied)
    }

    /// Records that an entry revoking the lease was applied.
    pub(crate) fn forget_revocation(&mut self, lease: LeaseId, applied: Index) {
        if !self.is_being_revoked(lease, applied) {
            self.revocations.remove(&lease);
        }
    }

    /// Requeues the unknown proposals of terms before `term`. Once an entry of `term` is applied, they can no
    /// longer commit.
    pub(crate) fn applied_term(&mut self, term: Term) {
        let lost = self.unknown.extract_if(.., |_, (proposed, _)| *proposed < term);
        self.waiting.extend(lost.map(|(id, (_, proposal))| (id, proposal)));
    }

    /// Handles a change of leader or term. The outcome of the proposals in flight in `term` is now unknown.
    pub(crate) fn leader_changed(
        &mut self,
        replica: &Replica,
        requests: &Requests,
        led_before: bool,
        term: Term,
    ) {
        let mut in_flight: Vec<Proposal> = std::mem::take(&mut self.sent).into_values().collect();
        if led_before {
            in_flight.extend(self.proposed_here(replica, requests));
        }
        self.waiting.append(&mut self.refused);
        self.roll_calls.clear();
        in_flight.retain(|proposal| !self.hidden.contains(&proposal.id.seq));
        self.unknown.extend(in_flight.into_iter().map(|proposal| (proposal.id.seq, (term, proposal))));
        if replica.is_leader() && self.led != replica.term {
            self.led = replica.term;
            self.accepted.clear();
            self.revocations.clear();
        }
    }

    /// Returns the pending writes that this member appended itself while it led. They are rebuilt from the
    /// requests, because a later leader may have replaced the end of the log. Membership changes are left to
    /// time out.
    fn proposed_here(&self, replica: &Replica, requests: &Requests) -> Vec<Proposal> {
        let proposal = |(id, caller, op)| {
            let command = replica.command(id, caller, op);
            Some(Proposal {
                id: command.id,
                kind: ProposalKind::Normal,
                data: transition::encode(replica, &command).ok()?,
            })
        };
        let in_flight = |id: &u64| !self.waits(*id) && !self.unknown.contains_key(id);
        requests.writes().filter(|(id, ..)| in_flight(id)).filter_map(proposal).collect()
    }

    /// Handles a snapshot that skipped over log entries, the last of which has `term`.
    pub(crate) fn handle_skipped_entries(&mut self, requests: &Requests, term: Term) {
        self.unknown.retain(|_, (proposed, _)| *proposed > term);
        let known = |id: &u64| self.waits(*id) || self.unknown.contains_key(id);
        let ids = requests.waiting(|wait| *wait == Wait::Apply);
        self.hidden = ids.into_iter().filter(|id| !known(id)).collect();
    }
}
