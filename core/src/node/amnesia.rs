//! Keeps a member that lost its data directory out of every quorum.
//!
//! Such a member has forgotten its votes and acknowledgements. Its vote could elect a lagging member that lacks
//! committed entries. It cannot tell that it has run before, but its peers can. A member is *blank* until it has an
//! entry from an elected leader, and a blank member marks its Raft messages. A peer that knows the member's published
//! attributes ignores those messages and tells the member to stop.
//!
//! A member that founds a cluster alone needs no vote, so it does not stay blank. Other evidence exposes it: every
//! change of the membership passes through the log of the only voter, so a peer that this voter does not know belongs
//! to another history. The only voter ignores such a *stranger*. If the voter's own history began with an empty data
//! directory, the stranger's history is the real one, and the voter stops. A restored or forced member continues.
//!
//! Invariant: a member publishes its attributes only when it can no longer be blank after a restart. A member that is
//! really new is therefore never refused, and its messages take no additional round trip.

use std::collections::BTreeSet;

use super::peer_message::PeerMessage;
use super::raft_types::RaftMessage;
use super::{Config, Node, NodeEvent, Output};
use crate::capability::Capability;
use crate::command::{Command, Op};
use crate::error::Fatal;
use crate::planted::{self, Bug};
use crate::time::Time;
use crate::types::{MemberId, Term};
use crate::wal::EntryKind;
use crate::work;

/// The term of a new cluster's initial state. The first election is for the next term.
pub(super) const BOOTSTRAP_TERM: Term = Term(1);
/// The maximum number of strangers that are reported in one run.
const STRANGERS_MAX: usize = 64;

/// The only voter's search for peers of another history.
#[derive(Debug)]
pub(super) struct Strangers {
    /// The time until which a blank founder listens for strangers instead of electing itself.
    pub(super) listen_until: Option<Time>,
    reported: BTreeSet<MemberId>,
}

impl Strangers {
    pub(super) fn new(config: &Config, last_term: Term, now: Time) -> Self {
        let wait = config.founder_wait.filter(|_| last_term <= BOOTSTRAP_TERM);
        Self { listen_until: wait.map(|wait| now + wait), reported: BTreeSet::new() }
    }
}

impl Node {
    fn is_blank(&self) -> bool {
        self.consensus.last_term() <= BOOTSTRAP_TERM && self.repair.is_none() && self.promised().is_none()
    }

    /// Returns whether this member has a leader and may publish its attributes. Applied entries are durable.
    pub(super) fn may_publish(&self) -> bool {
        !self.leader.is_none() && self.state.applied().term > BOOTSTRAP_TERM
    }

    /// Wraps a Raft message for sending, with the mark if this member is blank.
    pub(super) fn mark_if_blank(&self, message: RaftMessage) -> PeerMessage {
        if self.is_blank() && self.peer_supports(message.to, Capability::Blank) {
            PeerMessage::RaftFromBlank(message)
        } else {
            PeerMessage::Raft(message)
        }
    }

    pub(super) fn step_from_blank(&mut self, from: MemberId, message: RaftMessage) {
        if self.has_published(from) && !planted::on(Bug::WipedMemberVotes) {
            self.send(from, &PeerMessage::AlreadyBootstrapped);
        } else {
            self.step(from, message);
        }
    }

    /// Returns whether the state or the log has a member's attributes. An uncommitted entry is proof too.
    fn has_published(&self, id: MemberId) -> bool {
        let publishes = |index| {
            self.consensus.log().entry(index).is_some_and(|entry| {
                work::add(1);
                Command::decode(&entry.data)
                    .is_ok_and(|command| matches!(command.op, Op::Publish { member, .. } if member == id))
            })
        };
        self.state.cluster().member(id).is_some_and(|member| !member.client_urls.is_empty())
            || self.state.applied().index.next().through(self.consensus.last()).any(publishes)
    }

    /// Handles a peer's evidence that this member has run before. If this member is no longer blank, the peer has only
    /// seen a delayed message.
    pub(super) fn handle_already_bootstrapped(&mut self, from: MemberId) {
        if self.is_blank() {
            self.stop_as_bootstrapped(from, "knows that it has run before, but the log is empty");
        }
    }

    /// Returns whether this member is the only voter, and its log has lost no change of the membership.
    pub(super) fn knows_all_members(&self) -> bool {
        self.consensus.is_only_voter() && self.repair.is_none() && self.promised().is_none()
    }

    pub(super) fn is_stranger(&self, peer: MemberId) -> bool {
        self.knows_all_members() && self.state.cluster().member(peer).is_none()
    }

    /// Handles a refused connection or message of a peer that seemed to be a stranger.
    pub(super) fn handle_stranger(&mut self, peer: MemberId) {
        let may_add = |index| {
            work::add(1);
            self.consensus.log().entry(index).is_none_or(|entry| entry.kind == EntryKind::ConfChange)
        };
        if !self.is_stranger(peer)
            || self.is_removed(peer)
            || self.strangers.reported.contains(&peer)
            || self.state.applied().index.next().through(self.consensus.last()).any(may_add)
        {
            return;
        }
        // A removal may come from `--force-new-cluster`, which abandons members that this member never knew.
        if self.config.founder_wait.is_some() && self.state.cluster().removed().next().is_none() {
            self.stop_as_bootstrapped(
                peer,
                "belongs to its cluster, but the data directory has no record of that",
            );
        } else if self.strangers.reported.len() < STRANGERS_MAX {
            self.strangers.reported.insert(peer);
            self.event(NodeEvent::StrangerIgnored { peer });
        }
    }

    /// Starts a founder's first election once no stranger has connected in time.
    pub(super) fn end_founder_wait(&mut self) {
        if self.strangers.listen_until.take_if(|until| *until <= self.now).is_some() && self.repair.is_none()
        {
            self.first_election();
        }
    }

    fn stop_as_bootstrapped(&mut self, witness: MemberId, evidence: &str) {
        self.fail(Fatal::corrupt(format!(
            "member {:x} has already been bootstrapped: member {witness:x} {evidence}. Is the data directory mounted? If \
             the data is lost, remove this member and add it again with an empty data directory",
            self.config.member_id
        )));
        self.outputs.push_front(Output::Event(NodeEvent::AlreadyBootstrapped));
    }
}
