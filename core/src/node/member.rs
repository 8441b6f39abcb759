//! Membership: changes to it, the peers that follow from it, and this member's own attributes.

use std::collections::btree_map::Entry;
use std::time::Duration;

use super::peer_message::ProposalKind;
use super::raft_types::RaftMessage;
use super::request::{Pending, Wait};
use super::{Node, NodeEvent, Output};
use crate::api::{Member, Request, ResponseBody};
use crate::cluster;
use crate::command::{Command, MemberChange, Op};
use crate::error::{Error, Fatal};
use crate::planted::{self, Bug};
use crate::time::Time;
use crate::types::MemberId;

/// Attributes that are not in the replicated state are proposed again after this time.
const PUBLISH_RETRY: Duration = Duration::from_millis(500);
/// How long a removed member waits at most until the only voter that is left knows of it.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether this member's name and client URLs have been published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Publish {
    pub(super) done: bool,
    pub(super) due: Time,
}

impl Node {
    pub(super) fn voters(&self) -> Vec<MemberId> {
        self.state.cluster().voters().map(|member| member.id).collect()
    }

    pub(super) fn change_membership(&mut self, id: u64, pending: Pending) {
        if matches!(pending.request, Request::MemberPromote { .. }) && !self.is_leader() {
            // Only the leader knows how far a learner has come.
            return self.forward(id, pending);
        }
        let change = match self.checked_change(&pending.request) {
            Ok(change) => change,
            Err(error) => return self.reply(id, Err(error)),
        };
        let hand_over = matches!(&change, MemberChange::Remove(member) if *member == self.config.member_id);
        let command = self.command(id, pending.caller.clone(), Op::Member(change));
        self.requests.insert(id, pending);
        if hand_over && self.is_leader() {
            // A removed leader would keep leading: the next one shall remove this one.
            self.resign();
        }
        let kind = match &command.op {
            Op::Member(MemberChange::Update(..)) => ProposalKind::Normal,
            _ => ProposalKind::Member,
        };
        self.propose(command.id, kind, command.encode().into());
    }

    fn checked_change(&self, request: &Request) -> Result<MemberChange, Error> {
        let change = match request.clone() {
            Request::MemberAdd { mut peer_urls, is_learner, unix_seconds } => {
                peer_urls = cluster::check_urls(&peer_urls)?;
                let id = cluster::member_id(&peer_urls, "", Some(unix_seconds));
                MemberChange::Add(Member { id, peer_urls, is_learner, ..Member::default() })
            }
            Request::MemberRemove { id } => MemberChange::Remove(id),
            Request::MemberUpdate { id, peer_urls } => {
                // Kept in the order that was given, as etcd does here (but not when adding).
                cluster::check_urls(&peer_urls)?;
                MemberChange::Update(id, peer_urls)
            }
            Request::MemberPromote { id } => MemberChange::Promote(id),
            other => return Err(Error::Other(format!("{other:?} does not change the membership"))),
        };
        self.state.cluster().validate(&change, self.config.strict_reconfig, self.config.learners_max)?;
        self.check_health(&change)?;
        Ok(change)
    }

    /// Judges an encoded change again when its turn comes: others have been made since it was asked for.
    pub(super) fn recheck_change(&self, command: &[u8]) -> Result<(), Error> {
        match Command::decode(command).map(|command| command.op) {
            Ok(Op::Member(change)) => {
                self.state.cluster().validate(&change, self.config.strict_reconfig, self.config.learners_max)
            }
            _ => Ok(()),
        }
    }

    /// The part of the strict checks that needs to know who is alive.
    fn check_health(&self, change: &MemberChange) -> Result<(), Error> {
        if let MemberChange::Promote(id) = change {
            let learner = self.consensus.matched(*id);
            if learner == 0 || learner * 10 < self.consensus.last() * 9 {
                return Err(Error::LearnerNotReady);
            }
        }
        if self.config.strict_reconfig && self.endangers_quorum(change) {
            return Err(Error::Unhealthy);
        }
        Ok(())
    }

