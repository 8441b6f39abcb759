//! What members say to each other, and its encoding: bincode behind a version byte.
//!
//! Reads and proposals are routed by messages of ours, because the `raft` crate's forwarding duplicates
//! proposals and its read index can return stale reads when a request is duplicated (etcd #20418): a leader
//! makes a new context for every attempt.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::raft_types::RaftMessage;
use crate::api::{Request, ResponseBody};
use crate::caller::Caller;
use crate::command::CommandId;
use crate::error::Error;
use crate::types::{Index, MemberId, Term};
use crate::wal::{EntryId, LogEntry};

const FORMAT: u8 = 1;

/// Names one attempt at a read index; never reused (etcd #20418).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ReadContext {
    pub(super) member: MemberId,
    pub(super) boot: u64,
    pub(super) attempt: u64,
}

impl ReadContext {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(24);
        out.extend_from_slice(&self.member.to_be_bytes());
        out.extend_from_slice(&self.boot.to_be_bytes());
        out.extend_from_slice(&self.attempt.to_be_bytes());
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
        Some(Self { member: word(0)?, boot: word(8)?, attempt: word(16)? })
    }
}

/// Why a proposal was not appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// The leader cannot now. A copy of the message may still be appended while it leads.
    NotNow,
    /// It does not lead that term any more: the command has certainly not happened in it.
    NotLeader,
    /// The command is not allowed, and this leader appends no copy of it.
    Invalid(Error),
}

/// One message between members. New kinds go to the end; commit `2c6059b` drops those that it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PeerMessage {
    /// Raft's own.
    Raft(RaftMessage),
    /// A follower asks the leader of `term` to propose a command. A leader of another term refuses,
    /// so that one command is never appended under two leaders.
    Propose { term: Term, id: CommandId, kind: ProposalKind, data: Bytes },
    /// The leader of `term` did not append it.
    ProposeRefused { term: Term, id: CommandId, refusal: Refusal },
    /// A follower asks for a commit index that is certain to cover every write acknowledged so far.
    ReadIndex { context: ReadContext },
    /// The answer to the attempt with that context.
    ReadIndexReply { context: ReadContext, index: Index },
    /// A follower passes on a request that only the leader can answer (lease renewal and time to
    /// live, promotion).
    Forward { id: CommandId, request: Request },
    /// Its answer.
    ForwardReply { id: CommandId, result: Result<ResponseBody, Error> },
    /// A member whose log rotted asks for these entries.
    RepairRequest { entries: Vec<EntryId> },
    /// What the sender, whose durable term this is, has of them.
    RepairReply { term: Term, responses: Vec<RepairResponse> },
    /// The sender cannot give an entry that it was asked for, and has applied what is up to this index.
    RepairOffer { applied: Index },
    /// Nobody could give the entry at this index: a member that has offered its state is asked for it.
    RepairState { index: Index },
    /// Announces the state that was asked for; the rows travel apart from it.
    RepairSnapshot { index: Index, term: Term },
    /// [`PeerMessage::Forward`] on behalf of a user.
    ForwardAs { id: CommandId, caller: Caller, request: Request },
}

/// What a member has in the place of an entry that another one asks for. It says nothing of an entry
/// that it has compacted, or whose bytes it has lost as well.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RepairResponse {
    /// The entry.
    Have(LogEntry),
    /// None at this index, or one of another term.
    Absent(Index),
}

/// Which kind of log entry a proposal becomes.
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

    /// `None` when the bytes are not a whole message of this format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&format, body) = bytes.split_first()?;
        if format != FORMAT {
            return None;
        }
        let (message, used) = crate::decode::from_slice(body).ok()?;
        (used == body.len()).then_some(message)
    }
}
