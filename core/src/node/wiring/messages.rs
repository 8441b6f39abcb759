//! The messages and the connections of peers.

use crate::caller::Caller;
use crate::node::condition::{Campaign, Health, Source, Vote};
use crate::node::leadership::failover;
use crate::node::older_peers::BLANK_MARK;
use crate::node::peer_message::{PeerMessage, Probe};
use crate::node::proposals::Proposal;
use crate::node::{Node, NodeEvent, RaftMessage};
use crate::types::MemberId;

impl Node {
    /// Handles a message that arrived directly, or through the relay `via`.
    pub(super) fn handle_peer(&mut self, from: MemberId, via: Option<MemberId>, bytes: &[u8]) {
        if self.is_removed_peer(from) {
            return;
        }
        let Some((stamp, message)) = PeerMessage::decode_stamped(bytes) else { return };
        if !self.accepts_sender(from, stamp, &message) {
            return;
        }
        if !self.peers.admit(&self.replica, from, via, &message) {
            return;
        }
        // After a send queue overflowed, only an incoming message shows that the peer is healthy again.
        self.handle_peer_connected(from);
        if matches!(message, PeerMessage::RepairRequest { .. } | PeerMessage::Return { .. }) {
            self.leadership.evidence.record_repair_request(from);
        }
        match message {
            PeerMessage::Raft(message) => self.step(from, message),
            PeerMessage::Propose { term, id, kind, data } => {
                self.handle_propose(from, term, Proposal { id, kind, data })
            }
            PeerMessage::ProposeRefused { term, id, refusal } => {
                self.handle_propose_refused(term, id, refusal);
            }
            PeerMessage::ReadIndex { context } => self.reads.queue_remote(&self.replica, from, context),
            PeerMessage::ReadIndexReply { context, index } => self.confirm_round(context, index),
            PeerMessage::Forward { id, request } => self.handle_forward(from, id, Caller::Anonymous, request),
            PeerMessage::ForwardReply { id, result } => self.handle_forward_reply(id, result),
            PeerMessage::RepairRequest { entries } => {
                let is_blank = entries.iter().any(|id| id.term == BLANK_MARK);
                if !(is_blank && self.exposes_blank(from)) {
                    self.handle_repair_request(from, entries);
                }
            }
            PeerMessage::RepairReply { term, responses } => self.handle_repair_reply(from, term, responses),
            PeerMessage::RepairOffer { applied } => self.handle_repair_offer(from, applied),
            PeerMessage::RepairState { index } => self.handle_repair_state(from, index),
            // Valid only as the header of a snapshot transfer.
            PeerMessage::RepairSnapshot { .. } => {}
            PeerMessage::ForwardAs { id, caller, request } => self.handle_forward(from, id, caller, request),
            PeerMessage::Condition(report) => self.handle_report(from, report),
            PeerMessage::DefragTurn(report) => self.handle_defrag_turn(report),
            PeerMessage::Shortage(shortage) => self.handle_shortage(from, shortage),
            PeerMessage::RaftFromBlank(message) => {
                if !self.exposes_blank(from) {
                    self.step(from, message);
                }
            }
            PeerMessage::AlreadyBootstrapped => self.handle_already_bootstrapped(from),
            PeerMessage::Probe(probe) => self.handle_probe(from, via, &probe),
            PeerMessage::Relay { to, message } => {
                self.peers.pass_on(&self.replica, &mut self.outbox, from, to, message)
            }
            PeerMessage::Relayed { from: sender, message } => self.handle_peer(sender, Some(from), &message),
            PeerMessage::RelayLost { peer } => self.handle_relay_lost(from, peer),
            PeerMessage::Graces { term, left } => self.leases.graces.record(&self.replica, term, left),
            PeerMessage::Stopped => self.peers.record_stop(from),
            PeerMessage::Vitals(vitals) => self.leadership.comparison.record_report(from, vitals),
            // The stamp has had its effect.
            PeerMessage::OtherHistory { .. } => {}
            PeerMessage::WrongDirectory { directory } => self.handle_wrong_directory(from, directory),
            PeerMessage::Unnamed { term } => self.peers.identities.record_unnamed(&self.replica, from, term),
            PeerMessage::Return { absence, term } => self.handle_return(from, absence, term),
            PeerMessage::ReturnReply { absence, answer } => {
                self.founding.record_answer(&self.replica, from, absence, answer.is_empty);
                if self.returns.record_answer(&self.replica, from, absence, answer) {
                    self.event(NodeEvent::UnlistedMember);
                }
            }
        }
    }

