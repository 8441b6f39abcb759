//! Changes of the members and of the leader: their proposal, their consequences, and this member's own removal.

use crate::api::{Member, Request, ResponseBody};
use crate::command::{MemberChange, Op};
use crate::error::{Error, Fatal};
use crate::node::condition::Standing;
use crate::node::leadership::{Fitness, Survey};
use crate::node::peer_message::ProposalKind;
use crate::node::requests::{Pending, Wait};
use crate::node::{Node, NodeEvent, RaftMessage, Stall};
use crate::types::MemberId;

impl Node {
    pub(super) fn survey(&self) -> Survey<'_> {
        let Self { replica, peers, leadership, upkeep, .. } = self;
        Survey { replica, peers, evidence: &leadership.evidence, upkeep, own: self.duties().health }
    }

    pub(super) fn change_membership(&mut self, id: u64, pending: Pending) {
        let is_promotion = matches!(pending.request, Request::MemberPromote { .. });
        if is_promotion && !self.replica.is_leader() {
            // Only the leader knows a learner's progress.
            return self.forward(id, pending);
        }
        let change = match self.survey().checked_change(&pending.request) {
            Ok(change) => change,
            // Another member may have acknowledged a change that this member has not applied yet.
            Err(Error::PeerUrlExists | Error::MemberNotFound | Error::TooManyLearners)
                if !is_promotion && pending.wait != Wait::Members =>
            {
                return self.read(id, Pending { wait: Wait::Members, ..pending });
            }
            Err(error) => return self.reply(id, Err(error)),
        };
        let hand_over = matches!(&change, MemberChange::Remove(member) if *member == self.replica.id());
        let command = self.replica.command(id, pending.caller.clone(), Op::Member(change));
        self.requests.insert(id, Pending { wait: Wait::Apply, leader: self.replica.leader, ..pending });
        if hand_over && self.replica.is_leader() {
            // Transfer the leadership first, so that the next leader removes this member.
            self.resign();
        }
        let kind = match &command.op {
            Op::Member(MemberChange::Update(..)) => ProposalKind::Normal,
            _ => ProposalKind::Member,
        };
        self.propose(&command, kind);
    }

    /// Propagates an applied membership change to Raft, the peer transport and the event log.
    pub(super) fn handle_membership_change(&mut self, change: MemberChange) -> Result<(), Fatal> {
        if let Some(voters) = self.replica.consensus.apply_change(&change)? {
            self.replica.state.set_voters(voters);
            if self.replica.is_leader() && !self.replica.voters().contains(&self.replica.id()) {
                // The `raft` crate would keep leading, and then fail to find its own progress when it
                // computes the commit index.
                self.replica.consensus.step_down();
            }
        }
        match change {
            MemberChange::Add(Member { id, peer_urls, is_learner, .. }) => {
                self.event(NodeEvent::MemberAdded { id, peer_urls, is_learner });
            }
            MemberChange::Remove(id) => {
                self.event(NodeEvent::MemberRemoved { id });
                if id == self.replica.id() {
                    self.leave();
                }
            }
            MemberChange::Update(id, peer_urls) => self.event(NodeEvent::MemberUpdated { id, peer_urls }),
            MemberChange::Promote(id) => self.event(NodeEvent::MemberPromoted { id }),
        }
        self.peers.update(&self.replica, &mut self.outbox);
        Ok(())
    }

    /// Handles a peer's report that this member was removed. Replication to this member has stopped, so the
    /// clients that requested the removal would time out. They get a success instead, as from an etcd leader
    /// that removes itself.
    pub(super) fn handle_removed(&mut self) {
        let was_removed = self.modes.is_removed();
        self.stop_as_removed();
        if was_removed {
            return;
        }
        let own = self.replica.id();
        let members: Vec<Member> =
            self.replica.state.cluster().members().filter(|member| member.id != own).cloned().collect();
        for id in self.requests.matching(&Request::MemberRemove { id: own }) {
            self.finish(id, Ok(ResponseBody::Members { members: members.clone() }));
        }
    }

    /// Stops this member after it has applied its own removal. If only one voter remains, that voter needs
    /// this member's vote until it learns that the removal is committed. This member therefore keeps running
    /// until then, unless that voter has sent it the commit.
    fn leave(&mut self) {
        if self.modes.is_removed() {
            return;
        }
        if !self.replica.leader_knows_applied() && self.replica.voters().len() == 1 {
            self.modes.begin_leaving(self.replica.now);
        } else {
            self.stop_as_removed();
        }
    }

    pub(super) fn stop_as_removed(&mut self) {
        if self.modes.remove() {
            self.event(NodeEvent::RemovedSelf);
        }
    }

    /// Runs once per tick on a leader that removed itself from a two-voter cluster. It repeats the commit
    /// index until the other voter rejects this member as removed, or has become leader and committed an
    /// entry.
    pub(super) fn drive_leaving(&mut self) {
        let Some(until) = self.modes.leaves_at() else { return };
        let term = self.replica.consensus.term();
        if self.replica.now >= until || self.replica.leader_knows_applied() {
            return self.stop_as_removed();
        }
        if !self.proposals.has_led(term) {
            return;
        }
        let last = self.replica.state.applied();
        for to in self.replica.voters() {
            self.send_after_change(vec![RaftMessage::commit_notice(self.replica.id(), to, term, last)]);
        }
    }

    /// Runs once per tick. If one voter remains and sends no heartbeats, a learner or a leaving member sends that
    /// voter the commit index. The voter may not have learned of the old leader's removal, even if it has led since.
    /// The old leader stops as soon as a learner rejects its messages, and its term may be behind the voter's.
    pub(super) fn notify_last_voter(&mut self) {
        let own = self.replica.id();
        if let [voter] = self.replica.voters()[..]
            && voter != own
            && (voter != self.replica.leader || self.replica.consensus.leader_timed_out())
            && !matches!(self.modes.standing(&self.replica), Standing::Removed | Standing::RemovedLearner)
            && !self.peers.may_be_etcd(&self.replica, voter)
        {
            self.send_messages(vec![RaftMessage::commit_hint(own, voter, self.replica.state.applied())]);
        }
    }

    /// Starts a leadership transfer for a client, which gets its response when the target leads.
    pub(super) fn move_leader(&mut self, id: u64, target: MemberId, pending: Pending) {
        if !self.replica.is_leader() {
            return self.reply(id, Err(Error::NotLeader));
        }
        if !self.replica.voters().contains(&target) {
            return self.reply(id, Err(Error::BadLeaderTransferee));
        }
        // A leader accepts no writes during a transfer, so it starts none that would fail or be undone.
        let is_unfit = target != self.replica.id()
            && !self.survey().awaits_evidence()
            && self.survey().fitness(target) != Fitness::Healthy;
        if is_unfit || self.peers.has_stopped(target) {
            return self.reply(id, Err(Error::Unhealthy));
        }
        let deadline = pending.deadline.min(self.replica.now + self.replica.config.election_timeout());
        self.requests.insert(id, Pending { deadline, ..pending });
        self.replica.consensus.transfer_leader(target);
        self.finish_transfers();
    }

    pub(super) fn finish_transfers(&mut self) {
        let leader = self.replica.leader;
        for id in self.requests.waiting(|wait| *wait == Wait::Transfer(leader)) {
            self.finish(id, Ok(ResponseBody::MoveLeader));
        }
    }

    /// If this member leads, transfers the leadership to the best successor.
    pub(super) fn resign(&mut self) {
        if self.replica.is_leader()
            && let Some(target) = self.survey().best_successor()
        {
            self.replica.consensus.transfer_leader(target);
        }
    }

    /// Runs once per tick.
    pub(super) fn resign_if_stalled(&mut self) {
        self.leadership.stalls.tick(&self.replica, &self.appends);
        // `handle_full_disk` decides who leads while disks are full, but it keeps a leader whose log hangs. Such a leader
        // applies no alarm, so even a member with a full disk leads better.
        if let Some(reason) = self.leadership.stalls.reason_to_resign(&self.replica, self.condition().contact)
            && let disk_hangs = matches!(reason, Stall::LogHangs | Stall::FetchHangs)
            && (disk_hangs || !self.upkeep.space.has_full_disk(&self.replica, self.replica.id()))
            && let needed = if disk_hangs { Fitness::Full } else { Fitness::Healthy }
            && let Some(target) = self.survey().successor_from(needed)
        {
            self.leadership.stalls.record_transfer(&self.replica);
            self.event(NodeEvent::LeaderStalled { reason, target });
            self.replica.consensus.transfer_leader(target);
        }
    }
}
