//! Conversions between the `raft` crate's types and Cairn's: log entries, messages, configurations and
//! configuration changes.
//!
//! Members exchange [`RaftMessage`], a mirror of the crate's message, so that bytes from a peer never reach a
//! protobuf parser. A membership change is stored only as its command, from which the crate's form is
//! derived.
//!
//! The crate is built with `protobuf-codec`, because its `prost-codec` needs an installed `protoc`. That codec's
//! protobuf 2.28 has a known recursion bug.

use bytes::Bytes;
use protobuf::Message as _;
use raft::StateRole;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType,
    SnapshotMetadata,
};
use serde::{Deserialize, Serialize};

use super::Role;
use crate::command::{Command, MemberChange, Op};
use crate::state::Voters;
use crate::types::{Index, MemberId, Term};
use crate::wal::{EntryKind, LogEntry, LogStart};

/// Converts an entry to the crate's form.
pub(crate) fn to_raft(entry: &LogEntry) -> Entry {
    let mut out = Entry::default();
    out.term = entry.term.0;
    out.index = entry.index.0;
    match entry.kind {
        EntryKind::Normal => out.data = entry.data.clone(),
        EntryKind::ConfChange => {
            out.set_entry_type(EntryType::EntryConfChangeV2);
            out.context = entry.data.clone();
            let change = conf_change_of(&entry.data).unwrap_or_default();
            out.data = change.write_to_bytes().expect("a message always encodes into memory").into();
        }
    }
    out
}

/// Converts an entry from the crate's form.
pub(crate) fn from_raft(entry: Entry) -> LogEntry {
    let (kind, data) = match entry.get_entry_type() {
        EntryType::EntryNormal => (EntryKind::Normal, entry.data),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => (EntryKind::ConfChange, entry.context),
    };
    LogEntry { term: Term(entry.term), index: Index(entry.index), kind, data }
}

/// Converts a membership change to the crate's form. Returns `None` if it does not affect Raft.
pub(crate) fn conf_change(change: &MemberChange) -> Option<ConfChangeV2> {
    let (kind, node_id) = match change {
        MemberChange::Add(member) if member.is_learner => (ConfChangeType::AddLearnerNode, member.id),
        MemberChange::Add(member) => (ConfChangeType::AddNode, member.id),
        MemberChange::Remove(id) => (ConfChangeType::RemoveNode, *id),
        MemberChange::Promote(id) => (ConfChangeType::AddNode, *id),
        // Raft's configuration does not include addresses.
        MemberChange::Update(..) => return None,
    };
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = node_id.0;
    let mut out = ConfChangeV2::default();
    out.set_changes(vec![single].into());
    Some(out)
}

fn conf_change_of(command: &[u8]) -> Option<ConfChangeV2> {
    let Op::Member(change) = Command::decode(command).ok()?.op else { return None };
    conf_change(&change)
}

/// Returns whether an encoded command changes Raft's configuration.
pub(crate) fn is_conf_change(command: &[u8]) -> bool {
    conf_change_of(command).is_some()
}

/// Converts a role from the crate's form, which does not distinguish learners from followers.
pub(crate) fn role(role: StateRole) -> Role {
    match role {
        StateRole::Follower => Role::Follower,
        StateRole::PreCandidate => Role::PreCandidate,
        StateRole::Candidate => Role::Candidate,
        StateRole::Leader => Role::Leader,
    }
}

pub(crate) fn from_conf_state(state: &ConfState) -> Voters {
    let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
    Voters { voters: ids(&state.voters), learners: ids(&state.learners) }
}

pub(crate) fn to_conf_state(voters: &Voters) -> ConfState {
    let mut out = ConfState::default();
    out.voters = voters.voters.iter().map(|id| id.0).collect();
    out.learners = voters.learners.iter().map(|id| id.0).collect();
    out
}

/// The snapshot that a message announces. The rows are transferred separately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SnapshotPosition {
    pub index: Index,
    pub term: Term,
    pub voters: Voters,
}

/// A mirror of the crate's message. Its fields are part of the peer protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RaftMessage {
    /// The number of the message type, which is the same in etcd.
    pub kind: i32,
    pub from: MemberId,
    pub to: MemberId,
    pub term: Term,
    pub log_term: Term,
    pub index: Index,
    pub entries: Vec<LogEntry>,
    pub commit: Index,
    pub commit_term: Term,
    pub snapshot: Option<SnapshotPosition>,
    pub request_snapshot: Index,
    pub reject: bool,
    pub reject_hint: Index,
    pub context: Bytes,
    pub priority: i64,
}

impl RaftMessage {
    pub(crate) fn from_raft(mut message: Message) -> Self {
        let snapshot = (message.get_msg_type() == MessageType::MsgSnapshot).then(|| {
            let metadata = message.get_snapshot().get_metadata();
            SnapshotPosition {
                index: Index(metadata.index),
                term: Term(metadata.term),
                voters: from_conf_state(metadata.get_conf_state()),
            }
        });
        Self {
            kind: message.get_msg_type() as i32,
            from: MemberId(message.from),
            to: MemberId(message.to),
            term: Term(message.term),
            log_term: Term(message.log_term),
            index: Index(message.index),
            entries: message.take_entries().into_iter().map(from_raft).collect(),
            commit: Index(message.commit),
            commit_term: Term(message.commit_term),
            snapshot,
            request_snapshot: Index(message.request_snapshot),
            reject: message.reject,
            reject_hint: Index(message.reject_hint),
            context: message.context,
            priority: message.priority,
        }
    }