    /// etcd's rules: nobody is added, not even a learner, while a voter is away, and a voter that is there is
    /// not removed if fewer than a quorum would be left. One that is away may always be removed.
    fn endangers_quorum(&self, change: &MemberChange) -> bool {
        let own = self.config.member_id;
        let healthy = |id: &&MemberId| {
            **id == own
                || self
                    .connected
                    .get(*id)
                    .is_some_and(|since| self.now.since(*since) >= self.config.health_interval)
        };
        let voters = self.voters();
        let present = voters.iter().filter(healthy).count();
        match change {
            MemberChange::Add(_) => present < voters.len(),
            MemberChange::Remove(id) => {
                let counts = voters.contains(id) && self.connected_to(*id);
                counts && present.saturating_sub(1) < 1 + (voters.len() - 1) / 2
            }
            MemberChange::Promote(_) | MemberChange::Update(..) => false,
        }
    }

    /// A change of the membership is applied: Raft, the peers and the operator learn of it.
    pub(super) fn handle_membership_change(&mut self, change: MemberChange) -> Result<(), Fatal> {
        if let Some(voters) = self.consensus.apply_change(&change)? {
            self.state.set_voters(voters);
            let still_leader = planted::on(Bug::RemovedLeaderLeads);
            if self.is_leader() && !self.voters().contains(&self.config.member_id) && !still_leader {
                // The `raft` crate would go on leading, and fail to find itself among those whose progress
                // decides what is committed.
                self.consensus.step_down();
            }
        }
        match change {
            MemberChange::Add(Member { id, peer_urls, is_learner, .. }) => {
                self.event(NodeEvent::MemberAdded { id, peer_urls, is_learner });
            }
            MemberChange::Remove(id) => {
                self.event(NodeEvent::MemberRemoved { id });
                if id == self.config.member_id {
                    self.leave();
                }
            }
            MemberChange::Update(id, peer_urls) => self.event(NodeEvent::MemberUpdated { id, peer_urls }),
            MemberChange::Promote(id) => self.event(NodeEvent::MemberPromoted { id }),
        }
        self.update_peers();
        Ok(())
    }

    /// Tells the driver which peers there are and where.
    pub(super) fn update_peers(&mut self) {
        let own = self.config.member_id;
        let members = self.state.members();
        let gone: Vec<MemberId> =
            self.peers.keys().filter(|id| !members.iter().any(|m| m.id == **id)).copied().collect();
        for id in gone {
            self.peers.remove(&id);
            self.connected.remove(&id);
            self.announced.remove(&id);
            self.emit(Output::RemovePeer { id });
        }
        for member in members.into_iter().filter(|member| member.id != own) {
            let peer = self.peers.entry(member.id).or_default();
            if *peer != member.peer_urls {
                peer.clone_from(&member.peer_urls);
                self.emit(Output::SetPeer { id: member.id, urls: member.peer_urls });
            }
        }
    }

    /// The transport, or a message that arrived, says that the peer is there. This member may not know
    /// yet that it is one: a member that joins is connected before it has heard of the membership.
    pub(super) fn handle_peer_connected(&mut self, peer: MemberId) {
        if let Entry::Vacant(entry) = self.connected.entry(peer) {
            entry.insert(self.now);
            self.retry_repair_now();
        }
    }

    /// A peer says that this member was removed. Nobody replicates to it any more, so its clients that
    /// asked for this would wait in vain: etcd's leader, which removes itself, answers them too.
    pub(super) fn handle_removed(&mut self) {
        if self.removed {
            return self.finish_leaving();
        }
        self.removed = true;
        self.event(NodeEvent::RemovedSelf);
        let own = self.config.member_id;
        let members: Vec<Member> =
            self.state.cluster().members().filter(|member| member.id != own).cloned().collect();
        for id in self.requests.matching(&Request::MemberRemove { id: own }) {
            self.finish(id, Ok(ResponseBody::Members { members: members.clone() }));
        }
    }

    /// This member has applied its own removal. Of two voters, the one that is left cannot lead without this
    /// one's vote until it knows that the removal is committed: unless it leads, and said so, it may not know.
    pub(super) fn leave(&mut self) {
        if self.removed {
            return;
        }
        self.removed = true;
        if !self.has_other_leader() && self.voters().len() == 1 {
            self.leaving = Some(self.now + LEAVE_TIMEOUT);
        } else {
            self.event(NodeEvent::RemovedSelf);
        }
    }

