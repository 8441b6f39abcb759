//! The actions that a node requests from its driver. Each is safe to perform as soon as it is emitted.

use bytes::Bytes;

use super::AuthUpdate;
use crate::api::{Response, WatchBatch};
use crate::backend::overlay::Flush;
use crate::error::{Error, Fatal};
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, Damaged, LogEntry};

/// An action for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Write to the log and make it durable, in order. Complete with [`super::Input::Appended`].
    Append {
        /// An increasing sequence number.
        seq: u64,
        /// The data to write.
        append: Append,
    },
    /// Rewrite damaged entries in place and make them durable, in order with the appends. Complete with
    /// [`super::Input::Appended`].
    Repair {
        /// A number from the same sequence as appends.
        seq: u64,
        /// Each damaged location with its replacement.
        entries: Vec<(Damaged, LogEntry)>,
    },
    /// Send a message to a peer. The message may be lost.
    Send {
        /// The peer.
        to: MemberId,
        /// The message.
        message: Bytes,
    },
    /// Send the header and then the rows of a view as a snapshot. Complete with
    /// [`super::Input::SnapshotSent`].
    SendSnapshot {
        /// The peer.
        to: MemberId,
        /// The ID to pass to [`super::Node::take_view`].
        view: u64,
        /// Opaque bytes that the peer's driver passes to its node.
        header: Bytes,
    },
    /// Reply to a client.
    Reply {
        /// The request ID.
        id: u64,
        /// The response.
        result: Result<Response, Error>,
    },
    /// Take a read with [`super::Node::take_read`], run it on another thread in its lane's turn, and send its
    /// result to the client.
    StartRead {
        /// The request ID, which also identifies the read.
        id: u64,
    },
    /// Take a job with [`super::Node::take_job`] and run it on another thread. Pass its result in
    /// [`super::Input::JobDone`].
    StartJob {
        /// The job ID.
        id: u64,
    },
    /// Send responses on a watch stream.
    Watch {
        /// The stream.
        stream: u64,
        /// The responses.
        batch: WatchBatch,
    },
    /// Close a watch stream that the member cannot continue. Its client resumes on a new one.
    CloseWatch {
        /// The stream.
        stream: u64,
    },
    /// Commit rows to the backend. Complete with [`super::Input::Flushed`].
    ///
    /// Only one flush is in flight at a time, but it may run between the batches of a compaction. A flush
    /// during a defragmentation is urgent, and the driver should abort the defragmentation.
    Flush {
        /// The rows to commit.
        flush: Flush,
    },
    /// Compact the backend physically, in bounded batches. Report [`super::Input::CompactionAdvanced`] between
    /// batches, and complete with [`super::Input::Compacted`].
    Compact {
        /// The revision to start at.
        from: i64,
        /// The revision to compact up to.
        to: i64,
    },
    /// Rewrite the backend's file without its free space, while the node keeps running. Complete with
    /// [`super::Input::Defragmented`].
    Defragment,
    /// Atomically replace the backend's state with the received snapshot. Complete with
    /// [`super::Input::SnapshotInstalled`].
    InstallSnapshot,
    /// Delete the received snapshot, which is not needed.
    DiscardSnapshot,
    /// Release the log up to `index`. A restart will not need those entries. Later appends may overtake a release.
    ReleaseLog {
        /// The last entry to release.
        index: Index,
    },
    /// Add a peer, or update its URLs.
    SetPeer {
        /// The peer.
        id: MemberId,
        /// Its peer URLs.
        urls: Vec<String>,
    },
    /// Remove a peer that is no longer a member.
    RemovePeer {
        /// The peer.
        id: MemberId,
    },
    /// In a transition, send the later messages for a peer in etcd's protocol, or in Cairn's. The driver may change to
    /// Cairn's protocol by itself. It must not change to etcd's, because the node repeats its proposals to Cairn.
    SetProtocol {
        /// The peer.
        peer: MemberId,
        /// Whether the peer runs etcd.
        is_etcd: bool,
    },
    /// Send snapshots and calls for a peer through another member, including transfers in progress. The node
    /// routes its messages itself.
    SetRelay {
        /// The peer.
        to: MemberId,
        /// The relay, or `None` for the direct link.
        via: Option<MemberId>,
    },
    /// Users, tokens or permissions changed. This precedes the reply to the request that changed them.
    Auth(AuthUpdate),
    /// An event to log or to count in a metric.
    Event(NodeEvent),
    /// Stop the process immediately, with this message.
    Fatal(Fatal),
}

