//! A member as a state machine, with time and randomness passed in.
//!
//! [`Node::handle`] takes one input, and [`Node::poll`] returns the actions to perform. A driver feeds all available
//! inputs and then polls until `None`. This is called a *drain*, and each drain is one group commit. The node's only
//! IO is reading the database through its backend.
//!
//! `condition` says what a member may do in each state. `replica` has the facts that all components read, and
//! `consensus` wraps the `raft` crate. Each other module is a component, which owns its state and returns decisions:
//!
//! - `peers`: what is known about each peer, whose data it has, and the path of each message.
//! - `older_peers`: how a wiped member is recognized without identities.
//! - `leadership`: the members' health and progress, and early elections and handovers.
//! - `requests`, `proposals`, `reads`, `leases`, `v2`: the requests of clients, from their arrival to their reply.
//! - `rates`: the turns of the writes to prefixes that have a rate.
//! - `appends`, `apply_queue`, `prefetch`: entries on their way to the disk and to [`crate::state`].
//! - `snapshots`, `repair`: a member that is far behind or damaged.
//! - `founding`, `returns`: an empty member of a new cluster, and a member that was wiped or rolled back.
//! - `upkeep`: flushes, compactions, defragmentations and disk space.
//! - `feed`: applied entries on their way to the continuous archive.
//! - `logins`: which logins in the log still yield a token.
//! - `pins`: the budget of what the views of waiting readers keep.
//! - `publish`, `first_features`: this member's name and URLs, and the features that a new cluster starts with.
//! - `transition`, `etcd_message`: a cluster with members of etcd.
//! - `recovery`: the examination of a member's files before a node starts.
//!
//! Only `wiring` sees the whole node. It passes inputs to the components and carries out their decisions.
//!
//! **Invariant:** an emitted output is safe to perform immediately. A message that makes a promise is held
//! here until the append that backs the promise is durable.
//!
//! **Invariant:** `compacted <= flushed <= applied <= committed <= last`.

mod appends;
mod apply_counts;
mod apply_queue;
pub mod condition;
mod config;
mod consensus;
mod etcd_message;
mod feed;
mod first_features;
mod founding;
mod input;
mod job;
mod leadership;
mod leases;
mod logins;
mod older_peers;
mod outbox;
mod output;
mod peer_message;
mod peers;
mod pins;
mod prefetch;
mod proposals;
mod publish;
mod raft_log;
mod raft_types;
mod rates;
mod reads;
mod recovery;
mod repair;
mod replica;
mod requests;
mod returns;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod transition;
mod upkeep;
mod v2;
mod wiring;

use crate::time::Time;
use crate::watch::WatchHub;

pub use apply_counts::{APPLIED_OPS, AppliedOps};
pub use apply_queue::CostliestCommand;
pub use condition::Stall;
pub use config::{AutoCompaction, AutoDefrag, Config, Damage};
pub use etcd_message::EtcdMessage;
pub use feed::Feed;
pub use input::Input;
pub use job::{Job, JobDone};
pub use output::{NodeEvent, Output};
pub use peer_message::{Shortage, is_report, may_overtake};
pub use proposals::Confirmation;
pub use raft_types::{RaftMessage, SnapshotPosition};
pub use reads::{ReadStep, ReadTask};
pub use recovery::{
    OfflineState, Recovered, apply_offline, check_continuity, diagnose, force_new_cluster, open_log,
    unapplied_log,
};
pub use replica::BOOTSTRAP_TERM;
pub use status::{Progress, Role, Status, Summary, WORK_KINDS, Wakeup, WakeupReason};
pub use transition::{EtcdEncoder, unsupported_in_transition};

pub use crate::state::{
    AuthUpdate, Replay, alarm_key, applied_position, bootstrap_batch, cluster_batch, decode_alarms,
    stored_cluster, transition_rows,
};

/// One member of a cluster, driven through [`Node::handle`] and [`Node::poll`].
pub struct Node {
    replica: replica::Replica,
    modes: condition::Modes,
    outbox: outbox::Outbox,
    drain: wiring::Drain,
    next_tick: Time,

    peers: peers::Peers,
    leadership: leadership::Leadership,
    publish: publish::Publish,
    first_features: first_features::FirstFeatures,

    requests: requests::Requests,
    proposals: proposals::Proposals,
    confirmation: Confirmation,
    rates: rates::Rates,
    reads: reads::Reads,
    leases: leases::Leases,
    logins: logins::Logins,
    watch: WatchHub,
    v2: v2::V2,

    appends: appends::Appends,
    apply_queue: apply_queue::ApplyQueue,
    snapshots: snapshots::Snapshots,
    /// Exists only until the log and the database are usable and Raft has started.
    repair: Option<repair::Repair>,
    founding: founding::Founding,
    returns: returns::Returns,
    upkeep: upkeep::Upkeep,
}
