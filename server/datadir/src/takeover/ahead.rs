//! Finds an entry that a database of etcd 3.4 may have overtaken.
//!
//! That release advances its consistent index only with a change of keys or users, so its database can already have
//! the alarms and leases of later entries. A write that etcd refused before such an entry would succeed in a replay.
//! The files do not show how far etcd got, so a takeover leaves the replay to etcd.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::api::{AlarmAction, AlarmMember, PutRequest, RequestOp, TxnRequest};
use cairn_core::command::{Command, Op};
use cairn_core::types::{Index, LeaseId};

/// Returns the first entry whose effect the database may have, although an earlier command depends on its absence.
/// `alarms` and `leases` are those of the database.
pub(super) fn find(
    commands: &[(Index, Command)],
    alarms: &BTreeSet<AlarmMember>,
    leases: &BTreeSet<LeaseId>,
) -> Option<Index> {
    let (mut named, mut revoked) = (BTreeSet::new(), BTreeSet::new());
    let (mut has_write, mut has_second_grant) = (false, false);
    // After the first entry for an alarm, the replay has that alarm right.
    let mut before_alarm = BTreeMap::new();
    let found = commands.iter().find(|(_, Command { op, .. })| {
        named.extend(puts_of(op).iter().map(|put| put.lease));
        match *op {
            Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::Compact { .. } => has_write = true,
            Op::LeaseRevoke { id } => {
                has_write = true;
                revoked.insert(id);
            }
            Op::LeaseGrant { id, .. } => {
                has_write = true;
                has_second_grant |= revoked.contains(&id);
                return named.contains(&id) && leases.contains(&id);
            }
            Op::Alarm { action, member_id, alarm } if action != AlarmAction::Get => {
                let alarm = AlarmMember { member_id, alarm };
                let (had_write, had_second_grant) =
                    *before_alarm.entry(alarm).or_insert((has_write, has_second_grant));
                // An early alarm would refuse the grant that follows a revocation.
                return match (action, alarms.contains(&alarm)) {
                    (AlarmAction::Deactivate, false) => had_write,
                    (AlarmAction::Activate, true) => had_second_grant,
                    _ => false,
                };
            }
            _ => {}
        }
        false
    });
    found.map(|(index, _)| *index)
}

/// Returns the puts of an operation, from all branches.
pub(super) fn puts_of(op: &Op) -> Vec<&PutRequest> {
    let mut puts = Vec::new();
    match op {
        Op::Put(put) => puts.push(put),
        Op::Txn(txn) => collect_puts(txn, &mut puts),
        _ => {}
    }
    puts
}

fn collect_puts<'a>(txn: &'a TxnRequest, puts: &mut Vec<&'a PutRequest>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Put(put) => puts.push(put),
            RequestOp::Txn(txn) => collect_puts(txn, puts),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::api::AlarmKind;
    use cairn_core::caller::Caller;
    use cairn_core::command::CommandId;
    use cairn_core::types::MemberId;

    use super::*;

    #[test]
    fn only_a_replay_that_depends_on_a_later_entry_is_found() {
        let full = AlarmMember { member_id: MemberId(1), alarm: AlarmKind::NoSpace };
        let op = |word| match word {
            "put" => Op::Put(PutRequest { key: "a".into(), lease: 7, ..PutRequest::default() }),
            "grant" => Op::LeaseGrant { id: 7, ttl: 60 },
            "revoke" => Op::LeaseRevoke { id: 7 },
            "raise" => Op::Alarm { action: AlarmAction::Activate, member_id: MemberId(1), alarm: full.alarm },
            _ => Op::Alarm { action: AlarmAction::Deactivate, member_id: MemberId(1), alarm: full.alarm },
        };
        // The log, what the database has, and whether the last entry may be in it.
        for (log, database, is_found) in [
            ("put disarm", "", true),
            ("put raise disarm", "", true),
            ("grant disarm", "", true),
            ("put disarm", "alarm", false),
            ("raise put disarm", "", false),
            ("put raise grant raise", "alarm", false),
            ("revoke grant raise", "alarm lease", true),
            ("put grant", "lease", true),
            ("put grant", "", false),
            ("grant put", "lease", false),
        ] {
            let mut index = Index::ZERO;
            let commands = Vec::from_iter(log.split(' ').map(|word| {
                index = index.next();
                (index, Command { id: CommandId::ETCD, caller: Caller::Anonymous, op: op(word) })
            }));
            let alarms = database.contains("alarm").then_some(full).into_iter().collect();
            let leases = database.contains("lease").then_some(7).into_iter().collect();
            assert_eq!(find(&commands, &alarms, &leases), is_found.then_some(index), "{log}; {database}");
        }
    }
}
