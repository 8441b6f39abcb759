//! Routes commands into the log: a leader appends them, and a follower sends them to the leader of its
//! current term.
//!
//! A proposal is retried only when that cannot duplicate it:
//! - A refusal from a member that no longer leads the term is definite, so the command goes to the next
//!   leader.
//! - A current leader may still append a duplicate of a message that it refused, so the command is resent to
//!   that leader only.
//! - A message that may have been lost is resent to the same leader, by `resend`.
//! - After a leader change without a response, the outcome is unknown until this member applies an entry of a
//!   later term. Terms never decrease along the log (Raft 5.4), so a command from an earlier term that is not
//!   applied by then never will be. It is then proposed again.
//! - A snapshot hides which commands were applied. A command that it may contain is left to time out.
//! - So is a command that was sent to a member of etcd, which may append it in any term, and any number of times.
//!
//! Invariant: no command is ever in the log twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use super::accepted::AcceptedIds;
use super::peer_message::{PeerMessage, ProposalKind, Refusal};
use super::request::Wait;
use super::space::Admission;
use super::{Node, Role, raft_types, transition};
use crate::api::{PutResponse, ResponseBody};
use crate::caller::Caller;
use crate::command::{Command, CommandId, Op};
use crate::error::Error;
use crate::planted::{self, Bug};
use crate::types::{Index, LeaseId, MemberId, Term};
use crate::wal::EntryKind;
use crate::work;

#[derive(Clone, Debug)]
struct Proposal {
    id: CommandId,
    kind: ProposalKind,
    data: Bytes,
}

/// The proposals in flight.
#[derive(Debug, Default)]
pub(super) struct ProposalRouter {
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
    /// Proposals that an installed snapshot may contain, or that went to etcd. Their outcome will never be known.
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
}

impl ProposalRouter {
    /// Forgets a finished request, so that its proposal is not sent any more. `member_queue` is filtered when
    /// a change is dequeued instead.
    pub(super) fn forget(&mut self, id: CommandId) {
        self.forget_applied(id.seq);
    }

    /// Forgets an applied command, which will not need to be resent.
    pub(super) fn forget_applied(&mut self, id: u64) {
        self.sent.remove(&id);
        self.hidden.remove(&id);
        self.unknown.remove(&id);
        if planted::on(Bug::ForgetSearches) {
            work::add(self.waiting.len());
        }
        self.waiting.remove(&id);
        self.refused.remove(&id);
    }

    /// Returns the range of request IDs that covers the proposals sent to the current leader.
    pub(super) fn sent_ids(&self) -> Range<u64> {
        let ends = self.sent.first_key_value().zip(self.sent.last_key_value());
        ends.map_or(0..0, |((first, _), (last, _))| *first..*last + 1)
    }

    /// Returns whether proposals wait for a leader, have an unknown outcome, or wait for another membership change.
    pub(super) fn unfinished(&self) -> [bool; 3] {
        [
            !self.waiting.is_empty() || !self.refused.is_empty(),
            !self.unknown.is_empty(),
            !self.member_queue.is_empty(),
        ]
    }

    fn wait(&mut self, proposal: Proposal) {
        self.waiting.insert(proposal.id.seq, proposal);
    }

    /// Returns whether the request's proposal has certainly not been appended.
    pub(super) fn waits(&self, id: u64) -> bool {
        self.waiting.contains_key(&id) || self.refused.contains_key(&id)
    }

    /// Requeues the unknown proposals of terms before `term`. Once an entry of `term` is applied, they can no
    /// longer commit.
    pub(super) fn applied_term(&mut self, term: Term) {
        let lost = self.unknown.extract_if(.., |_, (proposed, _)| *proposed < term);
        self.waiting.extend(lost.map(|(id, (_, proposal))| (id, proposal)));
    }

    /// Returns whether this leader's log has an unapplied entry that revokes the lease.
    pub(super) fn is_being_revoked(&self, lease: LeaseId, applied: Index) -> bool {
        self.revocations.get(&lease).is_some_and(|index| *index > applied)
    }

    /// Records that an entry revoking the lease was applied.
    pub(super) fn forget_revocation(&mut self, lease: LeaseId, applied: Index) {
        if !self.is_being_revoked(lease, applied) {
            self.revocations.remove(&lease);
        }
    }

    pub(super) fn next_internal(&mut self) -> u64 {
        self.next_internal += 1;
        CommandId::INTERNAL + self.next_internal
    }

