//! The events that a driver passes to a node.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::JobDone;
use crate::api::{Request, WatchCreateRequest};
use crate::backend::Size;
use crate::caller::Caller;
use crate::feature::Feature;
use crate::identity::HistoryId;
use crate::types::MemberId;

/// An event for a node. A driver passes events in the order in which it observed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The time from [`super::Node::next_wakeup`] has come. Spurious wakeups are harmless.
    Wakeup,
    /// A client request. It results in exactly one [`super::Output::Reply`] or [`super::Output::StartRead`]
    /// with this ID.
    Request {
        /// Greater than every earlier request ID, and below 2^63.
        id: u64,
        /// The client's identity.
        caller: Caller,
        /// The request.
        request: Request,
        /// The client's timeout. It applies only if it is shorter than the node's own.
        timeout: Option<Duration>,
    },
    /// The client of a write has gone. The write is sent nowhere from now on, and still gets its one reply.
    Abandoned {
        /// The request's ID.
        id: u64,
    },
    /// A client opened a watch stream.
    WatchOpen {
        /// A stream ID that was never used before.
        stream: u64,
    },
    /// A client creates a watcher.
    WatchCreate {
        /// The stream.
        stream: u64,
        /// The client's identity.
        caller: Caller,
        /// The watcher to create.
        request: WatchCreateRequest,
    },
    /// A client requested a watcher with invalid credentials.
    WatchRefuse {
        /// The stream.
        stream: u64,
        /// The error to send to the client.
        error: crate::error::Error,
    },
    /// A client cancels a watcher.
    WatchCancel {
        /// The stream.
        stream: u64,
        /// The watcher.
        watch_id: i64,
    },
    /// A client requests a progress notification.
    WatchProgress {
        /// The stream.
        stream: u64,
    },
    /// The transport has sent some of a stream's responses.
    WatchCredit {
        /// The stream.
        stream: u64,
        /// The number of responses sent.
        responses: u32,
    },
    /// A watch stream closed.
    WatchClose {
        /// The stream.
        stream: u64,
    },
    /// A message that a peer emitted as [`super::Output::Send`].
    Peer {
        /// The sender, as authenticated by the transport.
        from: MemberId,
        /// The message.
        message: Bytes,
    },
    /// The connection to a peer is up.
    PeerConnected {
        /// The peer.
        peer: MemberId,
    },
    /// A peer connected and announced its features.
    PeerAnnounced {
        /// The peer.
        peer: MemberId,
        /// The announced features that this version knows.
        features: BTreeSet<Feature>,
    },
    /// In a transition, a peer that was taken for a member of Cairn spoke etcd's protocol. This precedes its messages.
    PeerRunsEtcd {
        /// The peer.
        peer: MemberId,
    },
    /// A connection from or to a peer opened, and the peer announced a [protocol](crate::protocol) that this member accepts. This
    /// precedes the peer's messages on that connection.
    PeerIntroduced {
        /// The peer.
        peer: MemberId,
    },
    /// The connection to a peer is down, or a message to it was dropped.
    PeerUnreachable {
        /// The peer.
        peer: MemberId,
    },
    /// All connections to and from a peer broke, and it refuses new connections. Its process has most likely
    /// exited.
    PeerLost {
        /// The peer.
        peer: MemberId,
    },
    /// The transport refused a peer with this cluster's ID, because this member is the only voter and does not know it.
    StrangerRefused {
        /// The peer.
        peer: MemberId,
        /// The peer's history, if it has announced one.
        history: Option<HistoryId>,
        /// Whether the peer says that it has no leader, and that its cluster has voters besides these two members.
        is_stranded: bool,
    },
    /// A peer refused this member, because that peer has another history, or is the only voter and does not know it.
    RefusedAsStranger {
        /// The peer.
        peer: MemberId,
        /// The peer's history.
        history: HistoryId,
        /// Whether clients have stored data in that history.
        has_data: bool,
    },
    /// A peer rejected this member because it was removed. The removal is committed but may never reach this
    /// member's log, because the leader can apply it before replicating it here.
    Removed,
    /// Every append and repair up to `seq` is durable.
    Appended {
        /// From [`super::Output::Append`] or [`super::Output::Repair`].
        seq: u64,
    },
    /// The flush in flight is committed.
    Flushed {
        /// The backend's new size.
        size: Size,
    },
    /// A part of a physical compaction is committed. Its blocks can be reused once the node reads the new commit.
    CompactionAdvanced {
        /// The backend's new size.
        size: Size,
    },
    /// A physical compaction is committed.
    Compacted {
        /// From [`super::Output::Compact`].
        to: i64,
        /// The backend's new size.
        size: Size,
    },
    /// A commit failed because the disk is full and no reserve is left. No data was lost. The driver repeats this
    /// input on every failed retry.
    StorageFull,
    /// The database's reserve of disk space is incomplete, which the driver repeats, or is complete again.
    DatabaseSpace {
        /// Whether the reserve is complete.
        has_reserve: bool,
    },
    /// The log cannot allocate space ahead, which the driver repeats, or can do so again.
    LogSpace {
        /// [`super::Shortage::Log`] if the allocated space is nearly used up.
        shortage: super::Shortage,
    },
    /// A defragmentation finished.
    Defragmented {
        /// The error message if it failed.
        result: Result<(), String>,
        /// The backend's new size.
        size: Size,
    },
    /// A snapshot transfer to a peer finished.
    SnapshotSent {
        /// The peer.
        to: MemberId,
        /// Whether the peer received the snapshot.
        ok: bool,
    },
    /// A peer's snapshot has begun to arrive. [`Input::SnapshotFailed`] or [`Input::SnapshotReceived`] follows.
    SnapshotStarted {
        /// The sender.
        from: MemberId,
    },
    /// A peer's snapshot did not arrive completely, could not be stored, or belongs to another history.
    SnapshotFailed {
        /// The sender.
        from: MemberId,
    },
    /// A peer's snapshot is stored and verified on disk, next to the current state.
    SnapshotReceived {
        /// The sender.
        from: MemberId,
        /// The header from the sender's [`super::Output::SendSnapshot`].
        header: Bytes,
    },
    /// The received snapshot has replaced the backend's state. No task that was started before it may run or report afterwards.
    SnapshotInstalled {
        /// The backend's new size.
        size: Size,
    },
    /// A job finished.
    JobDone {
        /// The job's result.
        done: JobDone,
    },
    /// The process is about to stop, so transfer the leadership if possible.
    Resign,
    /// In a transition, this member's state differs from etcd's, or soon will. The member stops serving.
    Diverged {
        /// The reason, for any client. It names no key and no user.
        reason: String,
    },
}
