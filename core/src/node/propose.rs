//! The way of a command into the log: proposed here when this member leads, else routed to the
//! leader under its term.
//!
//! The refusal of a leader that has lost its term is definite, and the command goes to the next one. A
//! leader that still leads may append a copy of the message that it refused, so only that one is asked
//! again. Silence tells nothing: after a loss of leadership nobody knows. It ends when this member applies
//! an entry of a later term: terms never go down along the log (Raft 5.4), so what was proposed under an
//! earlier term and is not applied by then never will be, and it is proposed again. A snapshot hides what
//! was applied: what it may have hidden is left to its deadline. No command is ever in the log twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::accepted::Accepted;
use super::peer_message::{PeerMessage, ProposalKind, Refusal};
use super::request::Wait;
use super::{Node, Role, raft_types};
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

/// Proposals on their way.
#[derive(Debug, Default)]
pub(super) struct Routing {
    /// This member's own that wait for a leader, by the number of the request: nobody has appended them.
    waiting: BTreeMap<u64, Proposal>,
    /// Those that were refused for good by the member that this one takes for the leader. They wait for the
    /// next tick or the next leader: asked at once, it would refuse them as fast as messages travel.
    refused: BTreeMap<u64, Proposal>,
    /// Those that were sent to the leader, in case it refuses.
    sent: BTreeMap<u64, Proposal>,
    /// Those whose leader was lost, or could not append them, with its term: nobody knows yet what
    /// becomes of them.
    unknown: BTreeMap<u64, (Term, Proposal)>,
    /// Those that may have been applied in what a snapshot replaced: nobody will ever know.
    hidden: BTreeSet<u64>,
    /// On a leader: membership changes that wait for the one in progress.
    member_queue: VecDeque<Proposal>,
    /// The last term that this member has led since it started, and what it accepted in it. Kept after it
    /// has stepped down, to tell what it never accepted.
    led: Term,
    accepted: Accepted,
    /// The leases that entries of that term revoke, each with the last such entry.
    revocations: BTreeMap<LeaseId, Index>,
    next_internal: u64,
}

impl Routing {
    /// The request is over: its proposal, if it has not left yet, must not leave any more. Whoever takes a
    /// change out of `member_queue` looks whether it is still wanted.
    pub(super) fn forget(&mut self, id: CommandId) {
        self.forget_applied(id.seq);
        self.hidden.remove(&id.seq);
    }

    /// The command is applied: it will not have to be sent again.
    pub(super) fn forget_applied(&mut self, id: u64) {
        self.sent.remove(&id);
        self.unknown.remove(&id);
        if planted::on(Bug::ForgetSearches) {
            work::add(self.waiting.len());
        }
        self.waiting.remove(&id);
        self.refused.remove(&id);
    }

    fn wait(&mut self, proposal: Proposal) {
        self.waiting.insert(proposal.id.seq, proposal);
    }

    /// Whether nobody has appended the request's proposal.
    fn waits(&self, id: u64) -> bool {
        self.waiting.contains_key(&id) || self.refused.contains_key(&id)
    }

    /// An entry of `term` was applied: nothing that was proposed earlier can be any more.
    pub(super) fn applied_term(&mut self, term: Term) {
        let lost = self.unknown.extract_if(.., |_, (proposed, _)| *proposed < term);
        self.waiting.extend(lost.map(|(id, (_, proposal))| (id, proposal)));
    }

    /// Whether the log of this leader has an entry that revokes the lease and is not applied.
    pub(super) fn is_being_revoked(&self, lease: LeaseId, applied: Index) -> bool {
        self.revocations.get(&lease).is_some_and(|index| *index > applied)
    }

    /// An entry that revokes the lease is applied.
    pub(super) fn forget_revocation(&mut self, lease: LeaseId, applied: Index) {
        if !self.is_being_revoked(lease, applied) {
            self.revocations.remove(&lease);
        }
    }

    pub(super) fn next_internal(&mut self) -> u64 {
        self.next_internal += 1;
        CommandId::INTERNAL + self.next_internal
    }

    /// Whether this member leads, or led, that term and is certain never to have accepted the id in
    /// it. Of terms that an earlier run of the process may have led, nothing is certain.
    fn never_accepted(&self, term: Term, id: CommandId) -> bool {
        term == self.led && self.accepted.never_accepted(id)
    }
}

impl Node {
    /// Whether this member has led that term since it started.
    pub(super) fn led(&self, term: Term) -> bool {
        self.routing.led == term
    }

    pub(super) fn command_id(&self, seq: u64) -> CommandId {
        CommandId { origin: self.config.member_id, boot: self.config.boot, seq }
    }

    pub(super) fn command(&self, seq: u64, caller: Caller, op: Op) -> Command {
        let id = self.command_id(seq);
        // Without authentication nobody asks who it was, and older members can read the entry.
        let caller = if self.state.auth().is_enabled() { caller } else { id.caller() };
        Command { id, caller, op }
    }