    /// Returns whether this member leads or led `term` and certainly never accepted the ID in it. Nothing is
    /// certain about terms that an earlier run of the process may have led.
    fn never_accepted(&self, term: Term, id: CommandId) -> bool {
        self.accepted.never_accepted(id)
            && (term == self.led || self.led == Term::ZERO && planted::on(Bug::RefusesForEarlierBoot))
    }
}

impl Node {
    /// Returns whether `term` is the last term that this member has led since startup.
    pub(super) fn led(&self, term: Term) -> bool {
        self.routing.led == term
    }

    pub(super) fn command_id(&self, seq: u64) -> CommandId {
        CommandId { origin: self.config.member_id, boot: self.config.boot, seq }
    }

    pub(super) fn command(&self, seq: u64, caller: Caller, op: Op) -> Command {
        let id = self.command_id(seq);
        // Without authentication the caller does not matter, and omitting it keeps the entry readable by
        // older releases.
        let caller = if self.state.auth().is_enabled() { caller } else { id.caller() };
        Command { id, caller, op }
    }

    /// Proposes an internal command. It may be lost, so the caller must retry later.
    pub(super) fn propose_internal(&mut self, op: Op) {
        let seq = self.routing.next_internal();
        let command = self.command(seq, Caller::Internal, op);
        if !self.leader.is_none()
            && let Ok(data) = self.encode(&command)
        {
            let _ = self.route(&Proposal { id: command.id, kind: ProposalKind::Normal, data });
        }
    }

    /// Proposes the command of a pending request.
    pub(super) fn propose(&mut self, command: &Command, kind: ProposalKind) {
        match self.encode(command) {
            Ok(data) => self.propose_encoded(command.id, kind, data),
            Err(error) => self.finish(command.id.seq, Err(error)),
        }
    }

    pub(super) fn propose_encoded(&mut self, id: CommandId, kind: ProposalKind, data: Bytes) {
        let proposal = Proposal { id, kind, data };
        if !self.route(&proposal) {
            self.routing.wait(proposal);
        }
    }

    /// Appends a proposal or sends it to the leader. Returns false if neither is possible.
    fn route(&mut self, proposal: &Proposal) -> bool {
        if self.role == Role::Leader {
            return self.propose_here(proposal).is_ok();
        }
        if self.leader.is_none() || self.leader == self.config.member_id {
            return false;
        }
        let Proposal { id, kind, data } = proposal.clone();
        work::row(data.len());
        self.send(self.leader, &PeerMessage::Propose { term: self.term, id, kind, data });
        if id.seq < CommandId::INTERNAL {
            if self.may_be_etcd(self.leader) && !planted::on(Bug::ProposalResentToEtcd) {
                self.routing.hidden.insert(id.seq);
            } else {
                self.routing.sent.insert(id.seq, proposal.clone());
            }
            if let Some(pending) = self.requests.get_mut(id.seq) {
                pending.leader = self.leader;
            }
        }
        true
    }

    /// Appends to this leader's log. An error is definite: nothing was appended.
    fn propose_here(&mut self, proposal: &Proposal) -> Result<(), ()> {
        if self.removed {
            return Err(());
        }
        let is_finish = proposal.kind == ProposalKind::Member && transition::is_finish(&proposal.data);
        if self.state.is_in_transition() && Command::etcd_entry(&proposal.data).is_none() && !is_finish {
            return Err(());
        }
        match self.admit_proposal(&proposal.data) {
            Admission::Append => {}
            Admission::Refuse(error) if proposal.id.etcd_request().is_none() => {
                self.refuse_proposal(proposal.id, error);
                return Ok(());
            }
            Admission::Wait | Admission::Refuse(_) => return Err(()),
        }
        let result = match proposal.kind {
            ProposalKind::Normal => self.consensus.propose(EntryKind::Normal, &proposal.data),
            ProposalKind::Member => {
                if self.consensus.has_pending_change() {
                    self.routing.member_queue.push_back(proposal.clone());
                    return Ok(());
                }
                if !raft_types::is_conf_change(&proposal.data) && !is_finish {
                    return Err(());
                }
                // A member of etcd learns of an invalid change only by applying it.
                if proposal.id.etcd_request().is_none()
                    && let Err(error) = self.recheck_change(&proposal.data)
                    && !planted::on(Bug::QueuedChangeUnchecked)
                {
                    if matches!(error, Error::Unhealthy | Error::LearnerNotReady) && self.awaits_evidence() {
                        self.routing.member_queue.push_back(proposal.clone());
                    } else {
                        self.refuse_proposal(proposal.id, error);
                    }
                    return Ok(());
                }
                let kind = if is_finish { EntryKind::Normal } else { EntryKind::ConfChange };
                self.consensus.propose(kind, &proposal.data)
            }
        };
        if result.is_ok()
            && let Some(lease) = Command::revoked_lease(&proposal.data)
        {
            self.routing.revocations.insert(lease, self.consensus.last());
        }
        if planted::on(Bug::AckBeforeCommit)
            && result.is_ok()
            && proposal.id.origin == self.config.member_id
            && let Ok(Command { op: Op::Put(_), .. }) = Command::decode(&proposal.data)
        {
            self.finish(proposal.id.seq, Ok(ResponseBody::Put(PutResponse::default())));
        }
        result
    }

