//! The path of a write into the log: its checks, and its route to this or another leader.

use std::time::Duration;

use crate::api::Request;
use crate::caller::Caller;
use crate::command::{Command, CommandId, Op};
use crate::compression;
use crate::error::Error;
use crate::feature::Feature;
use crate::node::condition::{Limit, Source};
use crate::node::peer_message::{PeerMessage, ProposalKind, Refusal};
use crate::node::proposals::{Arrival, CALL, DISMISSAL, Proposal, RollCall};
use crate::node::requests::rules::{self, op_of, space_needed};
use crate::node::requests::{Pending, Wait};
use crate::node::upkeep::Admission;
use crate::node::{Node, raft_types, transition};
use crate::types::{MemberId, Term};
use crate::wal::EntryKind;

/// How long the first use of a feature waits for announcements. Members that start together may still be
/// connecting when the first clients arrive.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// One drain proposes at most this many writes that have waited for a compaction.
const RELEASED_MAX: usize = 128;

impl Node {
    /// Proposes a write, now or when the throttle allows it.
    pub(super) fn throttle_write(&mut self, id: u64, pending: Pending) {
        let cost = space_needed(&pending.request).unwrap_or(0);
        if self.upkeep.throttle.admit(&self.replica, &self.upkeep.space, id, cost) {
            self.propose_write(id, pending);
        } else {
            self.requests.insert(id, Pending { wait: Wait::Throttle, ..pending });
        }
    }

    /// Proposes the waiting writes that the throttle allows.
    pub(super) fn release_writes(&mut self) {
        self.upkeep.throttle.observe(&self.replica);
        for _ in 0..RELEASED_MAX {
            let Some(id) = self.upkeep.throttle.release(&self.replica, &self.upkeep.space, &self.requests)
            else {
                return;
            };
            if let Some(pending) = self.resume_write(id) {
                self.propose_write(id, pending);
            }
        }
        self.drain.has_leftover = true;
    }

    /// Takes a write that has waited before its proposal. Refuses it if the member has stopped serving meanwhile.
    pub(super) fn resume_write(&mut self, id: u64) -> Option<Pending> {
        let pending = self.requests.remove(id)?;
        if let Some(error) =
            self.duties().serve.refusal(&pending.caller, &pending.request, self.modes.stop_reason())
        {
            self.reply(id, Err(error));
            return None;
        }
        Some(Pending { wait: Wait::Apply, leader: self.replica.leader, ..pending })
    }

    /// Proposes a write, unless there is no space or this member is too far behind.
    fn propose_write(&mut self, id: u64, mut pending: Pending) {
        if self.duties().serve.has(Limit::NoWrites) {
            // A write can arrive before the driver has published the referral.
            if let Some(referral) = self.referral().filter(|referral| referral.is_own_fault()) {
                return self.reply(id, Err(referral.error()));
            }
            let error =
                if space_needed(&pending.request).is_some() { Error::NoSpace } else { Error::VolumeFull };
            return self.reply(id, Err(error));
        }
        if rules::is_too_far_behind(&self.replica) || self.apply_queue.is_full(&self.replica.config) {
            return self.reply(id, Err(Error::TooManyRequests));
        }
        if let Some(cost) = space_needed(&pending.request)
            && !matches!(pending.request, Request::Prefix(_))
            && !self.upkeep.space.fits(&self.replica, cost)
        {
            // The alarm stops all writes, so only a caller who may write raises it.
            match op_of(&pending.request).map(|op| self.replica.state.permits_op(&pending.caller, &op)) {
                Some(Err(fatal)) => return self.fail(fatal),
                Some(Ok(Ok(()))) | None if self.upkeep.space.record_refusal(&self.replica, cost) => {
                    self.raise_no_space(self.replica.id());
                }
                _ => {}
            }
            return self.reply(id, Err(Error::NoSpace));
        }
        if let Request::LeaseGrant { id: lease, ttl } = &mut pending.request {
            if *lease == 0 {
                *lease = self.leases.next_id(&self.replica);
            }
            // The proposer fixes the TTL, because members may have different minimum TTLs.
            *ttl = self.replica.state.lessor().granted_ttl(*ttl);
        }
        let Some(op) = op_of(&pending.request) else {
            return self.reply(id, Err(Error::Other("not a write".to_owned())));
        };
        if let Some(feature) = op.feature()
            && let Err(missing) = self.peers.check_feature(&self.replica, feature)
        {
            return self.await_feature(id, pending, feature, missing);
        }
        match transition::permits(&self.replica, &pending.caller, &op) {
            Ok(Ok(())) => {}
            Ok(Err(refusal)) => return self.reply(id, Err(refusal)),
            Err(fatal) => return self.fail(fatal),
        }
        // The end of a transition depends on the members, so it queues with their changes.
        let is_finish = matches!(op, Op::EnableFeature(Feature::Converted));
        let kind = if is_finish { ProposalKind::Member } else { ProposalKind::Normal };
        let command = self.replica.command(id, pending.caller.clone(), op);
        let data = match transition::encode(&self.replica, &command) {
            Ok(data) => data,
            Err(error) => return self.reply(id, Err(error)),
        };
        if rules::is_too_large(&self.replica.config, &pending.request, &data) {
            return self.reply(id, Err(Error::RequestTooLarge));
        }
        // In a transition, etcd's rules decide which writes the alarm refuses.
        if self.replica.is_no_space_active()
            && command.op.is_bound_by_quota()
            && !self.replica.state.is_in_transition()
        {
            return self.read(id, Pending { wait: Wait::Refusal, ..pending });
        }
        self.requests.insert(id, pending);
        let (id, compresses) = (command.id, self.replica.state.uses(Feature::Compression));
        let may_shrink = compresses && data.len() > compression::VALUE_BYTES_MIN;
        let data = may_shrink.then(|| command.encode_compressed()).flatten().unwrap_or(data);
        self.route_or_wait(Proposal { id, kind, data });
    }