    /// Proposes something of the node's own. It may be lost: whoever calls this tries again later.
    pub(super) fn propose_internal(&mut self, op: Op) {
        let seq = self.routing.next_internal();
        let command = self.command(seq, Caller::Internal, op);
        let data = command.encode().into();
        let proposal = Proposal { id: command.id, kind: ProposalKind::Normal, data };
        if self.leader != 0 {
            let _ = self.route(&proposal);
        }
    }

    pub(super) fn propose(&mut self, id: CommandId, kind: ProposalKind, data: Bytes) {
        let proposal = Proposal { id, kind, data };
        if !self.route(&proposal) {
            self.routing.wait(proposal);
        }
    }

    /// Hands a proposal to the log or to the leader; false when there is nobody to take it.
    fn route(&mut self, proposal: &Proposal) -> bool {
        if self.role == Role::Leader {
            return self.propose_here(proposal).is_ok();
        }
        if self.leader == 0 || self.leader == self.config.member_id {
            return false;
        }
        let Proposal { id, kind, data } = proposal.clone();
        work::row(data.len());
        self.send(self.leader, &PeerMessage::Propose { term: self.term, id, kind, data });
        if id.seq < CommandId::INTERNAL {
            self.routing.sent.insert(id.seq, proposal.clone());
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
        let result = match proposal.kind {
            ProposalKind::Normal => self.consensus.propose(EntryKind::Normal, &proposal.data),
            ProposalKind::Member => {
                if self.consensus.has_pending_change() {
                    self.routing.member_queue.push_back(proposal.clone());
                    return Ok(());
                }
                if !raft_types::is_conf_change(&proposal.data) {
                    return Err(());
                }
                if let Err(error) = self.recheck_change(&proposal.data) {
                    self.refuse_change(proposal.id, error);
                    return Ok(());
                }
                self.consensus.propose(EntryKind::ConfChange, &proposal.data)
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

    /// Gives waiting proposals to a leader that has appeared, and the next membership change to the
    /// log.
    pub(super) fn route_waiting(&mut self) {
        if self.leader == 0 {
            return;
        }
        if self.is_leader() && !self.consensus.has_pending_change() {
            while let Some(proposal) = self.routing.member_queue.pop_front() {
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

    /// Whether somebody still waits for a queued change of the membership. A peer's is the peer's to judge.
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
        if id.origin != from {
            return;
        }
        if !self.is_leader() || term != self.term {
            // This refusal is definite, so it must not answer the copy of a message that was accepted.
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

    /// What the leader of `term` has not appended: its own waits, a peer's is the peer's to repeat.
    fn return_proposal(&mut self, proposal: Proposal, term: Term, refusal: Refusal) {
        let id = proposal.id;
        if id.origin == self.config.member_id {
            self.routing.wait(proposal);
        } else {
            self.routing.accepted.withdraw(id);
            self.send(id.origin, &PeerMessage::ProposeRefused { term, id, refusal });
        }
    }

    /// The membership has changed since the change was asked for, and does not allow it any more.
    fn refuse_change(&mut self, id: CommandId, error: Error) {
        if id.origin == self.config.member_id {
            self.finish(id.seq, Err(error));
        } else {
            let (term, refusal) = (self.term, Refusal::Invalid(error));
            self.send(id.origin, &PeerMessage::ProposeRefused { term, id, refusal });
        }
    }

    pub(super) fn handle_propose_refused(&mut self, term: Term, id: CommandId, refusal: Refusal) {
        // A late copy of a refusal must not answer for the leader that has been asked since.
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

    /// With each tick, asks a leader again that could not append, or that was lost and is back in its term:
    /// it drops what it has accepted. At once, every copy of its refusal would become another question.
    pub(super) fn retry_proposals(&mut self) {
        self.routing.waiting.append(&mut self.routing.refused);
        if self.leader == 0 || self.leader == self.config.member_id {
            return;
        }
        let term = self.term;
        let refused = self.routing.unknown.extract_if(.., |_, (sent_in, _)| *sent_in == term);
        let refused: Vec<Proposal> = refused.map(|(_, (_, proposal))| proposal).collect();
        for proposal in refused {
            self.route(&proposal);
        }
    }

    /// A new leader, a new term, or none: what was under way in `term` is unknown now.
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

    /// The writes that this member proposed itself while it led. The log cannot tell, because a later
    /// leader may have replaced its end. Changes of the membership are left to their deadlines.
    fn proposed_here(&self) -> Vec<Proposal> {
        let proposal = |(id, caller, op)| {
            let command = self.command(id, caller, op);
            Proposal { id: command.id, kind: ProposalKind::Normal, data: command.encode().into() }
        };
        let in_flight = |id: &u64| !self.routing.waits(*id) && !self.routing.unknown.contains_key(id);
        self.requests.writes().filter(|(id, ..)| in_flight(id)).map(proposal).collect()
    }

    /// A snapshot, whose last entry is of `term`, took the place of entries that would have been applied.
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
