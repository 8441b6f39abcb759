//! A member without data: its questions, its peers' answers, and its part in a new cluster or its return to the old one.

use std::collections::BTreeSet;

use crate::command::Op;
use crate::identity::{Absence, Change, DirectoryId, Identity, Return};
use crate::node::founding::Founding;
use crate::node::peer_message::{PeerMessage, ReturnAnswer};
use crate::node::publish::Publish;
use crate::node::returns::Outcome;
use crate::node::{AuthUpdate, BOOTSTRAP_TERM, Node, NodeEvent, Output, RaftMessage};
use crate::start::Refused;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, LogStart};

impl Node {
    /// Takes this member out of Raft, because a peer has shown that it lacks the entry `lacked`. A member that cannot return stops.
    pub(super) fn withdraw(&mut self, refused: Refused, lacked: Index) {
        // The peer repeats its proof after the snapshot.
        let is_installing = self.snapshots.step().is_some() || self.replica.consensus.has_snapshot();
        if self.returns.is_absent() || is_installing {
            return;
        }
        if self.repair.is_some() || self.replica.consensus.is_only_voter() {
            return self.refuse(refused);
        }
        let refused = Refused { lacked: Some(lacked), ..refused };
        if self.replica.state.is_in_transition() {
            return self.refuse(refused);
        }
        // The driver's record names the directory, so the identity is stored first.
        self.report_identity();
        self.event(NodeEvent::Withdrawn(refused));
        self.begin_absence();
    }

    pub(in crate::node) fn begin_absence(&mut self) {
        self.returns.begin_absence();
        self.replica.consensus.step_down();
        self.await_data();
    }

    /// Serves nothing from this member's state until that state has caught up.
    pub(super) fn await_data(&mut self) {
        self.modes.lose_data();
        // The attributes are the command that shows that the state has caught up.
        self.publish = Publish::default();
        // The users are unknown, so routes that need no user while authentication is off must stay closed.
        self.emit(Output::Auth(AuthUpdate::State { enabled: true, revision: 0 }));
    }

    /// Runs once per tick.
    pub(super) fn drive_return(&mut self) {
        if !self.returns.is_absent() {
            return;
        }
        // Peers count this member once it has its identity, so the promise and the term are durable before that.
        let is_durable = self.appends.are_all_durable() && !self.replica.consensus.has_ready();
        if is_durable && let Some(identity) = self.returns.finish_sync() {
            let identity = self.peers.identities.adopt(&self.replica, identity);
            self.event(NodeEvent::Identified(identity));
            return self.event(NodeEvent::Returned);
        }
        if self.returns.tick(&self.replica) {
            self.event(NodeEvent::ReturnAwaited);
        }
        let peers = Vec::from_iter(self.known_peers());
        match self.returns.outcome(&self.replica, self.is_empty(), &peers) {
            Some(Outcome::Committed { position, term, identity }) => {
                self.accept_return(position, term, identity)
            }
            Some(Outcome::AllEmpty) => self.returns.begin_sync(Identity::default()),
            None => peers.into_iter().for_each(|peer| self.ask_for_return(peer)),
        }
    }

    /// Returns whether this member's election would begin a history without data.
    pub(super) fn would_found(&self) -> bool {
        let replica = &self.replica;
        self.is_empty()
            && replica.consensus.leader().is_none()
            && replica.is_voter()
            && !replica.consensus.is_only_voter()
            && !self.is_repairing()
            && replica.config.has_identities
    }

    /// Runs once per tick.
    pub(super) fn drive_founding(&mut self) {
        if !self.would_found() {
            self.founding = Founding::default();
            return;
        }
        let peers = self.known_peers();
        if let Some(awaited) = self.founding.tick(&self.replica, &peers) {
            let name = |id| self.replica.state.cluster().member(id).map(|member| member.name.clone());
            let names = awaited.into_iter().map(|id| name(id).unwrap_or_else(|| format!("{id:x}"))).collect();
            self.event(NodeEvent::FoundersAwaited { names });
        }
        for peer in peers {
            if self.is_native(peer) {
                self.send(peer, &Founding::question(&self.replica));
            }
        }
    }

