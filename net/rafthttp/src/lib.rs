//! etcd's peer protocol, for a Cairn member in a *transition*: a cluster that has members of etcd 3.4 to 3.7.
//!
//! - [`Transport`] exchanges messages and snapshots with etcd, and reports what arrives through [`Events`]. The node sees
//!   only Cairn's formats. Peers that turn out to run Cairn are handed to Cairn's own transport, until they return to etcd.
//! - [`routes()`] serves etcd's part of the peer port, and [`encode_command`] gives the node's proposals etcd's format.
//! - [`peer`] asks a member's peer port for its release and its hash, and [`client`] asks its client port for a snapshot.
//!
//! Invariant: a Cairn member sends etcd no hash, so that it can never cause an alarm.

mod appends;
mod calls;
pub mod client;
mod download;
mod entry;
mod frames;
mod link;
mod message;
pub mod peer;
mod reversed;
mod routes;
#[cfg(test)]
mod tests;
mod transport;
mod upload;

use std::fs::File;

use bytes::Bytes;
use cairn_core::command::Op;
use cairn_core::node::SnapshotPosition;
use cairn_core::types::{Index, MemberId, Term};

pub use entry::{encode_command, import_entry};
pub use routes::routes;
pub use transport::{Options, Transport};

/// The reason why Cairn cannot follow a cluster that uses the v2 API.
pub const USES_V2: &str = "the cluster has keys of the v2 API, which Cairn does not support beside etcd";

/// The transport's callbacks to the member.
pub trait Events: Send + Sync + 'static {
    /// The leader of `term` sent an entry. The call precedes that of [`Events::messages`].
    fn entry(&self, term: Term, index: Index, op: &Op);
    /// A batch of messages for the node arrived.
    fn messages(&self, from: MemberId, messages: Vec<Bytes>);
    /// This member's state is about to differ from etcd's. Unlike `reason`, `detail` may contain the name of a key.
    fn cannot_follow(&self, reason: &str, detail: String);
    /// The connection with a peer opened, or lost messages.
    fn link(&self, peer: MemberId, is_open: bool);
    /// A peer runs Cairn or may do so, and has these URLs. The callback must not use the transport.
    fn runs_cairn(&self, peer: MemberId, urls: Vec<String>);
    /// A peer that ran Cairn has spoken etcd's protocol. The call precedes its messages, and is repeated until
    /// [`Transport::set_etcd`] takes the peer back.
    fn runs_etcd(&self, peer: MemberId);
    /// A peer reports that this member was removed from the cluster.
    fn removed(&self);
    /// Returns whether this member has applied the removal of a peer.
    fn is_removed(&self, peer: MemberId) -> bool;
    /// Returns an empty file that receives a snapshot's database.
    ///
    /// # Errors
    /// The file cannot be created.
    fn snapshot_file(&self) -> Result<File, String>;
    /// Imports a snapshot and hands it to the node. This call may block.
    ///
    /// # Errors
    /// The snapshot is not usable. The leader then sends another, up to a few times.
    fn snapshot(&self, snapshot: Snapshot) -> Result<(), String>;
}

/// A snapshot from etcd's leader.
#[derive(Debug)]
pub struct Snapshot {
    /// The leader.
    pub from: MemberId,
    /// The message that announces the snapshot to the node.
    pub header: Bytes,
    /// The last entry that the snapshot covers, and Raft's configuration.
    pub position: SnapshotPosition,
    /// The v2 store in JSON. It contains the members, also in releases without the v2 API.
    pub store: Bytes,
    /// The bbolt database.
    pub database: File,
}