    /// Routes the waiting proposals once there is a leader, and appends the next queued membership change.
    pub(super) fn route_waiting(&mut self) {
        if self.leader.is_none() {
            return;
        }
        if self.is_leader() && !self.consensus.has_pending_change() {
            // A change that waits for evidence returns to the queue.
            for _ in 0..self.routing.member_queue.len() {
                let Some(proposal) = self.routing.member_queue.pop_front() else { break };
                if !self.is_wanted(&proposal) {
                    continue;
                }
                if self.propose_here(&proposal).is_err() {
                    self.return_proposal(proposal, self.term, Refusal::NotNow);
                }
                if self.consensus.has_pending_change() {
                    break;
                }
            }
        }
        while let Some((_, proposal)) = self.routing.waiting.pop_first() {
            if !self.route(&proposal) {
                self.routing.wait(proposal);
                break;
            }
        }
    }

    /// Returns whether a queued membership change still has a waiting request. A peer's change is always
    /// kept, because only that peer knows.
    fn is_wanted(&self, proposal: &Proposal) -> bool {
        proposal.id.origin != self.config.member_id || self.requests.get(proposal.id.seq).is_some()
    }

    pub(super) fn handle_propose(
        &mut self,
        from: MemberId,
        term: Term,
        id: CommandId,
        kind: ProposalKind,
        data: Bytes,
    ) {
        if id.etcd_request().is_some() {
            // A follower drops the proposal, because Cairn's transport may duplicate a message that it passes on.
            if self.is_leader() {
                let _ = self.propose_here(&Proposal { id, kind, data });
            }
            return;
        }
        if id.origin != from {
            return;
        }
        if !self.is_leader() || term != self.term {
            // This refusal is definite, so it must not be sent for a duplicate of an accepted message.
            if self.routing.never_accepted(term, id) || planted::on(Bug::RefuseAccepted) {
                self.send(from, &PeerMessage::ProposeRefused { term, id, refusal: Refusal::NotLeader });
            }
            return;
        }
        // A duplicated message must not become a second entry.
        let new = self.routing.accepted.add(id, self.config.proposals_remembered);
        if !new && !planted::on(Bug::DuplicateProposals) {
            return;
        }
        let proposal = Proposal { id, kind, data };
        if self.propose_here(&proposal).is_err() {
            self.return_proposal(proposal, term, Refusal::NotNow);
        }
    }

    /// Handles a proposal that the leader of `term` did not append. A local proposal is requeued, and a peer
    /// gets a refusal so that it retries.
    fn return_proposal(&mut self, proposal: Proposal, term: Term, refusal: Refusal) {
        let id = proposal.id;
        if id.origin == self.config.member_id {
            self.routing.wait(proposal);
        } else {
            self.routing.accepted.withdraw(id);
            self.send(id.origin, &PeerMessage::ProposeRefused { term, id, refusal });
        }
    }

    /// Rejects a proposal for which there is no space, or a membership change that other changes have made invalid.
    fn refuse_proposal(&mut self, id: CommandId, error: Error) {
        if id.origin == self.config.member_id {
            self.finish(id.seq, Err(error));
        } else {
            let (term, refusal) = (self.term, Refusal::Invalid(error));
            self.send(id.origin, &PeerMessage::ProposeRefused { term, id, refusal });
        }
    }