    /// Returns the other members, and the connected peers that an empty member's flags lack.
    fn known_peers(&self) -> BTreeSet<MemberId> {
        self.peers.ids().chain(self.peers.connected()).collect()
    }

    fn ask_for_return(&mut self, peer: MemberId) {
        if self.is_native(peer)
            && let Some(question) = self.returns.question(&self.replica, peer)
        {
            self.send(peer, &question);
        }
    }

    fn accept_return(&mut self, position: LogStart, term: Term, identity: Identity) {
        self.appends.write(&mut self.outbox, Append { promised: Some(position), ..Append::default() });
        self.modes.promise(&self.replica, position);
        // A deposed leader may still have the acknowledgements of other members, and must not get this one.
        self.replica.consensus.enter_term(term);
        self.returns.begin_sync(identity);
    }

    /// Answers an absent peer. Any member that has applied the return can confirm it.
    pub(super) fn handle_return(&mut self, from: MemberId, absence: Absence, term: Term) {
        // Under repair, Raft does not have the real log.
        if self.repair.is_some() || !self.is_native(from) {
            return;
        }
        let state = &self.replica.state;
        let history = self.peers.identities.own(&self.replica).history;
        let identity = Identity { directory: state.lineage().directory(from), history };
        let is_applied = state.annals().returns.get(&from) == Some(&absence);
        let committed = is_applied.then_some((state.applied(), identity));
        let peer_urls = state.cluster().members().flat_map(|member| member.peer_urls.clone()).collect();
        let answer = ReturnAnswer {
            term: self.replica.consensus.term(),
            is_empty: self.is_empty(),
            peer_urls,
            committed,
        };
        if !is_applied && term == answer.term && self.may_propose_return(from) {
            self.propose_return(from, absence);
        }
        self.send(from, &PeerMessage::ReturnReply { absence, answer });
    }

    fn may_propose_return(&self, member: MemberId) -> bool {
        let (consensus, cluster) = (&self.replica.consensus, self.replica.state.cluster());
        // A new leader may not have applied the member's binding yet.
        let is_current = self.replica.is_leader() && consensus.has_applied_in_term();
        is_current
            && cluster.member(member).is_some()
            && consensus.log().unapplied_return(member).is_none()
            // The first cluster version would otherwise be this command.
            && cluster.version().is_some()
    }

    /// Appends a trial entry first. A return that cannot commit would keep this leader from counting a volume that was only
    /// unmounted, although the quorum needs that volume.
    fn propose_return(&mut self, member: MemberId, absence: Absence) {
        match self.returns.trial(&self.replica, member, absence) {
            None if self.append_internal(Op::LeaseCheckpoint(Vec::new())) => {
                self.returns.record_trial(&self.replica, member, absence);
            }
            Some(trial) if trial.index <= self.replica.applied() => {
                let bound = self.replica.state.lineage().directory(member);
                let directory = bound.unwrap_or(DirectoryId::inherited(member)).successor();
                let change = Change::Return(Return { member, directory, absence });
                if self.append_internal(change.into()) {
                    self.replica.consensus.forget_progress(member);
                }
            }
            None | Some(_) => {}
        }
    }

    /// Proposes a command of this leader, and returns whether the log has taken it.
    fn append_internal(&mut self, op: Op) -> bool {
        let before = self.replica.consensus.last();
        self.propose_internal(op);
        self.replica.consensus.last() > before
    }

    fn is_empty(&self) -> bool {
        self.is_blank() && !self.replica.state.has_data()
    }

    /// Returns whether an append would continue the initial state that a wiped member has made from its flags. A restore by etcd
    /// or by release 0.2.0 begins at the same position, with data that no entry has.
    pub(super) fn needs_snapshot_for(&self, message: &RaftMessage) -> bool {
        let consensus = &self.replica.consensus;
        message.is_append()
            && consensus.last_term() == BOOTSTRAP_TERM
            && message.commit > consensus.last()
            && self.modes.promised(&self.replica).is_some()
            && !self.replica.state.is_in_transition()
    }
}
