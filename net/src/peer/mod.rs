//! The peer transport: Raft messages, snapshots and calls between the members of a cluster.
//!
//! [`Transport`] is the sending side and owns one task per peer. [`PeerService`] is the receiving side and is
//! served by a [`crate::listener::Listener`]. Payloads are opaque here; the core encodes and decodes them.
//! The cluster, sender and receiver of every stream are checked before any message is read.
//!
//! Invariant: within one connection, the messages of a lane reach [`PeerEvents::messages`] in the order in
//! which they were sent. A broken connection loses the messages in flight, and is reported by
//! [`PeerEvents::unreachable`].

mod connect;
mod contact;
pub mod etcd_log;
pub mod etcd_proposal;
mod lending;
mod queue;
mod relay;
mod route;
mod server;
mod session;
mod snapshot;
#[cfg(test)]
mod tests;
mod ticket;
mod transport;
mod wire;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::dial::Dialer;
use cairn_client::proto::peerpb as proto;
use cairn_core::feature::Feature;
use cairn_core::identity::HistoryId;
use cairn_core::types::{ClusterId, MemberId};
use futures::future::BoxFuture;

pub use lending::PATH as LENDING_PATH;
pub use server::{PeerServer, PeerService};
pub use transport::Transport;
pub use wire::PATH as MESSAGES_PATH;

/// The maximum size of a message, snapshot header or call.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of a gRPC message: the largest payload, and an allowance for protobuf framing.
const ENCODED_BYTES_MAX: usize = MESSAGE_BYTES_MAX + (64 << 10);
/// The maximum size of a snapshot chunk. Most chunks are much smaller, but a chunk must fit the largest value.
pub const CHUNK_BYTES_MAX: usize = MESSAGE_BYTES_MAX;
/// The error for a removed member. The wording is etcd's, because operators search for it.
pub const REMOVED_TEXT: &str = "the member has been permanently removed from the cluster";

/// The transport's callbacks to the member. They run on runtime threads and must not block.
pub trait PeerEvents: Send + Sync + 'static {
    /// A batch of messages arrived.
    fn messages(&self, from: MemberId, messages: Vec<Bytes>);
    /// Messages to `to` were dropped, because the connection broke, could not be established, or is too slow.
    fn unreachable(&self, to: MemberId);
    /// A message stream from `from` broke.
    fn receive_failed(&self, from: MemberId) {
        let _ = from;
    }
    /// All connections with the peer broke, in both directions, and reconnecting failed.
    fn lost(&self, peer: MemberId);
    /// A peer opened a message stream and announced the features that it supports.
    fn announced(&self, from: MemberId, features: BTreeSet<Feature>) {
        let _ = (from, features);
    }
    /// A message stream from or to the peer opened, and the peer announced a protocol that this member accepts.
    fn introduced(&self, peer: MemberId) {
        let _ = peer;
    }
    /// The peer accepted our message streams.
    fn connected(&self, to: MemberId);
    /// A peer reports that this member was removed from the cluster.
    fn removed(&self);
    /// Returns whether `id` was removed from the cluster, in which case its messages are rejected.
    fn is_removed(&self, id: MemberId) -> bool;
    /// Returns whether `id` belongs to another history of this cluster, in which case it is rejected. The call also
    /// tells the member that this peer has connected, its history, and whether it [is stranded](PeerEvents::is_stranded).
    fn refuses_stranger(&self, id: MemberId, history: Option<HistoryId>, is_stranded: bool) -> bool {
        let _ = (id, history, is_stranded);
        false
    }
    /// A peer with this history has refused this member as a stranger.
    fn refused_as_stranger(&self, peer: MemberId, history: HistoryId, has_data: bool) {
        let _ = (peer, history, has_data);
    }
    /// Returns whether a forced start has made this member's history out of `history`.
    fn descends_from(&self, history: HistoryId) -> bool {
        let _ = history;
        false
    }
    /// Returns the other cluster that the peer's flags would found after a wipe.
    fn cluster_of_flags(&self, peer: MemberId) -> Option<ClusterId> {
        let _ = peer;
        None
    }
    /// Returns whether this member may lend connections. A member that awaits its return must not, because only an answer at its
    /// peer URL shows that it is no second host with the member's ID.
    fn may_lend(&self) -> bool {
        true
    }
    /// Returns whether clients have stored data in this member's history.
    fn has_data(&self) -> bool {
        false
    }
    /// Returns this member's history, once it has a name.
    fn history(&self) -> Option<HistoryId> {
        None
    }
    /// Returns whether this member may be left over from an abandoned cluster: it has no leader, and the cluster has
    /// voters besides this member and `to`.
    fn is_stranded(&self, to: MemberId) -> bool {
        let _ = to;
        false
    }
    /// Returns [`cairn_core::node::Status::has_native_state`].
    fn has_native_state(&self) -> bool {
        false
    }
    /// Returns whether this member is in a transition.
    fn is_in_transition(&self) -> bool {
        false
    }
    /// Starts receiving a snapshot that a peer offers. Unlike the other callbacks, this method may block.
    ///
    /// # Errors
    /// The reason for declining the offer, which is returned to the sender.
    fn begin_snapshot(&self, from: MemberId, header: Bytes) -> Result<Box<dyn SnapshotSink>, String>;
    /// Handles a peer's call. The default implementation declines every call.
    fn call(&self, from: MemberId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let _ = (from, body);
        Box::pin(std::future::ready(Err("this member does not serve peer calls".to_owned())))
    }
}

