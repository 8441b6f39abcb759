//! Finds unapplied entries whose effect depends on the release of etcd, or on details of its data structures.
//!
//! Patch releases of 3.4 to 3.6 tightened the checks that run when an entry is applied, and the files record only the
//! minor version. Other members, and the client, may have seen either outcome of such an entry, so a takeover refuses
//! to guess. Once etcd has applied the entry to its database, the outcome is imported with the data.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::api::{AlarmAction, AlarmKind, AlarmMember, AuthOp, PutRequest, RequestOp, TxnRequest};
use cairn_core::auth::Auth;
use cairn_core::auth::access::{self, Attached, Identity};
use cairn_core::caller::Caller;
use cairn_core::command::{Command, Op};
use cairn_core::error::Fatal;
use cairn_core::etcd_release::EtcdRelease;
use cairn_core::mvcc::txn_cost;
use cairn_core::types::{Index, KeyRange, LeaseId};

use super::ahead::{self, puts_of};
use super::plan::{Plan, minor};
use crate::import::Source;

/// The minor version from which every release has Cairn's rules.
const STRICT_MINOR_VERSION: u32 = 7;
/// The minor version from which an alarm leaves the permission checks in place.
const CHECKS_UNDER_ALARM: u32 = 6;
/// The minor version from which the consistent index covers everything in the database.
const EXACT_INDEX: u32 = 5;

/// Returns the index of the first ambiguous entry, and the reason.
pub(super) fn find(plan: &Plan) -> Result<Option<(Index, String)>, String> {
    let minor = minor(&plan.version);
    let source = Source::open(&plan.database)?;
    let mut commands = Vec::new();
    for index in plan.start.index.next().through(plan.last()) {
        commands.extend(plan.commands.command(index)?.map(|command| (index, command)));
    }
    if minor < EXACT_INDEX {
        let leases = source.leases()?.iter().map(|lease| lease.id).collect();
        if let Some(index) = ahead::find(&commands, &plan.alarms, &leases) {
            let what = "a change of an alarm or a lease that decides earlier requests";
            return Ok(Some((index, format!("only etcd can apply it exactly: it is {what}"))));
        }
    }
    let leased = LeaseKeys::read(&source, &commands)?;
    let mut state = State { minor, auth: source.auth()?, alarms: plan.alarms.clone(), leased };
    Ok(commands.iter().find_map(|(index, command)| {
        let (reason, what) = match (state.differs_from_cairn(command), state.step(command)) {
            (Some(what), _) => ("only etcd can apply it exactly", what),
            _ if minor >= STRICT_MINOR_VERSION => return None,
            (_, what) => ("some releases of etcd apply it while others refuse it", what?),
        };
        Some((*index, format!("{reason}: it is {what}")))
    }))
}

/// The part of the replicated state that decides whether a command is refused.
struct State {
    minor: u32,
    auth: Auth,
    alarms: BTreeSet<AlarmMember>,
    leased: LeaseKeys,
}