    /// Refuses a write under NOSPACE or a limit with the error that its command would get, but without a log entry. The
    /// write has waited like a read, because room may have been made through another member.
    pub(super) fn confirm_refusal(&mut self, id: u64, pending: Pending) {
        match op_of(&pending.request).map(|op| self.replica.state.refusal(&pending.caller, &op)) {
            Some(Err(fatal)) => self.fail(fatal),
            Some(Ok(Some(refusal))) => self.reply(id, Err(refusal)),
            _ => {
                self.write(id, Pending { wait: Wait::Apply, leader: self.replica.leader, ..pending });
                // Confirmed reads run at the end of a drain; the entry must not wait for the next tick.
                self.drain.has_leftover = true;
            }
        }
    }

    /// Makes a request wait for the members that have not announced the feature.
    fn await_feature(&mut self, id: u64, pending: Pending, feature: Feature, missing: Error) {
        if self.replica.state.downgrade().is_some() {
            return self.reply(id, Err(missing));
        }
        let wait = Wait::Feature { feature, deadline: pending.deadline };
        let deadline = pending.deadline.min(self.replica.now + ANNOUNCE_TIMEOUT);
        self.requests.insert(id, Pending { wait, deadline, ..pending });
    }

    /// Resumes the requests whose feature all members have announced by now.
    pub(super) fn resume_feature_requests(&mut self) {
        for id in self.requests.waiting(|wait| matches!(wait, Wait::Feature { .. })) {
            let Some(pending) = self.requests.remove(id) else { continue };
            match pending.wait {
                Wait::Feature { feature, .. }
                    if self.peers.check_feature(&self.replica, feature).is_err() =>
                {
                    self.requests.insert(id, pending);
                }
                Wait::Feature { deadline, .. } => {
                    self.write(id, Pending { wait: Wait::Apply, deadline, ..pending });
                }
                _ => unreachable!("only requests that wait for a feature were taken"),
            }
        }
    }

    /// Proposes an internal command. It may be lost, so the caller must retry later.
    pub(super) fn propose_internal(&mut self, op: Op) {
        if self.duties().source == Source::Entries {
            return;
        }
        let seq = self.proposals.next_internal();
        let command = self.replica.command(seq, Caller::Internal, op);
        if !self.replica.leader.is_none()
            && let Ok(data) = transition::encode(&self.replica, &command)
        {
            let _ = self.route(&Proposal { id: command.id, kind: ProposalKind::Normal, data });
        }
    }

    /// Proposes the command of a pending request.
    pub(super) fn propose(&mut self, command: &Command, kind: ProposalKind) {
        match transition::encode(&self.replica, command) {
            Ok(data) => self.route_or_wait(Proposal { id: command.id, kind, data }),
            Err(error) => self.finish(command.id.seq, Err(error)),
        }
    }

    fn route_or_wait(&mut self, proposal: Proposal) {
        if !self.route(&proposal) {
            self.proposals.wait(proposal);
        }
    }