/// Receives one snapshot. All methods may block. A sink outlives a broken connection: the sender reconnects
/// with the same header and resumes at [`SnapshotSink::resume_at`]. If the sender offers a different snapshot
/// instead, or does not return in time, the sink is dropped unfinished.
pub trait SnapshotSink: Send {
    /// Returns the number of the next chunk needed. All earlier chunks are stored.
    fn resume_at(&self) -> u64;
    /// Stores chunk `seq`, whose checksum has already been verified.
    ///
    /// # Errors
    /// The chunk cannot be stored. The transfer fails and the sink is dropped.
    fn chunk(&mut self, seq: u64, payload: Bytes) -> Result<(), String>;
    /// Completes the snapshot after the last chunk. The sink must check `total_crc`, the CRC-32 of all
    /// payloads in order.
    ///
    /// # Errors
    /// The snapshot is not usable.
    fn finish(self: Box<Self>, total_crc: u32) -> Result<(), String>;
}

/// The identity, limits and timeouts of the transport.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// Our cluster ID. Peers of other clusters are rejected.
    pub cluster_id: ClusterId,
    /// This member's ID.
    pub member_id: MemberId,
    /// The features that this member supports.
    pub features: BTreeSet<Feature>,
    /// When this member's data directory was created, in Unix milliseconds.
    pub created_at: u64,
    /// When an undo of a takeover last discarded this member's log, in Unix milliseconds, or 0. A peer with an
    /// older data directory still has the discarded history, and is rejected.
    pub undone_at: u64,
    /// Opens the connections.
    pub dialer: Dialer,
    /// The maximum number of queued messages per peer and lane. Further messages are dropped.
    pub queue_messages_max: usize,
    /// The maximum number of queued bytes per peer and lane. An empty lane accepts a message of any size.
    pub queue_bytes_max: usize,
    /// The timeout of TCP's handshake. The look-up and TLS have their own.
    pub dial_timeout: Duration,
    /// The initial delay between connection attempts. It doubles after each failure.
    pub backoff_min: Duration,
    /// The maximum delay between connection attempts. A fifth of it applies to a peer that is down on this host.
    pub backoff_max: Duration,
    /// How often an open connection is pinged.
    pub keepalive_interval: Duration,
    /// How long to wait for a ping's acknowledgement before the connection counts as broken.
    pub keepalive_timeout: Duration,
    /// How long an interrupted snapshot transfer can be resumed. Its partial file stays for this long.
    pub resume_timeout: Duration,
}

impl PeerConfig {
    /// Returns the default configuration for a member.
    pub fn new(cluster_id: ClusterId, member_id: MemberId) -> Self {
        Self {
            cluster_id,
            member_id,
            features: BTreeSet::from(Feature::ALL),
            created_at: 0,
            undone_at: 0,
            dialer: Dialer::default(),
            queue_messages_max: 4096,
            queue_bytes_max: 2 * MESSAGE_BYTES_MAX,
            dial_timeout: Duration::from_secs(1),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(500),
            keepalive_interval: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(3),
            resume_timeout: Duration::from_secs(15),
        }
    }
}
