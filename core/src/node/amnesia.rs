//! Keeps a member that lost its data directory out of every quorum.
//!
//! Such a member has forgotten its votes and acknowledgements. Its vote could elect a lagging member that lacks
//! committed entries. It cannot tell that it has run before, but its peers can. A member is *blank* until it has an
//! entry from an elected leader, and a blank member marks its Raft messages. A peer that knows the member's published
//! attributes ignores those messages and tells the member to stop.
//!
//! Invariant: a member publishes its attributes only when it can no longer be blank after a restart. A member that is
//! really new is therefore never refused, and its messages take no additional round trip.

use super::Node;
use super::peer_message::PeerMessage;
use super::raft_types::RaftMessage;
use crate::capability::Capability;
use crate::command::{Command, Op};
use crate::error::Fatal;
use crate::planted::{self, Bug};
use crate::types::{MemberId, Term};
use crate::work;

/// The term of a new cluster's initial state. The first election is for the next term.
const BOOTSTRAP_TERM: Term = 1;

impl Node {
    fn is_blank(&self) -> bool {
        self.consensus.last_term() <= BOOTSTRAP_TERM && self.repair.is_none() && self.promised().is_none()
    }

    /// Returns whether this member has a leader and may publish its attributes. Applied entries are durable.
    pub(super) fn may_publish(&self) -> bool {
        self.leader != 0 && self.state.applied().term > BOOTSTRAP_TERM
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
            || (self.state.applied().index + 1..=self.consensus.last()).any(publishes)
    }

    /// Handles a peer's evidence that this member has run before. If this member is no longer blank, the peer has only
    /// seen a delayed message.
    pub(super) fn handle_already_bootstrapped(&mut self, from: MemberId) {
        if self.is_blank() {
            self.fail(Fatal(format!(
                "member {:x} has already been bootstrapped: member {from:x} knows that it has run before, but the log \
                 is empty. Is the data directory mounted? If the data is lost, remove this member and add it again \
                 with an empty data directory",
                self.config.member_id
            )));
        }
    }
}