    /// Appends a proposal or sends it to the leader. Returns false if neither is possible.
    fn route(&mut self, proposal: &Proposal) -> bool {
        if self.replica.is_leader() {
            return self.propose_here(proposal).is_ok();
        }
        if !self.replica.follows() {
            return false;
        }
        let leader = self.replica.leader;
        let message =
            self.proposals.send(&self.replica, proposal, self.peers.may_be_etcd(&self.replica, leader));
        self.send(leader, &message);
        if let Some(pending) =
            self.requests.get_mut(proposal.id.seq).filter(|_| proposal.id.seq < CommandId::INTERNAL)
        {
            pending.leader = leader;
        }
        true
    }

    /// Sends proposals to the leader again.
    pub(super) fn resend(&mut self, proposals: &[Proposal]) {
        for proposal in proposals {
            assert!(!self.replica.is_leader(), "a leader would append a resent proposal twice");
            // The leader may have appended the proposal before it returned to etcd, which detects no duplicate.
            if self.peers.may_be_etcd(&self.replica, self.replica.leader) {
                self.proposals.keep_sent(proposal);
            } else {
                self.route(proposal);
            }
        }
    }

    /// Appends to this leader's log. An error is definite: nothing was appended.
    fn propose_here(&mut self, proposal: &Proposal) -> Result<(), ()> {
        assert!(self.replica.is_leader(), "only a leader appends");
        if !self.duties().propose {
            return Err(());
        }
        let is_finish = proposal.kind == ProposalKind::Member && transition::is_finish(&proposal.data);
        if self.replica.state.is_in_transition()
            && Command::etcd_entry(&proposal.data).is_none()
            && !is_finish
        {
            return Err(());
        }
        match self.upkeep.space.admit(&self.replica, &self.leadership.silence, &proposal.data) {
            Admission::Append => {}
            Admission::Refuse(error) if proposal.id.etcd_request().is_none() => {
                self.refuse_proposal(proposal.id, error);
                return Ok(());
            }
            Admission::Wait | Admission::Refuse(_) => return Err(()),
        }
        let result = match proposal.kind {
            ProposalKind::Normal => self.replica.consensus.propose(EntryKind::Normal, &proposal.data),
            ProposalKind::Member => {
                if self.replica.consensus.has_pending_change() {
                    self.proposals.queue_change(proposal.clone());
                    return Ok(());
                }
                if !raft_types::is_conf_change(&proposal.data) && !is_finish {
                    return Err(());
                }
                // A member of etcd learns of an invalid change only by applying it.
                if proposal.id.etcd_request().is_none()
                    && let Err(error) = self.survey().recheck_change(&proposal.data)
                {
                    if matches!(error, Error::Unhealthy | Error::LearnerNotReady)
                        && self.survey().awaits_evidence()
                    {
                        self.proposals.queue_change(proposal.clone());
                    } else {
                        self.refuse_proposal(proposal.id, error);
                    }
                    return Ok(());
                }
                if is_finish && self.replica.state.is_in_transition() && !self.confirm_finish(proposal) {
                    return Ok(());
                }
                let kind = if is_finish { EntryKind::Normal } else { EntryKind::ConfChange };
                self.replica.consensus.propose(kind, &proposal.data)
            }
        };
        if result.is_ok() {
            self.proposals.record_appended(proposal, self.replica.consensus.last());
        }
        result
    }

    /// Returns whether all members have confirmed a request to finish. Otherwise the request waits or is refused.
    fn confirm_finish(&mut self, proposal: &Proposal) -> bool {
        match self.proposals.roll_calls.poll(&self.replica, proposal.id) {
            RollCall::Due => {
                if self.append_mark(CALL) {
                    self.proposals.roll_calls.start(&self.replica, proposal.id);
                }
                self.proposals.queue_change(proposal.clone());
            }
            RollCall::Open => self.proposals.queue_change(proposal.clone()),
            RollCall::Confirmed => return true,
            RollCall::Failed(error) => self.refuse_proposal(proposal.id, error),
        }
        false
    }

    /// Runs once per tick. Frees the members for a revert after a finish has failed.
    pub(super) fn dismiss_roll_calls(&mut self) {
        if self.replica.state.is_in_transition()
            && self.proposals.roll_calls.is_dismissal_due(&self.replica)
            && self.append_mark(DISMISSAL)
        {
            self.proposals.roll_calls.record_dismissal();
        }
    }