impl State {
    /// Returns a description if etcd's handling of permissions gives a command another effect than Cairn's.
    fn differs_from_cairn(&self, command: &Command) -> Option<&'static str> {
        let (caller, mut needs) = (command.caller.identity(), Vec::new());
        let release = EtcdRelease { minor: self.minor.try_into().ok()?, ..EtcdRelease::NEWEST };
        match &command.op {
            Op::Auth(op @ AuthOp::RoleGrantPermission { .. }) if self.auth.check_root(caller).is_ok() => {
                let differs =
                    self.auth.clone().apply(op).ok()? != self.auth.clone().apply_as_etcd(op, release).ok()?;
                return differs.then_some("a grant to a role in which several permissions start at one key");
            }
            Op::Put(put) => access::put_needs(put, &mut needs),
            Op::DeleteRange(delete) if !delete.range().is_empty() => access::delete_needs(delete, &mut needs),
            Op::Txn(txn) => access::txn_needs(txn, &mut needs),
            _ => return None,
        }
        let access = self.auth.access(caller).ok().filter(|access| !access.is_full() && !needs.is_empty())?;
        let access = access.for_entries().unwrap_or(access);
        let verdicts = |leased: &LeaseKeys| {
            let by_etcd = self.auth.allows_as_etcd(caller?.0, &needs, release, leased).ok()?;
            Some((by_etcd, access.check(&needs, leased).ok()?.is_ok()))
        };
        let differs = |leased: LeaseKeys| verdicts(&leased).is_some_and(|(etcd, cairn)| etcd != cairn);
        // Any subset of the keys may be attached, so a key that both refuse must not hide a difference.
        let is_ambiguous = match verdicts(&LeaseKeys::default())? {
            (true, true) => verdicts(&self.leased)? != (true, true) && self.leased.each_key().any(differs),
            (etcd, cairn) => etcd != cairn,
        };
        is_ambiguous.then_some("a request whose permission depends on an invalid range")
    }

    /// Applies a command to the state. Returns a description if etcd releases disagree on its outcome.
    fn step(&mut self, command: &Command) -> Option<&'static str> {
        let caller = command.caller.identity();
        let full = self.alarms.iter().any(|alarm| alarm.alarm == AlarmKind::NoSpace);
        let permitted = match &command.op {
            Op::Alarm { action, member_id, alarm } => {
                let alarm = AlarmMember { member_id: *member_id, alarm: *alarm };
                match action {
                    AlarmAction::Activate => self.alarms.insert(alarm),
                    AlarmAction::Deactivate => self.alarms.remove(&alarm),
                    AlarmAction::Get => false,
                };
                true
            }
            Op::Auth(_) if self.auth.check_root(caller).is_err() => false,
            Op::Auth(AuthOp::RoleGrantPermission { permission, .. })
                if permission.range.start().is_empty() || permission.range.is_empty() =>
            {
                return Some("a permission for an invalid range");
            }
            Op::Auth(op) => {
                if self.auth.apply(op).is_ok() {
                    self.auth.revoke_tokens();
                }
                true
            }
            Op::DeleteRange(delete) => {
                let success = vec![RequestOp::DeleteRange(delete.clone())];
                self.permits(caller, &TxnRequest { success, ..TxnRequest::default() })
            }
            Op::Txn(txn) if full && txn_cost(txn) > 0 => {
                return (txn_cost(&checked_by_all(txn)) == 0)
                    .then_some("a nested put under the alarm NOSPACE");
            }
            Op::Txn(txn) if self.permits(caller, txn) => true,
            Op::Txn(txn) if self.permits(caller, &checked_by_all(txn)) => {
                return Some(
                    "a transaction whose user lacks a permission for prev_kv, a lease or a nested transaction",
                );
            }
            Op::Txn(_) => false,
            _ => true,
        };
        let unchecked = !self.alarms.is_empty() && self.minor < CHECKS_UNDER_ALARM;
        (!permitted && unchecked).then_some("a request without permission under an alarm")
    }

    fn permits(&self, caller: Option<Identity<'_>>, txn: &TxnRequest) -> bool {
        let mut needs = Vec::new();
        access::txn_needs(txn, &mut needs);
        needs.is_empty()
            || self
                .auth
                .access(caller)
                .is_ok_and(|access| matches!(access.check(&needs, &self.leased), Ok(Ok(()))))
    }
}

/// Returns the part of a transaction that every release checks.
fn checked_by_all(txn: &TxnRequest) -> TxnRequest {
    let checked = |op: &RequestOp| match op {
        RequestOp::Txn(_) => None,
        RequestOp::Put(put) => Some(RequestOp::Put(PutRequest { prev_kv: false, lease: 0, ..put.clone() })),
        other => Some(other.clone()),
    };
    let branch = |ops: &[RequestOp]| ops.iter().filter_map(checked).collect();
    TxnRequest { compare: txn.compare.clone(), success: branch(&txn.success), failure: branch(&txn.failure) }
}

/// The keys that may be attached to each lease that a user's transaction refers to.
#[derive(Default)]
struct LeaseKeys(BTreeMap<LeaseId, BTreeSet<Bytes>>);