    pub(super) fn handle_propose_refused(&mut self, term: Term, id: CommandId, refusal: Refusal) {
        // Ignore a delayed refusal from an earlier term, because the proposal may have gone to a new leader
        // since.
        if id != self.command_id(id.seq) || term != self.term {
            return;
        }
        let Some(proposal) = self.routing.sent.get(&id.seq).cloned() else { return };
        match refusal {
            Refusal::NotNow => {
                if !self.routing.hidden.contains(&id.seq) {
                    self.routing.sent.remove(&id.seq);
                    self.routing.unknown.insert(id.seq, (term, proposal));
                }
            }
            Refusal::NotLeader => {
                self.routing.sent.remove(&id.seq);
                self.routing.refused.insert(id.seq, proposal);
            }
            Refusal::Invalid(error) => {
                self.routing.sent.remove(&id.seq);
                self.finish(id.seq, Err(error));
            }
        }
    }

    /// Runs once per tick. Resends proposals to a leader that could not append them, or that was lost and has
    /// returned in the same term. The leader drops any that it already accepted. Retrying immediately would
    /// turn every duplicate of a refusal into another proposal.
    pub(super) fn retry_proposals(&mut self) {
        self.routing.waiting.append(&mut self.routing.refused);
        if self.leader.is_none() || self.leader == self.config.member_id {
            return;
        }
        let term = self.term;
        let refused = self.routing.unknown.extract_if(.., |_, (sent_in, _)| *sent_in == term);
        let refused: Vec<Proposal> = refused.map(|(_, (_, proposal))| proposal).collect();
        for proposal in refused {
            self.route(&proposal);
        }
    }

    /// Resends the first of these requests' proposals to the current leader. Returns its request ID and its size.
    pub(super) fn resend_first(&mut self, ids: Range<u64>) -> Option<(u64, usize)> {
        let proposal = self.routing.sent.range(ids).next()?.1.clone();
        self.route(&proposal);
        Some((proposal.id.seq, proposal.data.len()))
    }

    /// Handles a change of leader or term. The outcome of the proposals in flight in `term` is now unknown.
    pub(super) fn leader_changed(&mut self, led_before: bool, term: Term) {
        let mut in_flight: Vec<Proposal> = std::mem::take(&mut self.routing.sent).into_values().collect();
        if led_before {
            in_flight.extend(self.proposed_here());
        }
        self.routing.waiting.append(&mut self.routing.refused);
        if planted::on(Bug::ProposeAgain) {
            self.routing.waiting.extend(in_flight.into_iter().map(|proposal| (proposal.id.seq, proposal)));
        } else {
            let hides = !planted::on(Bug::ProposeHidden);
            in_flight.retain(|proposal| !hides || !self.routing.hidden.contains(&proposal.id.seq));
            let entries = in_flight.into_iter().map(|proposal| (proposal.id.seq, (term, proposal)));
            self.routing.unknown.extend(entries);
        }
        if self.is_leader() && self.routing.led != self.term {
            self.routing.led = self.term;
            self.routing.accepted.clear();
            self.routing.revocations.clear();
        }
        if led_before {
            self.fail_renewals();
            // These never reached a log.
            for proposal in std::mem::take(&mut self.routing.member_queue) {
                if self.is_wanted(&proposal) {
                    self.return_proposal(proposal, term, Refusal::NotLeader);
                }
            }
        }
        self.restart_reads();
        self.forward_again();
        self.finish_transfers();
        self.publish.due = self.now;
    }

    /// Returns the pending writes that this member appended itself while it led. They are rebuilt from the
    /// requests, because a later leader may have replaced the end of the log. Membership changes are left to
    /// time out.
    fn proposed_here(&self) -> Vec<Proposal> {
        let proposal = |(id, caller, op)| {
            let command = self.command(id, caller, op);
            Some(Proposal { id: command.id, kind: ProposalKind::Normal, data: self.encode(&command).ok()? })
        };
        let in_flight = |id: &u64| !self.routing.waits(*id) && !self.routing.unknown.contains_key(id);
        self.requests.writes().filter(|(id, ..)| in_flight(id)).filter_map(proposal).collect()
    }

    /// Handles a snapshot that skipped over log entries, the last of which has `term`.
    pub(super) fn handle_skipped_entries(&mut self, term: Term) {
        if planted::on(Bug::ProposeHidden) {
            return;
        }
        self.routing.unknown.retain(|_, (proposed, _)| *proposed > term);
        let known = |id: &u64| self.routing.waits(*id) || self.routing.unknown.contains_key(id);
        let ids = self.requests.waiting(|wait| *wait == Wait::Apply);
        self.routing.hidden = ids.into_iter().filter(|id| !known(id)).collect();
    }
}
