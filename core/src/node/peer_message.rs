//! The messages between members, encoded as a version byte followed by bincode.
//!
//! Cairn routes reads and proposals with its own messages. The `raft` crate's forwarding duplicates
//! proposals, and its read index can return stale data when a request is duplicated (etcd #20418). Here the
//! leader creates a new context for every attempt.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::condition::{Condition, ReportId};
use super::raft_types::RaftMessage;
use super::space::Shortage;
use crate::api::{Request, ResponseBody};
use crate::caller::Caller;
use crate::capability::Capability;
use crate::command::CommandId;
use crate::error::Error;
use crate::types::{Index, MemberId, Term};
use crate::wal::{EntryId, LogEntry};

const FORMAT: u8 = 1;

/// Identifies one read index attempt. It is never reused (etcd #20418).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ReadContext {
    pub(super) member: MemberId,
    pub(super) boot: u64,
    pub(super) attempt: u64,
}

impl ReadContext {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(24);
        out.extend_from_slice(&self.member.0.to_be_bytes());
        out.extend_from_slice(&self.boot.to_be_bytes());
        out.extend_from_slice(&self.attempt.to_be_bytes());
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
        Some(Self { member: MemberId(word(0)?), boot: word(8)?, attempt: word(16)? })
    }
}

/// The reason why a proposal was not appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// The leader cannot append right now. It may still append a duplicate of the message while it leads.
    NotNow,
    /// The member no longer leads that term, and has certainly not appended the command in it.
    NotLeader,
    /// The command is invalid, and this leader will not append any duplicate of it.
    Invalid(Error),
}

/// A message between members. New variants go at the end; release 0.1.0 drops unknown variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PeerMessage {
    /// A Raft message.
    Raft(RaftMessage),
    /// A follower asks the leader of `term` to propose a command. A leader of any other term refuses, so that
    /// a command is never appended under two leaders.
    Propose { term: Term, id: CommandId, kind: ProposalKind, data: Bytes },
    /// The leader of `term` did not append the proposal.
    ProposeRefused { term: Term, id: CommandId, refusal: Refusal },
    /// A follower requests a commit index that covers every write acknowledged so far.
    ReadIndex { context: ReadContext },
    /// The response to the `ReadIndex` with this context.
    ReadIndexReply { context: ReadContext, index: Index },
    /// A follower forwards a request that only the leader can serve: a lease renewal, a time-to-live query or
    /// a learner promotion.
    Forward { id: CommandId, request: Request },
    /// The response to a forwarded request.
    ForwardReply { id: CommandId, result: Result<ResponseBody, Error> },
    /// A member with a damaged log requests these entries.
    RepairRequest { entries: Vec<EntryId> },
    /// The sender's responses for the requested entries, with its durable term.
    RepairReply { term: Term, responses: Vec<RepairResponse> },
    /// The sender cannot supply a requested entry, but offers its state, which is applied up to this index.
    RepairOffer { applied: Index },
    /// No member could supply the entry at this index, so the sender requests the offered state.
    RepairState { index: Index },
    /// The header of the requested state. The rows are transferred separately.
    RepairSnapshot { index: Index, term: Term },
    /// [`PeerMessage::Forward`] on behalf of an authenticated user.
    ForwardAs { id: CommandId, caller: Caller, request: Request },
    /// A follower reports the condition of its storage.
    Condition(Condition),
    /// The leader lets the sender of this report defragment.
    DefragTurn(ReportId),
    /// A Raft message from a member that has no entry of any leader.
    RaftFromBlank(RaftMessage),
    /// The response to [`PeerMessage::RaftFromBlank`] if the sender knows that the member has run before.
    AlreadyBootstrapped,
    /// Tests a path to the receiver, and reports on the paths from it.
    Probe(Probe),
    /// Asks the receiver to pass an encoded message on to `to`.
    Relay { to: MemberId, message: Bytes },
    /// An encoded message that the sender passes on for `from`.
    Relayed { from: MemberId, message: Bytes },
    /// The sender has lost all connections with `peer`, whose process has most likely exited.
    RelayLost { peer: MemberId },
    /// A follower is short of disk space, or has space again.
    Shortage(Shortage),
    /// The leader of `term` reports the time left of each grace period of leases, with the term that started it.
    Graces { term: Term, left: Vec<(Term, Duration)> },
}

/// The paths on which the sender hears the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Probe {
    pub(super) boot: u64,
    /// Increases within a boot. The copies of a probe on different paths have the same number.
    pub(super) number: u64,
    /// The sender is trying all paths, and needs a probe in response.
    pub(super) searching: bool,
    pub(super) hears_directly: bool,
    /// The relays, with the most recently used first.
    pub(super) hears_through: Vec<MemberId>,
    /// Set in a relayed probe.
    pub(super) introduction: Option<Introduction>,
}

/// The announcements that the sender would make on a direct connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Introduction {
    pub(super) features: String,
    pub(super) capabilities: String,
    pub(super) created_at: u64,
    pub(super) undone_at: u64,
}

/// Returns the capability that the receiver of an encoded message must have announced.
pub fn required_capability(message: &[u8]) -> Option<Capability> {
    match PeerMessage::decode(message)? {
        PeerMessage::Probe(_)
        | PeerMessage::Relay { .. }
        | PeerMessage::Relayed { .. }
        | PeerMessage::RelayLost { .. } => Some(Capability::Relay),
        PeerMessage::Condition(_) | PeerMessage::DefragTurn(_) => Some(Capability::Condition),
        PeerMessage::Shortage(_) => Some(Capability::Space),
        PeerMessage::RaftFromBlank(_) | PeerMessage::AlreadyBootstrapped => Some(Capability::Blank),
        PeerMessage::Graces { .. } => Some(Capability::Grace),
        _ => None,
    }
}

/// Returns whether an encoded message may be sent ahead of earlier messages. Any order is safe, but a follower rejects
/// an append that has overtaken another, and the leader must then send both again.
pub fn may_overtake(message: &[u8]) -> bool {
    match PeerMessage::decode(message) {
        Some(PeerMessage::Raft(message)) => !message.is_append(),
        Some(PeerMessage::Relay { message, .. } | PeerMessage::Relayed { message, .. }) => {
            may_overtake(&message)
        }
        _ => true,
    }
}

/// A member's response for one requested entry. There is no response for an entry that the member has
/// compacted or that is damaged in its log too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RepairResponse {
    /// The entry.
    Have(LogEntry),
    /// The member has no entry at this index, or an entry of a different term.
    Absent(Index),
}

/// The kind of log entry that a proposal becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProposalKind {
    Normal,
    Member,
}

impl PeerMessage {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        bincode::serde::encode_into_std_write(self, &mut out, bincode::config::standard())
            .expect("a message always encodes into memory");
        out.into()
    }

    /// Decodes a message. Returns `None` unless the bytes are exactly one message of this format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&format, body) = bytes.split_first()?;
        if format != FORMAT {
            return None;
        }
        let (message, used) = crate::decode::from_slice(body).ok()?;
        (used == body.len()).then_some(message)
    }
}
