//! The requests and replicated commands of a live migration, which fills an empty cluster (the target) from a
//! running cluster (the source).
//!
//! The source can be any cluster that keeps an etcd revision history. Changes keep their revisions, so a
//! client that moves to the target can resume from its last revision.
//!
//! Invariant: every command is idempotent, because a lost response causes a retry.

use serde::{Deserialize, Serialize};

use super::{Attempt, Role, User, V2Op};
use crate::types::{ClusterId, KeyValue, LeaseId, Revision};
use crate::v2::{CopiedNode, UnixNanos};

/// One change of a key at the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceChange {
    /// The change's position within its revision, from 0.
    pub sub: i64,
    /// Whether the change deleted the key.
    pub deleted: bool,
    /// The key after the change, with its revisions, version and lease. For a deletion, only `key` and
    /// `mod_revision` matter.
    pub kv: KeyValue,
}

impl SourceChange {
    /// Returns the revision of the change.
    pub fn revision(&self) -> Revision {
        Revision::new(self.kv.mod_revision, self.sub)
    }
}

/// The users and roles of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceAuth {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision.
    pub revision: u64,
    /// The users by name, with their password hashes.
    pub users: Vec<(String, User)>,
    /// The roles by name.
    pub roles: Vec<(String, Role)>,
}

/// A migration step, as stored in the target's log. Only `cairnctl` 0.1.1 sends `Leases`, `V2` and `Open`;
/// they are rejected after the first [`SwitchOp::Start`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationOp {
    /// Makes an empty cluster a migration target, which stops it from serving clients.
    Begin {
        /// The source's cluster ID.
        source: ClusterId,
    },
    /// Removes a batch of copied rows, so that the copy can start over.
    Clear {
        /// The maximum number of rows to remove.
        rows_max: u32,
    },
    /// Copies changes, in revision order.
    Copy {
        /// The last change that the target must already have; zero if there is none.
        after: Revision,
        /// The changes to copy.
        changes: Vec<SourceChange>,
        /// The revision up to which the target is complete after this command.
        revision: i64,
        /// The source's compact revision; below 1 if nothing was compacted.
        compacted: i64,
    },
    /// Copies leases with their TTLs in seconds. The TTLs start when the target opens.
    Leases {
        /// Whether this batch replaces all leases copied earlier.
        first: bool,
        /// The lease IDs with their TTLs.
        leases: Vec<(LeaseId, i64)>,
    },
    /// Copies v2 keys.
    V2 {
        /// Whether this batch replaces all v2 keys copied earlier.
        first: bool,
        /// The commands that create the keys.
        ops: Vec<V2Op>,
    },
    /// Ends the migration, so that the target serves clients.
    Open {
        /// The revision at which both sides were compared.
        revision: i64,
        /// The source's users and roles. `None` if the source never had any; the target then keeps its own.
        auth: Option<SourceAuth>,
    },
    /// A step of the switch.
    Switch(SwitchOp),
}

/// A step of the switch; see [`crate::switch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SwitchOp {
    /// Starts the attempt that follows `previous`, owned by the command with this token. Invalidates all
    /// earlier attempts and removes their leases and v2 nodes.
    Start { previous: Attempt, token: u64 },
    /// Adds held leases, with their TTLs in seconds.
    Leases { attempt: Attempt, leases: Vec<(LeaseId, i64)> },
    /// Adds v2 nodes and sets the v2 index. The member that receives the request sets `now`.
    V2 { attempt: Attempt, index: u64, nodes: Vec<CopiedNode>, now: UnixNanos },
    /// Opens the target, with the fields of [`MigrationOp::Open`].
    Open { attempt: Attempt, revision: i64, auth: Option<SourceAuth> },
    /// Invalidates the attempt, unless the target is already open.
    Abort { attempt: Attempt },
    /// Lets these held leases expire.
    Release { leases: Vec<LeaseId> },
    /// Lets a batch of the held leases expire; the caller repeats it until none is held.
    ReleaseAll,
}

impl MigrationOp {
    /// Returns the total size of the command's keys and values.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Copy { changes, .. } => {
                changes.iter().map(|change| change.kv.key.len() + change.kv.value.len()).sum()
            }
            Self::V2 { ops, .. } => ops.iter().map(|op| op.command.bytes()).sum(),
            Self::Switch(SwitchOp::V2 { nodes, .. }) => nodes.iter().map(CopiedNode::bytes).sum(),
            Self::Switch(_)
            | Self::Leases { .. }
            | Self::Begin { .. }
            | Self::Clear { .. }
            | Self::Open { .. } => 0,
        }
    }

    /// Returns the bytes that the command may add to the database, or 0 if the quota does not apply to it.
    pub fn space_needed(&self) -> u64 {
        const ROW_BYTES: usize = 100;
        match self {
            Self::Copy { changes, .. } => (self.bytes() + changes.len() * ROW_BYTES) as u64,
            Self::V2 { ops, .. } => ops.iter().map(|op| op.command.space_needed()).sum(),
            Self::Switch(SwitchOp::V2 { nodes, .. }) => (self.bytes() + nodes.len() * ROW_BYTES) as u64,
            _ => 0,
        }
    }
}

/// A request to the migration API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationRequest {
    /// Reads the progress.
    Status,
    /// Performs the next step.
    Change(MigrationOp),
}

/// A cluster's progress as a migration target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationStatus {
    /// The source's cluster ID; 0 if the cluster was never a target.
    pub source: ClusterId,
    /// Whether the migration has finished.
    pub open: bool,
    /// The last change that was copied.
    pub last: Revision,
    /// Everything up to this revision was copied.
    pub revision: i64,
    /// Whether the store has no keys and no history.
    pub is_empty: bool,
    /// The latest attempt to switch.
    pub attempt: Attempt,
    /// The number of copied leases that must not expire yet.
    pub held_leases: u64,
}
