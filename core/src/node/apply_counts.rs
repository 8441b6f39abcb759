//! Counters of applied commands by kind, for metrics.

use crate::command::Op;

/// etcd's names for the counted commands. Membership changes are not counted.
pub const APPLIED_OPS: [&str; 10] = [
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseCheckpoint",
    "Alarm",
    "ClusterVersionSet",
    "ClusterMemberAttrSet",
];

/// The number of commands applied since startup as `[failed, succeeded]`, indexed like [`APPLIED_OPS`].
pub type AppliedOps = [[u64; 2]; APPLIED_OPS.len()];

/// Returns a command's index in [`APPLIED_OPS`].
pub(crate) fn counter_index(op: &Op) -> Option<usize> {
    Some(match op {
        Op::Put(_) => 0,
        Op::DeleteRange(_) => 1,
        Op::Txn(_) => 2,
        Op::Compact { .. } => 3,
        Op::LeaseGrant { .. } => 4,
        Op::LeaseRevoke { .. } => 5,
        Op::LeaseCheckpoint(_) => 6,
        Op::Alarm { .. } => 7,
        Op::Cluster(_) => 8,
        Op::Publish { .. } => 9,
        Op::Member(_) | Op::EnableFeature(_) | Op::Auth(_) | Op::V2(_) | Op::Migrate(_) | Op::Prefix(_) => {
            return None;
        }
    })
}
