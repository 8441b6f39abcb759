//! The return of a member that has lost data: its absence, its peers' answers, and its admission.

use std::collections::BTreeSet;

use crate::capability::Capability;
use crate::command::Op;
use crate::identity::{Change, DirectoryId, Identity};
use crate::node::peer_message::{Absence, PeerMessage, Testimony};
use crate::node::publish::Publish;
use crate::node::returns::Outcome;
use crate::node::{BOOTSTRAP_TERM, Node, NodeEvent, RaftMessage};
use crate::start::{Refusal, Refused};
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, EntryKind, LogStart};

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
        self.returns.begin_absence();
        self.replica.consensus.step_down();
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
        let peers: BTreeSet<MemberId> = self.peers.ids().chain(self.peers.connected()).collect();
        match self.returns.outcome(&self.replica, &self.testimony(), peers.iter().copied()) {
            Some(Outcome::Admitted { position, term, identity }) => {
                self.accept_admission(position, term, identity)
            }
            Some(Outcome::AllEmpty) => self.returns.begin_sync(Identity::default()),
            None => peers.into_iter().for_each(|peer| self.ask_for_return(peer)),
        }
    }

    fn ask_for_return(&mut self, peer: MemberId) {
        let directory = self.peers.identities.own(&self.replica).directory;
        let directory = directory.unwrap_or(DirectoryId::inherited(self.replica.id()));
        if self.peer_supports(peer, Capability::Return)
            && let Some(question) = self.returns.question(&self.replica, peer, directory)
        {
            self.send(peer, &question);
        }
    }

    fn accept_admission(&mut self, position: LogStart, term: Term, identity: Identity) {
        self.appends.write(&mut self.outbox, Append { promised: Some(position), ..Append::default() });
        self.modes.readmit(&self.replica, position);
        // The leader of `term` believes that this member has the lost entries, and would never send them again.
        self.replica.consensus.enter_term(term.next());
        // The attributes are the command that shows that the state has caught up.
        self.publish = Publish::default();
        self.returns.begin_sync(identity);
    }

    /// Answers an absent peer. Only the leader of `term` appends its return, so that a late question adds no second entry.
    pub(super) fn handle_return(
        &mut self,
        from: MemberId,
        absence: Absence,
        term: Term,
        directory: DirectoryId,
    ) {
        // Under repair, Raft does not have the real log.
        if self.repair.is_some() || !self.peer_supports(from, Capability::Return) {
            return;
        }
        let bound = self.replica.state.lineage().directory(from);
        let entry = self.returns.entry(&self.replica, from, absence);
        if entry.is_none() && term == self.replica.consensus.term() {
            self.propose_return(from, absence, bound.unwrap_or(directory));
        }
        let identity =
            Identity { directory: bound, history: self.peers.identities.own(&self.replica).history };
        let committed = entry.filter(|entry| entry.index <= self.replica.applied());
        let answer = Testimony { committed, identity, ..self.testimony() };
        self.send(from, &PeerMessage::ReturnReply { absence, answer });
    }

    fn propose_return(&mut self, member: MemberId, absence: Absence, directory: DirectoryId) {
        let cluster = self.replica.state.cluster();
        // A new leader may not have applied the member's binding yet.
        let is_current = self.replica.is_leader() && self.replica.consensus.has_applied_in_term();
        // An older release would take the command for the first cluster version.
        if !is_current || cluster.version().is_none() || cluster.member(member).is_none() {
            return;
        }
        let before = self.replica.consensus.last();
        self.propose_internal(Op::ClusterVersion(Change::Return(member, directory).encode()));
        if self.replica.consensus.last() > before {
            self.returns.record_entry(member, absence, self.replica.last_position());
        }
    }

    fn testimony(&self) -> Testimony {
        let replica = &self.replica;
        let reach = self.reach();
        let may_change_voters = |index| {
            replica.consensus.log().entry(index).is_none_or(|entry| entry.kind == EntryKind::ConfChange)
        };
        let has_led = self.proposals.has_led(reach.term) && !self.returns.is_absent();
        Testimony {
            term: replica.consensus.term(),
            reach,
            is_empty: self.is_blank() && !replica.state.has_data(),
            led_voters: (has_led && !replica.unapplied().any(may_change_voters)).then(|| replica.voters()),
            committed: None,
            identity: Identity::default(),
        }
    }

    /// Returns the position that this member answers for.
    fn reach(&self) -> LogStart {
        self.modes.promised(&self.replica).unwrap_or(self.replica.last_position())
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

    /// Returns a peer's last return, unless the peer is known to have that entry. Its earlier directory has the same identity,
    /// and may be mounted again.
    pub(super) fn unconfirmed_return(&self, peer: MemberId) -> Option<LogStart> {
        let entry = *self.replica.state.annals().returns.get(&peer)?;
        let consensus = &self.replica.consensus;
        let has_entry = consensus.leader() == peer || consensus.matched(peer) >= entry.index;
        (!has_entry && self.peer_supports(peer, Capability::Return)).then_some(entry)
    }

    /// Withdraws this member if its directory is older than its last return, and returns whether that is so.
    pub(super) fn check_last_return(&mut self, from: MemberId, position: LogStart) -> bool {
        let is_older = self.repair.is_none() && self.reach().is_behind(position);
        if is_older && self.is_blank() {
            self.handle_already_bootstrapped(from);
        } else if is_older {
            let refused = Refusal::RolledBack.because(format!(
"member {from:x} knows that this member has returned at entry {}, which the log lacks: the data directory was \
                 rolled back to an older copy", position.index));
            self.withdraw(refused, position.index.max(self.replica.consensus.last().next()));
        }
        is_older
    }
}
