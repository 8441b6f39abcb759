//! Adapts the commands that follow lost log entries, so that they do not fail merely because of the loss.
//!
//! The lost entries took an unknown number of revisions, and may have granted leases. Unchanged, nearly every update
//! of a client such as Kubernetes would fail its comparison.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_core::api::{CompareResult, CompareTarget, RequestOp};
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::types::LeaseId;
use cairn_core::wal::LogEntry;

use super::LOST_LEASE_TTL;

/// Returns `entries`, of which those from position `first` on are adapted. Revisions up to `revision` are exact.
pub(super) fn loosen(entries: Vec<LogEntry>, first: usize, revision: i64) -> Vec<LogEntry> {
    let mut compared: BTreeSet<(Bytes, i64)> = BTreeSet::new();
    let mut leases: BTreeSet<LeaseId> = BTreeSet::from([0]);
    let mut adapted = Vec::new();
    for (at, entry) in entries.into_iter().enumerate() {
        let Ok(mut command) = Command::decode(&entry.data) else {
            adapted.push(entry);
            continue;
        };
        let mut used = Vec::new();
        match &mut command.op {
            Op::LeaseGrant { id, .. } | Op::LeaseRevoke { id } => drop(leases.insert(*id)),
            Op::Put(put) => used.push(put.lease),
            Op::Txn(txn) => {
                // Of the transactions that require one revision of a key, only the first can succeed.
                txn.compare.retain_mut(|compare| match (compare.result, &mut compare.target) {
                    (CompareResult::Equal, CompareTarget::Mod(required)) if *required > revision => {
                        let is_first = compared.insert((compare.key.clone(), *required));
                        *required = -1;
                        !is_first
                    }
                    _ => true,
                });
                used.extend(txn.success.iter().filter_map(|op| match op {
                    RequestOp::Put(put) => Some(put.lease),
                    _ => None,
                }));
            }
            _ => {}
        }
        if at < first {
            adapted.push(entry);
            continue;
        }
        // The grant fails without effect if the lease exists.
        let grants = used.into_iter().filter(|id| leases.insert(*id)).map(|id| Command {
            id: CommandId::default(),
            caller: Caller::Internal,
            op: Op::LeaseGrant { id, ttl: LOST_LEASE_TTL },
        });
        adapted.extend(
            grants
                .chain([command])
                .map(|command| LogEntry { data: command.encode().into(), ..entry.clone() }),
        );
    }
    adapted
}
