//! Whose data a member has: the checks of each sender, the refusal of this member, and the commands that record identities.

use crate::api::{AlarmAction, AlarmKind};
use crate::command::Op;
use crate::identity::{DirectoryId, HistoryId};
use crate::node::condition::{Limit, Log};
use crate::node::peer_message::{PeerMessage, Stamp};
use crate::node::peers::Sender;
use crate::node::peers::strangers::{self, Verdict};
use crate::node::{Node, NodeEvent, RaftMessage, older_peers};
use crate::start::{Refusal, Refused};
use crate::types::{Index, MemberId};

impl Node {
    /// Returns whether a message or a snapshot may be handled. Otherwise its sender is told why.
    pub(super) fn accepts_sender(
        &mut self,
        from: MemberId,
        stamp: Option<Stamp>,
        message: &PeerMessage,
    ) -> bool {
        if self.is_stranger(from) {
            self.handle_stranger(from, stamp.and_then(|stamp| stamp.identity.history), false);
            return false;
        }
        match self.peers.identities.judge(&self.replica, from, stamp) {
            Sender::Uncounted if message.counts_sender() => return false,
            Sender::Trusted | Sender::Uncounted => {}
            Sender::Unproven => return false,
            Sender::OtherName => {
                self.record_other_name(from);
                return false;
            }
            Sender::Foreign => {
                self.record_foreign(from, true);
                return false;
            }
            Sender::Wiped(_) if matches!(message, PeerMessage::Return { .. }) => {}
            Sender::Wiped(directory) => {
                // Two members may refuse each other, and must not answer each other's refusals.
                if !matches!(message, PeerMessage::WrongDirectory { .. }) {
                    self.send(from, &PeerMessage::WrongDirectory { directory });
                }
                return false;
            }
        }
        // A member without a database has no lineage, so only its log can expose the other branch of a rollback.
        if let Some((repair, stamp)) = self.repair.as_ref().zip(stamp)
            && stamp.tip.contradicts_log(|index| repair.committed(index))
        {
            self.record_foreign(from, true);
            return false;
        }
        if *message == (PeerMessage::OtherHistory { is_proven: true }) {
            self.record_foreign(from, false);
            return false;
        }
        self.peers.identities.record_agreement(from);
        true
    }

    fn record_foreign(&mut self, peer: MemberId, is_proven: bool) {
        if self.peers.identities.record_foreign(peer, is_proven) {
            self.event(NodeEvent::OtherHistory { peer });
        }
    }

    /// Any host can send under a member's ID, so such a sender counts only while the real member is silent.
    fn record_other_name(&mut self, peer: MemberId) {
        if !self.peers.identities.has_shown_own_name(&self.replica, peer) {
            self.record_foreign(peer, true);
        }
    }

    /// Handles the transport's report that the host at a peer's URL has refused this member.
    pub(super) fn handle_refusal_as_stranger(&mut self, peer: MemberId, history: HistoryId, has_data: bool) {
        if !self.peers.identities.differs(&self.replica, Some(history)) {
            return;
        }
        self.record_other_name(peer);
        // A founder that has never run here has its data from before this cluster. No clock has to tell the older history.
        let state = &self.replica.state;
        let is_current = self.replica.is_leader() && self.replica.consensus.has_applied_in_term();
        if has_data && state.is_absent_founder(peer) && is_current && !state.has_met_older_data() {
            self.event(NodeEvent::EarlierHistory { peer });
            let (action, alarm) = (AlarmAction::Activate, AlarmKind::Corrupt);
            self.propose_internal(Op::Alarm { action, member_id: peer, alarm });
        }
    }

    pub(super) fn handle_wrong_directory(&mut self, from: MemberId, directory: DirectoryId) {
        const EVIDENCE: &str = "knows that it has run before, but the log is a new one";
        let identities = &self.peers.identities;
        let own = identities.own(&self.replica);
        if own.directory != Some(directory) || self.returns.is_absent() {
            return;
        }
        if self.is_blank() {
            return self.withdraw_as_new(from, EVIDENCE);
        }
        // The entries of an unnamed history may have the positions of the cluster's entries.
        if own.history.is_none() || !identities.has_shown_own_name(&self.replica, from) {
            return self.refuse(self.refusal_as_new(from, EVIDENCE));
        }
        // No member returns during a transition.
        if self.is_native(from) {
            let detail = format!(
                "member {from:x} knows this member with another data directory: it was replaced, or rolled back to an older copy"
            );
            self.withdraw(Refusal::RolledBack.because(detail), Index::MAX);
        }
    }

    pub(super) fn is_blank(&self) -> bool {
        match &self.repair {
            Some(repair) => repair.is_blank(&self.replica.config),
            None => {
                older_peers::is_blank(self.replica.consensus.last_term(), self.modes.promised(&self.replica))
            }
        }
    }