    /// Appends an entry of a roll call if this member leads, and returns whether it has.
    fn append_mark(&mut self, op: Op) -> bool {
        let command = self.replica.command(self.proposals.next_internal(), Caller::Internal, op);
        self.replica.is_leader()
            && transition::encode(&self.replica, &command)
                .is_ok_and(|data| self.replica.consensus.propose(EntryKind::Normal, &data).is_ok())
    }

    /// Routes the waiting proposals once there is a leader, and appends the next queued membership change.
    pub(super) fn route_waiting(&mut self) {
        if self.replica.leader.is_none() {
            return;
        }
        // A change that waits for evidence returns to the queue, so each change gets one attempt.
        for _ in 0..self.proposals.queued_changes() {
            if !self.replica.is_leader() || self.replica.consensus.has_pending_change() {
                break;
            }
            if let Some(proposal) = self.proposals.take_change(&self.replica, &self.requests)
                && self.propose_here(&proposal).is_err()
            {
                self.return_proposal(proposal, self.replica.term, Refusal::NotNow);
            }
        }
        self.route_from_etcd();
        while let Some(proposal) = self.proposals.take_waiting() {
            if !self.route(&proposal) {
                return self.proposals.wait(proposal);
            }
        }
    }

    /// Appends the proposals of etcd's members, or passes them on. They wait during an election or a handover.
    fn route_from_etcd(&mut self) {
        let (raft, leads) = (&self.replica.consensus, self.replica.is_leader());
        // The node's role lags behind Raft's until the next poll.
        let is_settled = raft.leader() == self.replica.leader && !raft.is_resigning();
        if !is_settled || !leads && !self.replica.follows() {
            return;
        }
        while let Some(entrusted) = self.proposals.from_etcd.take(&self.replica) {
            if !leads {
                // Cairn's transport may duplicate a message, which a leader notices only by an ID of the sender.
                let id = self.replica.command_id(self.proposals.next_internal());
                self.route(&Proposal { id, ..entrusted.proposal });
            } else if self.propose_here(&entrusted.proposal).is_ok() {
                self.proposals.from_etcd.record_appended(&self.replica, entrusted);
            }
        }
    }

    /// Returns the queued membership changes of a leadership that has ended in `term`. They never reached a log.
    pub(super) fn return_queued_changes(&mut self, term: Term) {
        for _ in 0..self.proposals.queued_changes() {
            if let Some(proposal) = self.proposals.take_change(&self.replica, &self.requests) {
                self.return_proposal(proposal, term, Refusal::NotLeader);
            }
        }
    }

    pub(super) fn handle_propose(&mut self, from: MemberId, term: Term, proposal: Proposal) {
        let id = proposal.id;
        if id.etcd_request().is_some() {
            if proposal.kind == ProposalKind::Normal {
                self.proposals.from_etcd.add(&self.replica, proposal);
                self.route_from_etcd();
            } else if self.replica.is_leader() {
                let _ = self.propose_here(&proposal);
            }
            return;
        }
        if id.origin != from {
            return;
        }
        match self.proposals.accept(&self.replica, term, id) {
            Arrival::Append => {
                if self.propose_here(&proposal).is_err() {
                    self.return_proposal(proposal, term, Refusal::NotNow);
                }
            }
            Arrival::Refuse => {
                self.send(from, &PeerMessage::ProposeRefused { term, id, refusal: Refusal::NotLeader })
            }
            Arrival::Ignore => {}
        }
    }

    /// Handles a proposal that the leader of `term` did not append. A local proposal is requeued, and a peer
    /// gets a refusal so that it retries.
    fn return_proposal(&mut self, proposal: Proposal, term: Term, refusal: Refusal) {
        let id = proposal.id;
        if id.origin == self.replica.id() {
            self.proposals.wait(proposal);
        } else {
            self.proposals.withdraw(id);
            self.send(id.origin, &PeerMessage::ProposeRefused { term, id, refusal });
        }
    }

    /// Rejects a proposal for which there is no space, or a membership change that other changes have made invalid.
    fn refuse_proposal(&mut self, id: CommandId, error: Error) {
        if id.origin == self.replica.id() {
            self.finish(id.seq, Err(error));
        } else {
            let (term, refusal) = (self.replica.term, Refusal::Invalid(error));
            self.send(id.origin, &PeerMessage::ProposeRefused { term, id, refusal });
        }
    }

    pub(super) fn handle_propose_refused(&mut self, term: Term, id: CommandId, refusal: Refusal) {
        if let Some(error) = self.proposals.handle_refusal(&self.replica, term, id, refusal) {
            self.finish(id.seq, Err(error));
        }
    }
}
