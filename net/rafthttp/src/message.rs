//! etcd's Raft messages, and their translation to and from the node's.
//!
//! The two Raft libraries agree on the message types and on fields 1 to 12. Later fields differ, and are never copied.

use bytes::Bytes;
use cairn_core::etcd_release::EtcdRelease;
use cairn_core::node::{EtcdMessage, RaftMessage, SnapshotPosition};
use cairn_core::state::Voters;
use cairn_core::types::{Index, MemberId, Term};

use crate::Events;
use crate::entry::{Entry, no_change};

pub(crate) const PROPOSE: i32 = 2;
pub(crate) const APPEND: i32 = 3;
pub(crate) const SNAPSHOT: i32 = 7;
const HEARTBEAT: i32 = 8;
const READ_INDEX: i32 = 15;
const READ_INDEX_REPLY: i32 = 16;

/// The numbers are `required`, so that they are encoded even when they are zero, as etcd does.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Message {
    #[prost(int32, required, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, required, tag = "2")]
    pub(crate) to: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) from: u64,
    #[prost(uint64, required, tag = "4")]
    pub(crate) term: u64,
    #[prost(uint64, required, tag = "5")]
    pub(crate) log_term: u64,
    #[prost(uint64, required, tag = "6")]
    pub(crate) index: u64,
    #[prost(message, repeated, tag = "7")]
    pub(crate) entries: Vec<Entry>,
    #[prost(uint64, required, tag = "8")]
    pub(crate) commit: u64,
    #[prost(message, optional, tag = "9")]
    pub(crate) snapshot: Option<Snapshot>,
    #[prost(bool, required, tag = "10")]
    pub(crate) reject: bool,
    #[prost(uint64, required, tag = "11")]
    pub(crate) reject_hint: u64,
    #[prost(bytes = "bytes", tag = "12")]
    pub(crate) context: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) store: Bytes,
    #[prost(message, required, tag = "2")]
    metadata: SnapshotMetadata,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotMetadata {
    #[prost(message, required, tag = "1")]
    configuration: Configuration,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Configuration {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    learners: Vec<u64>,
}

impl Snapshot {
    fn at(SnapshotPosition { index, term, voters: Voters { voters, learners } }: SnapshotPosition) -> Self {
        let [voters, learners] = [voters, learners].map(|ids| ids.iter().map(|id| id.0).collect());
        let metadata = SnapshotMetadata {
            configuration: Configuration { voters, learners },
            index: index.0,
            term: term.0,
        };
        Self { store: Bytes::new(), metadata }
    }

    pub(crate) fn position(&self) -> SnapshotPosition {
        let SnapshotMetadata { configuration: Configuration { voters, learners }, index, term } =
            self.metadata.clone();
        let [voters, learners] = [voters, learners].map(|ids| ids.into_iter().map(MemberId).collect());
        SnapshotPosition { index: Index(index), term: Term(term), voters: Voters { voters, learners } }
    }
}

impl Message {
    pub(crate) fn parse(bytes: Bytes) -> Result<Self, String> {
        prost::Message::decode(bytes).map_err(|error| error.to_string())
    }

    /// Returns the message that keeps an idle stream open. It has no sender.
    pub(crate) fn link_heartbeat() -> Self {
        Self { kind: HEARTBEAT, ..Self::default() }
    }

    /// Translates a message of the node. Returns `None` for a call, and for an entry in Cairn's own format.
    pub(crate) fn from_output(from: MemberId, to: MemberId, output: EtcdMessage) -> Option<Self> {
        // Any member accepts these messages without a term.
        let with_entry =
            |kind, entry| Self { kind, from: from.0, to: to.0, entries: vec![entry], ..Self::default() };
        let with_context = |kind, data| with_entry(kind, Entry { data, ..Entry::default() });
        Some(match output {
            EtcdMessage::Propose(command) => with_entry(PROPOSE, Entry::carried_by(&command)?),
            EtcdMessage::ReadIndex(context) => with_context(READ_INDEX, context),
            EtcdMessage::ReadIndexReply(context, index) => {
                Self { index: index.0, ..with_context(READ_INDEX_REPLY, context) }
            }
            EtcdMessage::Call(..) | EtcdMessage::CallReply(..) => return None,
            EtcdMessage::Raft(message) => {
                let RaftMessage { kind, term, log_term, index, commit, reject, reject_hint, context, .. } =
                    message;
                let entries = message.entries.iter().map(|entry| {
                    Entry::carried_by(&entry.data).map(|carried| Entry {
                        term: entry.term.0,
                        index: entry.index.0,
                        ..carried
                    })
                });
                let (entries, snapshot) =
                    (entries.collect::<Option<_>>()?, message.snapshot.map(Snapshot::at));
                Self {
                    kind,
                    to: to.0,
                    from: from.0,
                    term: term.0,
                    log_term: log_term.0,
                    index: index.0,
                    entries,
                    commit: commit.0,
                    snapshot,
                    reject,
                    reject_hint: reject_hint.0,
                    context,
                }
            }
        })
    }

    /// Translates a message for the node, and reports the entries of an append.
    pub(crate) fn into_inputs(
        self,
        events: &dyn Events,
        release: Option<EtcdRelease>,
        bcrypt_cost: u32,
    ) -> Vec<Bytes> {
        let Self {
            kind,
            to,
            from,
            term,
            log_term,
            index,
            entries,
            commit,
            snapshot,
            reject,
            reject_hint,
            context,
        } = self;
        let entries = entries.into_iter();
        let messages: Vec<EtcdMessage> = match kind {
            READ_INDEX => entries.map(|entry| EtcdMessage::ReadIndex(entry.data)).collect(),
            READ_INDEX_REPLY => {
                entries.map(|entry| EtcdMessage::ReadIndexReply(entry.data, Index(index))).collect()
            }
            PROPOSE => entries.filter_map(|entry| proposal(&entry, release, bcrypt_cost)).collect(),
            _ => {
                let entries = entries.filter(|_| kind == APPEND).map(|entry| {
                    // A voter must store every entry, or the cluster would lose its quorum.
                    let command = entry.command(release, bcrypt_cost).unwrap_or_else(|(reason, why)| {
                        events.cannot_follow(reason, format!("entry {}: {why}", entry.index));
                        no_change()
                    });
                    events.entry(Term(term), Index(entry.index), &command.op);
                    entry.with(&command)
                });
                vec![EtcdMessage::Raft(RaftMessage {
                    kind,
                    from: MemberId(from),
                    to: MemberId(to),
                    term: Term(term),
                    log_term: Term(log_term),
                    index: Index(index),
                    entries: entries.collect(),
                    commit: Index(commit),
                    snapshot: snapshot.filter(|_| kind == SNAPSHOT).map(|snapshot| snapshot.position()),
                    reject,
                    reject_hint: Index(reject_hint),
                    context,
                    ..Default::default()
                })]
            }
        };
        messages.into_iter().filter_map(|message| message.into_input(MemberId(from))).collect()
    }
}

/// Drops a proposal that Cairn could not apply. Its client gets a timeout.
fn proposal(entry: &Entry, release: Option<EtcdRelease>, bcrypt_cost: u32) -> Option<EtcdMessage> {
    let dropped =
        |(reason, detail)| tracing::warn!(reason, detail, "dropped a proposal from a member of etcd");
    entry
        .proposed_command(release, bcrypt_cost)
        .map_err(dropped)
        .ok()
        .map(|command| EtcdMessage::Propose(entry.with(&command).data))
}
