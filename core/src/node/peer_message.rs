//! The messages between members, encoded as a version byte followed by bincode. In format 2, the sender's [`Stamp`] precedes
//! the message.
//!
//! Cairn routes reads and proposals with its own messages. The `raft` crate's forwarding duplicates
//! proposals, and its read index can return stale data when a request is duplicated (etcd #20418). Here the
//! leader creates a new context for every attempt.

use std::time::Duration;

use bincode::enc::write::SizeWriter;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::raft_types::RaftMessage;

use crate::api::{Request, ResponseBody};
use crate::caller::Caller;
use crate::command::CommandId;
use crate::error::Error;
use crate::identity::{Absence, DirectoryId, Identity, Tip};
use crate::types::{Index, MemberId, Term};
use crate::wal::{EntryId, LogEntry, LogStart};

const FORMAT: u8 = 1;
/// The format with a stamp. Only the translation of a message from etcd has none.
const FORMAT_STAMPED: u8 = 2;

/// Whose data the sender of a message has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) identity: Identity,
    pub(crate) tip: Tip,
    /// Raft's current term.
    pub(crate) term: Term,
}

/// Identifies one read index attempt. It is never reused (etcd #20418).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ReadContext {
    pub(crate) member: MemberId,
    pub(crate) boot: u64,
    pub(crate) attempt: u64,
}

impl ReadContext {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(24);
        out.extend_from_slice(&self.member.0.to_be_bytes());
        out.extend_from_slice(&self.boot.to_be_bytes());
        out.extend_from_slice(&self.attempt.to_be_bytes());
        out
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
        Some(Self { member: MemberId(word(0)?), boot: word(8)?, attempt: word(16)? })
    }
}

/// The reason why a proposal was not appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// The leader cannot append right now. It may still append a duplicate of the message while it leads.
    NotNow,
    /// The member no longer leads that term, and has certainly not appended the command in it.
    NotLeader,
    /// The command is invalid, and this leader will not append any duplicate of it.
    Invalid(Error),
}

/// A message between members. New variants go at the end; a member drops unknown variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PeerMessage {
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
    Condition(Report),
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
    /// A member in `term` reports the time left of each grace period of leases, with the term that started it.
    Graces { term: Term, left: Vec<(Term, Duration)> },
    /// The sender has stopped serving. It repeats this message at each tick.
    Stopped,
    /// A voter reports its progress to every member.
    Vitals(Vitals),
    /// The sender takes the receiver for a member of another history, and repeats this message at each tick. Without a proof
    /// of its own, the sender has only the receiver's word.
    OtherHistory { is_proven: bool },
    /// The receiver has first run with another directory than this one.
    WrongDirectory { directory: DirectoryId },
    /// The sender has applied an entry of this term, and its history has no name.
    Unnamed { term: Term },
    /// The sender has lost data, and takes no part in Raft. It asks the leader of `term` to commit its return.
    Return { absence: Absence, term: Term },
    /// The response to [`PeerMessage::Return`].
    ReturnReply { absence: Absence, answer: ReturnAnswer },
}

/// What a member tells an absent peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReturnAnswer {
    pub(crate) term: Term,
    /// The member has neither an entry of a leader nor restored data.
    pub(crate) is_empty: bool,
    /// The peer URLs of all members. A member that was replaced keeps its URLs, but not its ID.
    pub(crate) peer_urls: Vec<String>,
    /// Once the member has applied the peer's return: its applied position, and the peer's new identity.
    pub(crate) committed: Option<(LogStart, Identity)>,
}

/// What a voter can do for the clients of other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vitals {
    pub(crate) applied: Index,
    /// No mode of the voter rules out writes.
    pub(crate) serves: bool,
    /// The voter serves, keeps up, and has space.
    pub(crate) is_fit: bool,
    pub(crate) reaches_quorum: bool,
}