/// An event for the server's log and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum NodeEvent {
    BecameFollower {
        term: Term,
    },
    BecameCandidate {
        term: Term,
    },
    BecameLeader {
        term: Term,
    },
    LeaderElected {
        leader: MemberId,
        term: Term,
    },
    LeaderLost {
        leader: MemberId,
        term: Term,
    },
    /// This leader does not keep up, and tries to transfer its leadership.
    LeaderStalled {
        reason: super::Stall,
        target: MemberId,
    },
    /// This leader has stopped serving, and its log does not reach back to that of a member.
    SnapshotWithheld {
        to: MemberId,
    },
    AutoDefragStarted {
        size: crate::backend::Size,
    },
    /// Every member has room again, so this leader proposes to disarm the NOSPACE alarms.
    SpaceRecovered,
    /// The views of these readers pinned too much space.
    ReadersEnded {
        readers: usize,
    },
    /// The peer does not receive this member's messages directly, so they go through `via`.
    RelayStarted {
        peer: MemberId,
        via: MemberId,
    },
    /// Messages to the peer use the direct link again, because it works or because the relay does not.
    RelayEnded {
        peer: MemberId,
    },
    /// This member's attributes are in the replicated state.
    Published {
        name: String,
        client_urls: Vec<String>,
    },
    /// Another member's attributes are in the replicated state.
    PeerPublished,
    ClusterVersionSet {
        version: String,
    },
    /// A downgrade was enabled, and this member's data stays readable by older releases.
    DowngradeReady {
        target: String,
    },
    /// The cluster used a feature for the first time. Older releases can no longer open the data.
    FeatureEnabled {
        feature: crate::feature::Feature,
    },
    /// The transition from etcd has ended, with these members.
    TransitionFinished {
        members: Vec<MemberId>,
    },
    MemberAdded {
        id: MemberId,
        peer_urls: Vec<String>,
        is_learner: bool,
    },
    MemberRemoved {
        id: MemberId,
    },
    MemberUpdated {
        id: MemberId,
        peer_urls: Vec<String>,
    },
    MemberPromoted {
        id: MemberId,
    },
    /// This member was removed and must stop permanently.
    RemovedSelf,
    /// A peer has proved that this member lacks data that it once had. [`Output::Fatal`] follows. The driver stores a
    /// refusal that has a [name](crate::start::Refusal::stored_name).
    Refused(crate::start::Refused),
    /// A peer has shown that this member has lost data, so the member takes no part in Raft. The driver stores the proof, for
    /// [`Config::has_lost_data`](super::Config::has_lost_data).
    Withdrawn(crate::start::Refused),
    /// The cluster has a member that this empty member's flags lack, and that may have the data while it is silent. The driver
    /// stores that, for [`Config::has_unlisted_member`](super::Config::has_unlisted_member).
    UnlistedMember,
    /// This empty member founds no cluster, because some peers have not said that they are empty too.
    FoundersAwaited {
        /// The names of those peers.
        names: Vec<String>,
    },
    /// The peers' answers do not allow this member's return yet.
    ReturnAwaited,
    /// The log answers for all that this member has lost. The driver deletes the stored proof.
    Returned,
    /// The driver stores this identity with the log, for [`Config::identity`](super::Config::identity).
    Identified(crate::identity::Identity),
    /// A founder that has never run in this cluster has the data of an earlier one, so this member raises CORRUPT.
    EarlierHistory {
        peer: MemberId,
    },
    /// A peer has this cluster's ID, but belongs to another history.
    OtherHistory {
        peer: MemberId,
    },
    /// The only voter ignores a peer that has this cluster's ID, but is not a member.
    StrangerIgnored {
        peer: MemberId,
    },
    AlarmRaised {
        member_id: MemberId,
        alarm: crate::api::AlarmKind,
    },
    AlarmCleared {
        member_id: MemberId,
        alarm: crate::api::AlarmKind,
    },
    CompactionScheduled {
        revision: i64,
    },
    CompactionFinished {
        revision: i64,
    },
    SnapshotInstalled {
        index: Index,
    },
    SnapshotSending {
        to: MemberId,
        index: Index,
    },
    LogCompacted {
        index: Index,
    },
    /// A log entry is damaged. This member fetches it from its peers before it takes part in Raft.
    LogEntryDamaged(Damaged),
    /// No reachable member has the damaged entry.
    LogEntryUnavailable(Damaged),
    /// A damaged entry was discarded. A quorum of other members lacks it, so it was never committed.
    LogEntryDiscarded {
        index: Index,
        term: Term,
    },
    /// The log is intact again.
    LogRepaired {
        entries: usize,
        bytes: usize,
    },
    /// The log has lost entries after this index, and no leader has sent them yet.
    LogIncomplete {
        index: Index,
    },
    /// The log has regained the entries that it had lost.
    LogCaughtUp {
        index: Index,
    },
    /// No reachable member has applied this index, so none can replace the damaged database.
    StateUnavailable {
        index: Index,
    },
    /// The database is intact, and has applied more than before it was damaged.
    DatabaseRepaired {
        index: Index,
    },
    ProposalFailed,
    ReadIndexSlow,
    ReadIndexFailed,
    LeaseExpired {
        id: i64,
    },
    /// The cluster became a migration target and stops serving clients.
    MigrationStarted {
        source: crate::types::ClusterId,
    },
    /// The migration finished, and the cluster serves clients at the source's revision.
    MigrationEnded {
        revision: i64,
    },
    /// A revert has begun to hold a prefix, or the hold has ended.
    PrefixHeld {
        prefix: Bytes,
        is_held: bool,
    },
}
