//! Names the writes that a salvage applies without their permissions.
//!
//! Permissions are checked when an entry is applied, so the log has denied requests too. Without the users and roles,
//! nothing tells them from acknowledged writes.

use std::collections::BTreeSet;

use cairn_core::api::{AlarmAction, MigrationOp, RequestOp};
use cairn_core::auth::ROOT;
use cairn_core::caller::Caller;
use cairn_core::command::{Command, Op};
use cairn_core::wal::LogEntry;

/// Returns one finding for each client and each item whose write in `entries` is doubtful. Doubtful alarms and
/// compactions are emptied, because they hold no data and could make acknowledged writes fail.
pub(super) fn review(entries: &mut [LogEntry]) -> BTreeSet<String> {
    let mut findings = BTreeSet::new();
    // An alarm or a migration decides whether any write is refused.
    let mut doubts_all = false;
    for entry in entries {
        let Ok(command) = Command::decode(&entry.data) else { continue };
        let client = match &command.caller {
            Caller::User(user) => format!("user {:?}", user.name),
            Caller::Anonymous => "a client without credentials".to_owned(),
            Caller::Internal => continue,
        };
        let doubt = if !matches!(&command.caller, Caller::User(user) if user.name == ROOT) {
            doubts_all |= matches!(command.op, Op::Alarm { .. } | Op::Migrate(_));
            if matches!(command.op, Op::Compact { .. } | Op::Alarm { action: AlarmAction::Activate, .. }) {
                entry.data.clear();
                "may have been denied and is skipped, so refused writes may take effect"
            } else {
                "is applied, but may have been denied"
            }
        } else if doubts_all || !findings.is_empty() && depends_on_state(&command.op) {
            "may have another result after a request that was perhaps denied"
        } else {
            continue;
        };
        let writes = match command.op {
            Op::Put(put) => writes(RequestOp::Put(put)),
            Op::DeleteRange(delete) => writes(RequestOp::DeleteRange(delete)),
            Op::Txn(txn) => writes(RequestOp::Txn(txn)),
            Op::LeaseGrant { id, .. } => vec![format!("grant of lease {id:016x}")],
            Op::LeaseRevoke { id } => vec![format!("revocation of lease {id:016x} and its keys")],
            Op::Compact { .. } => vec!["compaction".to_owned()],
            Op::Alarm { .. } => vec!["change of an alarm".to_owned()],
            Op::Migrate(MigrationOp::Begin { .. }) => {
                vec!["start of a live migration (which refuses later writes)".to_owned()]
            }
            Op::Prefix(_) => vec!["change of a limit or step of a revert".to_owned()],
            Op::Migrate(_) => vec!["step of a live migration".to_owned()],
            _ => continue,
        };
        let describe = |write| format!("doubtful: a {write} by {client} {doubt}");
        findings.extend(writes.into_iter().map(describe));
    }
    findings
}

fn depends_on_state(op: &Op) -> bool {
    match op {
        Op::Put(put) => put.lease != 0 || put.ignore_value || put.ignore_lease,
        Op::Txn(_) | Op::LeaseGrant { .. } => true,
        _ => false,
    }
}

fn writes(op: RequestOp) -> Vec<String> {
    match op {
        RequestOp::Range(_) => Vec::new(),
        RequestOp::Put(put) => vec![format!("put of key \"{}\"", put.key.escape_ascii())],
        RequestOp::DeleteRange(delete) => {
            let key = delete.key.escape_ascii();
            vec![match &delete.range_end[..] {
                b"" => format!("deletion of key \"{key}\""),
                b"\0" => format!("deletion of the keys from \"{key}\" to the end"),
                end => format!("deletion of the keys from \"{key}\" to \"{}\"", end.escape_ascii()),
            }]
        }
        RequestOp::Txn(txn) => txn.success.into_iter().chain(txn.failure).flat_map(writes).collect(),
    }
}
