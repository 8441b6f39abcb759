//! Membership on the node: proposing changes, tracking peers, publishing this member's attributes and
//! transferring leadership.

use std::collections::btree_map::Entry;
use std::time::Duration;

use super::health::Health;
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
use crate::types::{Index, MemberId};

/// The interval at which unpublished attributes are proposed again.
const PUBLISH_RETRY: Duration = Duration::from_millis(500);
/// The maximum time that a removed member waits for the last remaining voter to learn of the removal.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The progress of publishing this member's name and client URLs.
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
            // Only the leader knows a learner's progress.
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
            // Transfer the leadership first, so that the next leader removes this member.
            self.resign();
        }
        let kind = match &command.op {
            Op::Member(MemberChange::Update(..)) => ProposalKind::Normal,
            _ => ProposalKind::Member,
        };
        self.propose(&command, kind);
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
                // The URLs keep their given order, as in etcd. Adding a member sorts them.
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

    /// Revalidates an encoded change, or the end of a transition, just before it is appended. Other changes may have
    /// been applied since the request.
    pub(super) fn recheck_change(&self, command: &[u8]) -> Result<(), Error> {
        match Command::decode(command).map(|command| command.op) {
            Ok(Op::Member(change)) => {
                self.state.cluster().validate(
                    &change,
                    self.config.strict_reconfig,
                    self.config.learners_max,
                )?;
                self.check_evidence(&change)
            }
            Ok(Op::EnableFeature(feature)) if !planted::on(Bug::FinishUnchecked) => {
                self.check_feature(feature)
            }
            _ => Ok(()),
        }
    }

    /// Runs the checks that depend on the peers' health and progress.
    fn check_health(&self, change: &MemberChange) -> Result<(), Error> {
        if let MemberChange::Promote(id) = change {
            let learner = self.consensus.matched(*id);
            if learner == Index::ZERO || learner.0 * 10 < self.consensus.last().0 * 9 {
                return Err(Error::LearnerNotReady);
            }
        }
        if self.config.strict_reconfig && self.endangers_quorum(change) {
            return Err(Error::Unhealthy);
        }
        // A leader that removes itself must know the answer before it resigns.
        if self.is_leader() && !self.awaits_evidence() { self.check_evidence(change) } else { Ok(()) }
    }

    /// Applies the health rules of etcd 3.7. A member, even a learner, may be added only if the healthy voters
    /// would be a quorum with one more voter; a single voter may always add one. A connected voter may not be
    /// removed if fewer than a quorum of healthy voters would remain. A disconnected voter may always be
    /// removed. A peer behind a relay counts as disconnected, because the change might remove the relay. So does
    /// a peer under repair. The leader also requires [evidence](super::health), unless it runs an older release.
    ///
    /// Only the member that receives the request applies these rules, so they may differ between releases.
    fn endangers_quorum(&self, change: &MemberChange) -> bool {
        let own = self.config.member_id;
        let is_direct =
            |id: MemberId| self.links.relay_to(id).is_none() && !self.evidence.is_under_repair(id);
        let healthy = |id: &&MemberId| {
            **id == own
                || is_direct(**id)
                    && self
                        .connected
                        .get(*id)
                        .is_some_and(|since| self.now.since(*since) >= self.config.health_interval)
        };
        let voters = self.voters();
        let present = voters.iter().filter(healthy).count();
        match change {
            MemberChange::Add(_) => voters.len() > 1 && present <= voters.len().div_ceil(2),
            MemberChange::Remove(id) => {
                let is_connected_voter = voters.contains(id) && self.connected_to(*id) && is_direct(*id);
                is_connected_voter && present.saturating_sub(1) < 1 + (voters.len() - 1) / 2
            }
            MemberChange::Promote(_) | MemberChange::Update(..) => false,
        }
    }

    /// Propagates an applied membership change to Raft, the peer transport and the event log.
    pub(super) fn handle_membership_change(&mut self, change: MemberChange) -> Result<(), Fatal> {
        if let Some(voters) = self.consensus.apply_change(&change)? {
            self.state.set_voters(voters);
            let still_leader = planted::on(Bug::RemovedLeaderLeads);
            if self.is_leader() && !self.voters().contains(&self.config.member_id) && !still_leader {
                // The `raft` crate would keep leading, and then fail to find its own progress when it
                // computes the commit index.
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

    /// Sends the driver the changes to the set of peers and their URLs.
    pub(super) fn update_peers(&mut self) {
        let own = self.config.member_id;
        let members = self.state.members();
        let gone: Vec<MemberId> =
            self.peers.keys().filter(|id| !members.iter().any(|m| m.id == **id)).copied().collect();
        for id in gone {
            self.peers.remove(&id);
            self.connected.remove(&id);
            self.announced.remove(&id);
            self.capabilities.remove(&id);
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

    /// Records that a peer is reachable, as shown by the transport or by an incoming message. The peer may
    /// not be a known member yet, because a joining member connects before it has received the membership.
    pub(super) fn handle_peer_connected(&mut self, peer: MemberId) {
        if let Entry::Vacant(entry) = self.connected.entry(peer) {
            entry.insert(self.now);
            self.retry_repair_now();
        }
    }

    /// Handles a peer's report that this member was removed. Replication to this member has stopped, so the
    /// clients that requested the removal would time out. They get a success instead, as from an etcd leader
    /// that removes itself.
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

    /// Stops this member after it has applied its own removal. If only one voter remains, that voter needs
    /// this member's vote until it learns that the removal is committed. This member therefore keeps running
    /// until then, unless that voter has sent it the commit.
    pub(super) fn leave(&mut self) {
        if self.removed {
            return;
        }
        self.removed = true;
        if !self.leader_knows_applied()
            && self.voters().len() == 1
            && !planted::on(Bug::RemovedLeaderStopsAtOnce)
        {
            self.leaving = Some(self.now + LEAVE_TIMEOUT);
        } else {
            self.event(NodeEvent::RemovedSelf);
        }
    }

    /// Returns whether another member leads and has committed everything that this member has applied. A leader may
    /// not know yet that the entries of earlier terms are committed.
    fn leader_knows_applied(&self) -> bool {
        ![MemberId::NONE, self.config.member_id].contains(&self.consensus.leader())
            && self.state.applied().term == self.consensus.term()
    }

    fn finish_leaving(&mut self) {
        if self.leaving.take().is_some() {
            self.event(NodeEvent::RemovedSelf);
        }
    }

    /// Runs once per tick on a leader that removed itself from a two-voter cluster. It repeats the commit
    /// index until the other voter rejects this member as removed, or has become leader and committed an
    /// entry.
    pub(super) fn drive_leaving(&mut self) {
        let Some(until) = self.leaving else { return };
        let term = self.consensus.term();
        if self.now >= until || self.leader_knows_applied() {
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

    /// Runs once per tick. If one voter remains and sends no heartbeats, a learner or a leaving member sends that
    /// voter the commit index. The voter may not have learned of the old leader's removal, even if it has led since.
    /// The old leader stops as soon as a learner rejects its messages, and its term may be behind the voter's.
    pub(super) fn notify_last_voter(&mut self) {
        let own = self.config.member_id;
        if let [voter] = self.voters()[..]
            && voter != own
            && (voter != self.leader || self.consensus.leader_timed_out())
            && (!self.removed || self.leaving.is_some())
            && !self.may_be_etcd(voter)
            && !planted::on(Bug::LastVoterNotTold)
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

    /// Proposes this member's attributes until they are applied. The leader first proposes the cluster version
    /// if there is none, so a member that is ready for clients always has a cluster version.
    pub(super) fn publish_attributes(&mut self) {
        if !self.may_publish() || self.publish.due > self.now {
            return;
        }
        let own = self.config.member_id;
        if self.state.cluster().version().is_none() && !self.state.is_in_transition() {
            self.publish.due = self.now + PUBLISH_RETRY;
            if self.is_leader() {
                self.propose_internal(Op::ClusterVersion(self.config.cluster_version.clone()));
            }
        } else if self.is_shadow() {
            // Without URLs, no client discovers a shadow.
            self.publish.due = self.now + PUBLISH_RETRY;
            let name = self.config.name.clone();
            if self.state.cluster().member(own).is_some_and(|member| member.name.is_empty()) {
                self.propose_internal(Op::Publish { member: own, name, client_urls: Vec::new() });
            }
        } else if !self.publish.done && !self.removed {
            self.publish.due = self.now + PUBLISH_RETRY;
            self.propose_internal(Op::Publish {
                member: own,
                name: self.config.name.clone(),
                client_urls: self.config.client_urls.clone(),
            });
        } else {
            self.publish.due = Time(u64::MAX);
        }
    }

    /// Starts a leadership transfer for a client, which gets its response when the target leads.
    pub(super) fn move_leader(&mut self, id: u64, target: MemberId, pending: Pending) {
        if !self.is_leader() {
            return self.reply(id, Err(Error::NotLeader));
        }
        if !self.voters().contains(&target) {
            return self.reply(id, Err(Error::BadLeaderTransferee));
        }
        // A leader accepts no writes during a transfer, so it starts none that would fail or be undone.
        if target != self.config.member_id
            && !self.awaits_evidence()
            && self.health_of(target) != Health::Healthy
        {
            return self.reply(id, Err(Error::Unhealthy));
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

    /// If this member leads, transfers the leadership to the best successor.
    pub(super) fn resign(&mut self) {
        if self.is_leader()
            && let Some(target) = self.best_successor()
        {
            self.consensus.transfer_leader(target);
        }
    }

    /// Returns the most up-to-date voter that responds. An unhealthy voter is chosen only if there is no other.
    pub(super) fn best_successor(&self) -> Option<MemberId> {
        let own = self.config.member_id;
        self.voters()
            .into_iter()
            .filter(|id| *id != own && self.connected_to(*id))
            .filter(|id| self.health_of(*id) != Health::Silent || self.awaits_evidence())
            .max_by_key(|id| (!self.has_full_disk(*id), self.health_of(*id), self.consensus.matched(*id)))
    }
}