    /// Whether another member leads: it knows that all is committed which this one applies in its term.
    fn has_other_leader(&self) -> bool {
        ![0, self.config.member_id].contains(&self.consensus.leader())
    }

    fn finish_leaving(&mut self) {
        if self.leaving.take().is_some() {
            self.event(NodeEvent::RemovedSelf);
        }
    }

    /// With each tick, the leader of two voters that has removed itself says again what is committed, until
    /// the other one refuses it, or leads and has committed too.
    pub(super) fn drive_leaving(&mut self) {
        let Some(until) = self.leaving else { return };
        let term = self.consensus.term();
        if self.now >= until || self.has_other_leader() && self.state.applied().term == term {
            return self.finish_leaving();
        }
        if !self.led(term) {
            return;
        }
        let last = self.state.applied();
        for to in self.voters() {
            self.send_after_change(vec![RaftMessage::commit_notice(self.config.member_id, to, term, last)]);
        }
    }

    /// With each tick, a learner that does not follow the only voter tells it what is committed. That voter may not know
    /// that it is the only one, and the removed leader stops as soon as the learner refuses it.
    pub(super) fn notify_last_voter(&mut self) {
        let own = self.config.member_id;
        if let [voter] = self.voters()[..]
            && voter != own
            && voter != self.leader
            && !self.removed
        {
            self.send_messages(vec![RaftMessage::commit_hint(own, voter, self.state.applied())]);
        }
    }

    pub(super) fn handle_peer_unreachable(&mut self, peer: MemberId) {
        self.connected.remove(&peer);
        if self.peers.contains_key(&peer) {
            self.consensus.report_unreachable(peer);
        }
    }

    pub(super) fn connected_to(&self, member: MemberId) -> bool {
        member == self.config.member_id || self.connected.contains_key(&member)
    }

    /// Proposes this member's attributes until they are applied, and the cluster's version once.
    pub(super) fn publish_attributes(&mut self) {
        if self.leader == 0 || self.publish.due > self.now {
            return;
        }
        let own = self.config.member_id;
        if !self.publish.done && !self.removed {
            self.publish.due = self.now + PUBLISH_RETRY;
            self.propose_internal(Op::Publish {
                member: own,
                name: self.config.name.clone(),
                client_urls: self.config.client_urls.clone(),
            });
        } else if self.is_leader() && self.state.cluster().version().is_none() {
            self.publish.due = self.now + PUBLISH_RETRY;
            self.propose_internal(Op::ClusterVersion(self.config.cluster_version.clone()));
        } else {
            self.publish.due = Time(u64::MAX);
        }
    }

    /// Starts a transfer for a client; answered when the target leads.
    pub(super) fn move_leader(&mut self, id: u64, target: MemberId, pending: Pending) {
        if !self.is_leader() {
            return self.reply(id, Err(Error::NotLeader));
        }
        if !self.voters().contains(&target) {
            return self.reply(id, Err(Error::BadLeaderTransferee));
        }
        let deadline = pending.deadline.min(self.now + self.config.election_timeout());
        self.requests.insert(id, Pending { deadline, ..pending });
        self.consensus.transfer_leader(target);
        self.finish_transfers();
    }

    pub(super) fn finish_transfers(&mut self) {
        let leader = self.leader;
        for id in self.requests.waiting(|wait| *wait == Wait::Transfer(leader)) {
            self.finish(id, Ok(ResponseBody::MoveLeader));
        }
    }

    /// Gives leadership to the voter that is furthest, if this member leads; to one whose disk is full only
    /// when there is no other.
    pub(super) fn resign(&mut self) {
        if !self.is_leader() {
            return;
        }
        let own = self.config.member_id;
        let best = self
            .voters()
            .into_iter()
            .filter(|id| *id != own && self.connected_to(*id))
            .max_by_key(|id| (!self.has_full_disk(*id), self.consensus.matched(*id)));
        if let Some(target) = best {
            self.consensus.transfer_leader(target);
        }
    }
}