    /// Passes a message to Raft, as far as this member's duties allow.
    fn step(&mut self, from: MemberId, message: RaftMessage) {
        // An address may have been reassigned, so the message may be from or for a different member.
        if message.from != from || message.to != self.replica.id() || message.is_snapshot() {
            return;
        }
        let duties = self.duties();
        if duties.vote == Vote::Silent || self.check_heartbeat(from, &message) {
            return;
        }
        let term = self.replica.consensus.term();
        // A message that is dropped below still shows that its sender is alive.
        if from == self.replica.leader {
            self.leases.record_leader_contact(self.replica.now);
        }
        self.leadership.silence.reset(from);
        self.leadership.evidence.record_message(&message);
        self.peers.appends_received += u64::from(message.is_append());
        if message.is_append() && message.term >= term {
            self.logins.record_append(message.commit);
        }
        // Raft accepts a snapshot before the next poll begins to install it.
        if message.may_elect() && duties.campaign.is_held_back()
            || message.is_transfer() && self.replica.consensus.has_snapshot()
        {
            return;
        }
        if message.is_vote_request() && message.term < term {
            // Reject the stale request as in Raft's figure 2. The crate would ignore it, and without
            // pre-votes the candidate would then raise its term one by one while this member, which needs its
            // vote, does the same.
            return self.send_messages(vec![RaftMessage::vote_refusal(self.replica.id(), from, term)]);
        }
        if self.needs_snapshot_for(&message) {
            return self.replica.consensus.request_snapshot_for(message);
        }
        let is_behind_promise = || {
            let positions = message.candidate_position().zip(self.modes.promised(&self.replica));
            positions.is_some_and(|(candidate, promised)| candidate.is_behind(promised))
        };
        if duties.vote == Vote::ByLog || !is_behind_promise() {
            let is_from_candidate = message.is_vote_request();
            let deposes = failover::deposes_without_successor(&self.replica, &message);
            if failover::is_from_deposed_leader(&self.replica, &message) {
                self.replica.consensus.give_up_leader();
            }
            self.replica.consensus.step(message);
            if is_from_candidate {
                self.announce_graces(Some(from));
            }
            // A member that would hand the leadership over leaves the election to the others.
            if deposes && duties.campaign == Campaign::OnTimeout && duties.health == Health::Healthy {
                self.replica.consensus.campaign();
            }
        }
    }

    /// Sends Raft's messages, with a mark if this member is blank.
    pub(super) fn send_messages(&mut self, messages: Vec<RaftMessage>) {
        for message in messages {
            let to = message.to;
            self.peers.appends_sent += u64::from(message.is_append());
            if message.is_snapshot() && self.duties().source == Source::Entries {
                self.withhold_snapshot(to);
            } else if message.is_snapshot() {
                self.proposals.roll_calls.repeat();
                let header = self.snapshots.send_to_follower(&self.replica, message);
                self.send_state(to, &header);
            } else if self.is_blank() && self.is_native(to) {
                self.send(to, &PeerMessage::RaftFromBlank(message));
            } else {
                self.send(to, &PeerMessage::Raft(message));
            }
        }
    }

    /// Returns whether a peer was removed, also while this member has no state.
    pub(super) fn is_removed_peer(&self, peer: MemberId) -> bool {
        self.replica.state.cluster().is_removed(peer)
            || self.repair.as_ref().is_some_and(|repair| repair.knows_removal_of(peer))
    }

    fn handle_probe(&mut self, from: MemberId, via: Option<MemberId>, probe: &Probe) {
        // The introduction decides which paths the probe can open.
        if probe.introduction.as_ref().is_some_and(|sender| self.peers.record_introduction(from, sender)) {
            self.resume_feature_requests();
        }
        let probed = self.peers.record_probe(&self.replica, &mut self.outbox, from, via, probe);
        if probed.has_new_relay {
            self.report_lost_messages(from);
            self.resend_requests(from);
        }
        if probed.needs_probe {
            self.peers.send_probe(&self.replica, &mut self.outbox, from);
        }
    }

    /// Handles the transport's report of a new direct connection. The previous connection may have lost messages.
    pub(super) fn handle_link_opened(&mut self, peer: MemberId) {
        self.handle_peer_connected(peer);
        if self.peers.relay_to(peer).is_none() {
            self.resend_requests(peer);
        }
    }

    /// Handles the transport's report that messages on the direct link were dropped.
    pub(super) fn handle_link_failed(&mut self, peer: MemberId) {
        if self.peers.relay_to(peer).is_none() {
            self.handle_peer_unreachable(peer);
        }
    }

    fn handle_relay_lost(&mut self, from: MemberId, peer: MemberId) {
        if self.peers.relay_to(peer) == Some(from) {
            self.handle_peer_lost(peer);
        }
    }

    /// Handles the transport's report that the direct link is closed and refused.
    pub(super) fn handle_link_lost(&mut self, peer: MemberId) {
        if self.peers.lose_link(&self.replica, &mut self.outbox, peer) {
            self.handle_transfer_ended(peer);
            self.handle_peer_lost(peer);
        }
    }

    /// Records that a peer is reachable, as shown by the transport or by an incoming message.
    fn handle_peer_connected(&mut self, peer: MemberId) {
        if self.peers.connect(peer, self.replica.now)
            && let Some(repair) = &mut self.repair
        {
            repair.retry_now(self.replica.now);
        }
    }

    pub(super) fn handle_peer_unreachable(&mut self, peer: MemberId) {
        self.peers.disconnect(peer);
        self.report_lost_messages(peer);
    }

    /// Handles a peer whose process has most likely exited.
    fn handle_peer_lost(&mut self, peer: MemberId) {
        self.handle_peer_unreachable(peer);
        self.leadership.comparison.record_exit(peer);
        if self.leadership.failover.start(&self.replica, peer) {
            self.replica.consensus.give_up_leader();
        }
    }

    fn report_lost_messages(&mut self, peer: MemberId) {
        if self.peers.contains(peer) {
            self.replica.consensus.report_unreachable(peer);
        }
    }

    /// Repeats all requests in flight if `peer` is the leader.
    fn resend_requests(&mut self, peer: MemberId) {
        if peer == self.replica.leader && !self.replica.is_leader() {
            self.reads.restart();
            self.forward_again();
            let proposals = self.proposals.resend_all();
            self.resend(&proposals);
        }
    }
}