/// The paths on which the sender hears the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) boot: u64,
    /// Increases within a boot. The copies of a probe on different paths have the same number.
    pub(crate) number: u64,
    /// The sender is trying all paths, and needs a probe in response.
    pub(crate) searching: bool,
    pub(crate) hears_directly: bool,
    /// The relays, with the most recently used first.
    pub(crate) hears_through: Vec<MemberId>,
    /// Set in a relayed probe.
    pub(crate) introduction: Option<Introduction>,
}

/// The announcements that the sender would make on a direct connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(crate) features: String,
    pub(crate) protocol: String,
    pub(crate) created_at: u64,
    pub(crate) undone_at: u64,
}

/// Returns whether an encoded message is one of the periodic probes and reports.
pub fn is_report(message: &[u8]) -> bool {
    matches!(
        PeerMessage::decode(message),
        Some(
            PeerMessage::Probe(_)
                | PeerMessage::Condition(_)
                | PeerMessage::Shortage(_)
                | PeerMessage::Graces { .. }
                | PeerMessage::Vitals(_)
        )
    )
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
pub(crate) enum RepairResponse {
    /// The entry.
    Have(LogEntry),
    /// The member has no entry at this index, or an entry of a different term.
    Absent(Index),
}

/// The kind of log entry that a proposal becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposalKind {
    Normal,
    Member,
}

impl PeerMessage {
    /// Returns whether the recipient may count the sender in a quorum because of this message.
    pub(crate) fn counts_sender(&self) -> bool {
        match self {
            Self::Raft(message) => {
                !message.is_append() && !message.is_snapshot() && message.heartbeat_commit().is_none()
            }
            Self::RaftFromBlank(_) | Self::ReadIndex { .. } | Self::RepairReply { .. } => true,
            _ => false,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        encode(FORMAT, self)
    }

    pub(crate) fn encode_stamped(&self, stamp: &Stamp) -> Bytes {
        encode(FORMAT_STAMPED, &(stamp, self))
    }

    /// Decodes a message. Returns `None` unless the bytes are exactly one message of a known format.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::decode_stamped(bytes).map(|(_, message)| message)
    }

    /// Like [`PeerMessage::decode`], and also returns the stamp if the message has one.
    pub(crate) fn decode_stamped(bytes: &[u8]) -> Option<(Option<Stamp>, Self)> {
        let (stamp, body) = match bytes.split_first()? {
            (&FORMAT, body) => (None, body),
            (&FORMAT_STAMPED, rest) => {
                let (stamp, used) = crate::decode::from_slice(rest).ok()?;
                (Some(stamp), &rest[used..])
            }
            _ => return None,
        };
        let (message, used) = crate::decode::from_slice(body).ok()?;
        (used == body.len()).then_some((stamp, message))
    }
}

fn encode(format: u8, body: &impl Serialize) -> Bytes {
    // Measuring the message costs less than growing its buffer several times.
    let config = bincode::config::standard();
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(body, &mut size, config).expect("a message always has a size");
    let mut out = Vec::with_capacity(1 + size.bytes_written);
    out.push(format);
    bincode::serde::encode_into_std_write(body, &mut out, config)
        .expect("a message always encodes into memory");
    out.into()
}

/// Identifies a report. Numbers increase within a boot, but boots have no order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportId {
    pub(crate) term: Term,
    pub(crate) boot: u64,
    pub(crate) number: u64,
}

/// A member's report on its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) id: ReportId,
    pub(crate) applied: Index,
    /// The member's log or apply queue has not advanced for an election timeout.
    pub(crate) is_lagging: bool,
    /// The member is clearly below its quota, and its disk is not full.
    pub(crate) has_room: bool,
    pub(crate) defrag: DefragState,
}

/// A member's part in defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DefragState {
    Idle,
    Wanted,
    /// An automatic or a requested defragmentation is running or about to start.
    Running,
}

/// How short of disk space a member is. Each stage also refuses what the earlier stages refuse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Shortage {
    /// The member has space.
    #[default]
    None,
    /// Only reserved space is left. Commands that store data are refused.
    Reserve,
    /// Flushes fail, so the log cannot be released. Deletions and compactions are refused, because they would not
    /// reach the database.
    Database,
    /// The log is nearly used up. Only the commands that a start and the alarm need are appended.
    Log,
}