impl LeaseKeys {
    fn read(source: &Source<'_>, commands: &[(Index, Command)]) -> Result<Self, String> {
        let (mut leased, mut puts) = (Self::default(), Vec::new());
        for (_, command) in commands {
            let before = puts.len();
            puts.extend(puts_of(&command.op));
            if matches!(command, Command { caller: Caller::User(_), op: Op::Txn(_), .. }) {
                let named = puts[before..].iter().filter(|put| put.lease != 0);
                leased.0.extend(named.map(|put| (put.lease, BTreeSet::new())));
            }
        }
        puts.iter().for_each(|put| leased.attach(put.lease, &put.key));
        if !leased.0.is_empty() {
            source.changes(|_, _, kv| {
                leased.attach(kv.lease, &kv.key);
                Ok(())
            })?;
        }
        Ok(leased)
    }

    /// Returns one set for each key.
    fn each_key(&self) -> impl Iterator<Item = Self> {
        self.0
            .iter()
            .flat_map(|(lease, keys)| keys.iter().map(|key| Self([(*lease, [key.clone()].into())].into())))
    }

    fn attach(&mut self, lease: LeaseId, key: &[u8]) {
        if let Some(keys) = self.0.get_mut(&lease) {
            keys.insert(Bytes::copy_from_slice(key));
        }
    }
}

impl Attached for LeaseKeys {
    fn any(&self, lease: LeaseId, range: &KeyRange) -> Result<bool, Fatal> {
        let first = self.0.get(&lease).and_then(|keys| keys.range(range.start().clone()..).next());
        Ok(first.is_some_and(|key| range.contains(key)))
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::api::{DeleteRangeRequest, Permission, PermissionKind};
    use cairn_core::command::CommandId;

    use super::*;

    fn grant(start: &'static str, end: &'static str) -> AuthOp {
        let permission =
            Permission { kind: PermissionKind::ReadWrite, range: KeyRange::new(start.into(), end.into()) };
        AuthOp::RoleGrantPermission { role: "ann".into(), permission }
    }

    #[test]
    fn only_repeated_grants_and_invalid_ranges_differ_from_cairn() {
        let user = |name: &str| {
            [
                AuthOp::UserAdd { name: name.into(), password: None },
                AuthOp::RoleAdd { name: name.into() },
                AuthOp::UserGrantRole { user: name.into(), role: name.into() },
            ]
        };
        let mut auth = Auth::default();
        for op in [user("root"), user("ann"), [grant("a", "b"), grant("a", "c"), AuthOp::Enable]].concat() {
            auth.apply(&op).unwrap();
        }
        auth.apply_as_etcd(&grant("", "0"), EtcdRelease { minor: 4, patch: 0 }).unwrap();
        let leased = LeaseKeys([(1, ["z".into()].into()), (2, ["!".into(), "z".into()].into())].into());
        let state = State { minor: 7, auth, alarms: BTreeSet::new(), leased };
        let differs = |name, op| {
            let command =
                Command { id: CommandId::ETCD, caller: Caller::user(name, state.auth.revision()), op };
            state.differs_from_cairn(&command).is_some()
        };
        assert_eq!(
            ["b", "c", "d"].map(|end| differs("root", Op::Auth(grant("a", end)))),
            [false, true, false]
        );
        let deletes = [("a", "b"), ("x", "y"), ("!", "")].map(|(key, end)| {
            let delete = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
            differs(
                "ann",
                Op::Txn(TxnRequest {
                    success: vec![RequestOp::DeleteRange(delete)],
                    ..TxnRequest::default()
                }),
            )
        });
        assert_eq!(deletes, [false, false, true]);

        // Nobody may write "z", but that key may have left its lease.
        let puts = [("a", 1), ("!", 1), ("a", 2)].map(|(key, lease)| {
            let success =
                vec![RequestOp::Put(PutRequest { key: key.into(), lease, ..PutRequest::default() })];
            differs("ann", Op::Txn(TxnRequest { success, ..TxnRequest::default() }))
        });
        assert_eq!(puts, [false, true, true]);
    }
}
