//! Live migration: what fills an empty cluster from a running one, as requests and as replicated commands.
//!
//! The source is any cluster with etcd's history of changes. Its changes keep their revisions, so a client that moves
//! to the target goes on where it was.
//!
//! Invariant: a command that comes twice changes nothing the second time, because its answer may have been lost.

use serde::{Deserialize, Serialize};

use super::V2Op;
use crate::auth::{Role, User};
use crate::switch::Attempt;
use crate::types::{ClusterId, KeyValue, LeaseId, Revision};
use crate::v2::{CopiedNode, UnixNanos};

/// One change of a key at the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceChange {
    /// Its place among the changes of its revision, from 0.
    pub sub: i64,
    /// Whether it deleted the key.
    pub deleted: bool,
    /// The key after it, with its revisions, version and lease; of a deletion only the key and `mod_revision` count.
    pub kv: KeyValue,
}

impl SourceChange {
    /// When it was made.
    pub fn revision(&self) -> Revision {
        Revision::new(self.kv.mod_revision, self.sub)
    }
}

/// The users and roles of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceAuth {
    /// Whether requests need permissions.
    pub enabled: bool,
    /// Counts the changes of users and roles.
    pub revision: u64,
    /// By name, with the hashes of their passwords.
    pub users: Vec<(String, User)>,
    /// By name.
    pub roles: Vec<(String, Role)>,
}

/// A step of a migration, as the target's log carries it. Only `cairnctl` of commit `878263f` sends `Leases`, `V2`
/// and `Open`; they are refused after the first [`SwitchOp::Start`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationOp {
    /// Makes an empty cluster the target: from now on it serves no clients.
    Begin {
        /// The source.
        source: ClusterId,
    },
    /// Removes what was copied, up to so many rows, for a copy that begins anew.
    Clear {
        /// How many.
        rows_max: u32,
    },
    /// Takes over changes, in the order of their revisions.
    Copy {
        /// The last change before these that the target has; zeroes if there is none.
        after: Revision,
        /// The changes.
        changes: Vec<SourceChange>,
        /// The target has everything up to this revision now.
        revision: i64,
        /// The source's compact revision; below 1 if nothing was compacted.
        compacted: i64,
    },
    /// Takes over leases with their TTLs in seconds. Their time begins when the target opens.
    Leases {
        /// Whether these replace those that came before.
        first: bool,
        /// The leases.
        leases: Vec<(LeaseId, i64)>,
    },
    /// Takes over keys of the v2 API.
    V2 {
        /// Whether these replace those that came before.
        first: bool,
        /// What makes them.
        ops: Vec<V2Op>,
    },
    /// Ends the migration: the target serves clients.
    Open {
        /// The revision at which both sides were compared.
        revision: i64,
        /// The source's users and roles; none if it never had any, and the target keeps its own.
        auth: Option<SourceAuth>,
    },
    /// A step of the switch.
    Switch(SwitchOp),
}

/// A step of the switch; see [`crate::switch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SwitchOp {
    /// Starts the attempt after `previous` for the command with this token. It voids all earlier attempts and removes
    /// their leases and v2 nodes.
    Start { previous: Attempt, token: u64 },
    /// Adds held leases, with their TTLs in seconds.
    Leases { attempt: Attempt, leases: Vec<(LeaseId, i64)> },
    /// Adds v2 nodes and sets the v2 index. The member that receives the request sets `now`.
    V2 { attempt: Attempt, index: u64, nodes: Vec<CopiedNode>, now: UnixNanos },
    /// Opens the target, with the fields of [`MigrationOp::Open`].
    Open { attempt: Attempt, revision: i64, auth: Option<SourceAuth> },
    /// Voids the attempt, unless the target is open.
    Abort { attempt: Attempt },
    /// Lets these held leases expire.
    Release { leases: Vec<LeaseId> },
    /// Lets a batch of the held leases expire; the caller repeats it until none is held.
    ReleaseAll,
}

impl MigrationOp {
    /// The keys and values that it holds.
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

    /// The bytes that it may add to the database; 0 for what a full one takes too.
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

/// What is asked about a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationRequest {
    /// How far it is.
    Status,
    /// The next step.
    Change(MigrationOp),
}

/// How far a cluster is as the target of a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationStatus {
    /// The source; 0 if the cluster never was a target.
    pub source: ClusterId,
    /// Whether the migration is over.
    pub open: bool,
    /// The last change that was copied.
    pub last: Revision,
    /// Everything up to this revision was copied.
    pub revision: i64,
    /// Whether there are no keys, nor a history of any.
    pub is_empty: bool,
    /// The latest attempt to switch.
    pub attempt: Attempt,
    /// The number of copied leases that must not expire yet.
    pub held_leases: u64,
}