    /// Converts to the crate's message. Returns `None` for kinds that no peer may send: Cairn does not use
    /// the crate's forwarding of proposals and reads, and local kinds are never transmitted.
    pub(crate) fn into_raft(self) -> Option<Message> {
        let kind = self.known_kind()?;
        let mut out = Message::default();
        out.set_msg_type(kind);
        out.from = self.from.0;
        out.to = self.to.0;
        out.term = self.term.0;
        out.log_term = self.log_term.0;
        out.index = self.index.0;
        out.set_entries(self.entries.iter().map(to_raft).collect::<Vec<_>>().into());
        out.commit = self.commit.0;
        out.commit_term = self.commit_term.0;
        if let Some(position) = self.snapshot {
            let mut metadata = SnapshotMetadata::default();
            metadata.index = position.index.0;
            metadata.term = position.term.0;
            *metadata.mut_conf_state() = to_conf_state(&position.voters);
            out.mut_snapshot().set_metadata(metadata);
        }
        out.request_snapshot = self.request_snapshot.0;
        out.reject = self.reject;
        out.reject_hint = self.reject_hint.0;
        out.context = self.context;
        out.priority = self.priority;
        Some(out)
    }

    /// Builds a vote rejection.
    pub(crate) fn vote_refusal(from: MemberId, to: MemberId, term: Term) -> Self {
        let kind = MessageType::MsgRequestVoteResponse as i32;
        Self { kind, from, to, term, reject: true, ..Self::default() }
    }

    /// Builds a message that reports `last` as committed, without claiming leadership. It is encoded as a
    /// vote rejection, which has commit fields and is harmless to older releases, because the term of `last`
    /// already had a leader.
    pub(crate) fn commit_hint(from: MemberId, to: MemberId, last: LogStart) -> Self {
        Self { commit: last.index, commit_term: last.term, ..Self::vote_refusal(from, to, last.term) }
    }

    /// Returns the committed entry if this is a [`RaftMessage::commit_hint`].
    pub(crate) fn hinted_commit(&self) -> Option<LogStart> {
        let refuses = self.reject && self.kind == MessageType::MsgRequestVoteResponse as i32;
        (refuses && self.commit_term == self.term).then_some(LogStart { index: self.commit, term: self.term })
    }

    /// Builds an append without entries that reports `last` as committed.
    pub(crate) fn commit_notice(from: MemberId, to: MemberId, term: Term, last: LogStart) -> Self {
        let LogStart { index, term: log_term } = last;
        Self {
            kind: MessageType::MsgAppend as i32,
            from,
            to,
            term,
            log_term,
            index,
            commit: index,
            ..Self::default()
        }
    }

    pub(crate) fn known_kind(&self) -> Option<MessageType> {
        KINDS.into_iter().find(|kind| *kind as i32 == self.kind)
    }

    /// Returns whether this message announces a snapshot.
    pub(crate) fn is_snapshot(&self) -> bool {
        self.kind == MessageType::MsgSnapshot as i32
    }

    pub(crate) fn is_append(&self) -> bool {
        self.kind == MessageType::MsgAppend as i32
    }

    /// Returns the commit index if this is a heartbeat.
    pub(crate) fn heartbeat_commit(&self) -> Option<Index> {
        (self.kind == MessageType::MsgHeartbeat as i32).then_some(self.commit)
    }

    pub(crate) fn is_heartbeat_response(&self) -> bool {
        self.kind == MessageType::MsgHeartbeatResponse as i32
    }

    pub(crate) fn is_append_response(&self) -> bool {
        self.known_kind() == Some(MessageType::MsgAppendResponse)
    }

    pub(crate) fn is_vote_request(&self) -> bool {
        self.kind == MessageType::MsgRequestVote as i32
    }

    /// Returns the end of the sender's log if this is a request for a vote or a pre-vote.
    pub(crate) fn candidate_position(&self) -> Option<LogStart> {
        (self.is_vote_request() || self.kind == MessageType::MsgRequestPreVote as i32)
            .then_some(LogStart { index: self.index, term: self.log_term })
    }

    pub(crate) fn is_vote_response(&self) -> bool {
        self.kind == MessageType::MsgRequestVoteResponse as i32
    }

    /// Returns whether the leader asks the receiver to campaign immediately.
    pub(crate) fn is_transfer(&self) -> bool {
        self.kind == MessageType::MsgTimeoutNow as i32
    }

    /// Returns whether this message may make the receiver a candidate or the leader.
    pub(crate) fn may_elect(&self) -> bool {
        self.is_transfer()
            || self.is_vote_response()
            || self.kind == MessageType::MsgRequestPreVoteResponse as i32
    }

    /// Returns the index and term at which the log ends after this append.
    pub(crate) fn end(&self) -> (Index, Term) {
        self.entries.last().map_or((self.index, self.log_term), |entry| (entry.index, entry.term))
    }

    /// Returns the index and term of the entry that precedes this append.
    pub(crate) fn start(&self) -> (Index, Term) {
        (self.index, self.log_term)
    }

    /// Returns the total size of the entries' data.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.data.len()).sum()
    }

    /// Merges the append that continues this one.
    pub(crate) fn join(&mut self, next: Self) {
        self.entries.extend(next.entries);
        self.commit = self.commit.max(next.commit);
    }
}

const KINDS: [MessageType; 11] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];