    /// Returns whether a blank member has run before, and tells it so.
    pub(super) fn exposes_blank(&mut self, from: MemberId) -> bool {
        let has_run = older_peers::has_published(&self.replica, from);
        if has_run {
            self.send(from, &PeerMessage::AlreadyBootstrapped);
        }
        has_run
    }

    /// Handles a peer's evidence that this member has run before. If this member is no longer blank, the peer has only
    /// seen a delayed message.
    pub(super) fn handle_already_bootstrapped(&mut self, from: MemberId) {
        if self.is_blank() {
            self.withdraw_as_new(from, "knows that it has run before, but the log is empty");
        }
    }

    /// Withdraws this member if a heartbeat proves that it has forgotten entries, and returns whether it does. A heartbeat
    /// commits only entries that this member has acknowledged.
    pub(super) fn check_heartbeat(&mut self, from: MemberId, message: &RaftMessage) -> bool {
        let last = self.replica.consensus.last();
        let Some(commit) = message.heartbeat_commit().filter(|commit| *commit > last) else { return false };
        if self.is_blank() {
            self.handle_already_bootstrapped(from);
            return true;
        }
        let is_current = message.term >= self.replica.consensus.term();
        if is_current {
            let refused = Refusal::RolledBack.because(format!(
                "the log ends at entry {last}, but member {from:x} knows that this member has acknowledged later entries: \
                 the data directory was rolled back to an older copy"
            ));
            self.withdraw(refused, commit);
        }
        is_current
    }

    /// Returns whether this member is the only voter, and its log has lost no change of the membership.
    pub(super) fn knows_all_members(&self) -> bool {
        self.replica.consensus.is_only_voter() && self.log_mode() == Log::Intact
    }

    fn is_stranger(&self, peer: MemberId) -> bool {
        self.knows_all_members() && self.replica.state.cluster().member(peer).is_none()
    }

    /// Handles a refused connection or message of a peer that seemed to be a stranger, or to have another history.
    pub(super) fn handle_stranger(&mut self, peer: MemberId, history: Option<HistoryId>, is_stranded: bool) {
        if self.is_removed_peer(peer) {
            return;
        }
        if !self.is_stranger(peer) {
            if self.peers.identities.differs(&self.replica, history) {
                self.record_other_name(peer);
            }
            return;
        }
        match self.leadership.strangers.judge(&self.replica, peer, history, is_stranded) {
            Verdict::Wait => return,
            Verdict::Stop(refused) => return self.refuse(refused),
            Verdict::Report => self.event(NodeEvent::StrangerIgnored { peer }),
            Verdict::Ignore => {}
        }
        self.peers.identities.record_foreign(peer, true);
    }

    /// Withdraws a blank member whose directory is younger than its ID. A return would overwrite restored data.
    fn withdraw_as_new(&mut self, witness: MemberId, evidence: &str) {
        let refused = self.refusal_as_new(witness, evidence);
        if self.replica.state.has_data() { self.refuse(refused) } else { self.withdraw(refused, Index::MAX) }
    }

    fn refusal_as_new(&self, witness: MemberId, evidence: &str) -> Refused {
        if self.is_restored() {
            return self.refusal_as_restored(&format!("member {witness:x} {evidence}"));
        }
        Refusal::Wiped.because(strangers::already_bootstrapped(&self.replica, witness, evidence))
    }

    /// Returns whether this member has restored data, with which no history has begun yet.
    pub(super) fn is_restored(&self) -> bool {
        let state = &self.replica.state;
        state.has_data() && state.cluster().version().is_none() && !state.is_in_transition()
    }

    pub(super) fn refusal_as_restored(&self, evidence: &str) -> Refused {
        let id = self.replica.id();
        let detail =
            format!("member {id:x} has already been bootstrapped: {evidence}; this directory was restored");
        Refusal::RestoredAlone.because(detail)
    }

    pub(super) fn refuse(&mut self, refused: Refused) {
        self.outbox.fail(Some(NodeEvent::Refused(refused.clone())), refused.into());
    }

    /// Reports a new identity to the driver, and proposes what the lineage lacks.
    pub(super) fn drive_identity(&mut self) {
        // The stored proof of a loss holds only for the identity that it names.
        if self.returns.is_absent() {
            return;
        }
        self.report_identity();
        let is_published = self.publish.is_done();
        let Some(change) = self.peers.identities.take_proposal(&self.replica, is_published) else { return };
        let duties = self.duties();
        if duties.propose && !duties.serve.has(Limit::NoWrites) {
            self.propose_internal(change.into());
        }
    }

    pub(super) fn report_identity(&mut self) {
        if let Some(identity) = self.peers.identities.take_change(&self.replica) {
            self.event(NodeEvent::Identified(identity));
        }
    }

    /// Runs once per tick.
    pub(super) fn send_identity_notices(&mut self) {
        for (peer, message) in self.peers.identities.tick(&self.replica) {
            self.send(peer, &message);
        }
    }
}
