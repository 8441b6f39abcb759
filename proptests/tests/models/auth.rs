//! Users, roles and permission checks against a model that uses plain relations and tests single keys.
//!
//! All range bounds, in permissions and in requests, come from a few names. Access cannot change between two adjacent
//! bounds, so a range is permitted exactly if every bound in it and that bound's successor are permitted. The model
//! shares no code with the implementation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::api::{
    AuthOp, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Permission, PermissionKind,
    PutRequest, RangeRequest, RequestOp, Secret, TxnRequest,
};
use cairn_core::auth::access::{Attached, txn_needs};
use cairn_core::auth::{Auth, ROOT};
use cairn_core::error::{Error, Fatal};
use cairn_core::types::{KeyRange, LeaseId};
use cairn_proptests::{Coverage, check, config, operations};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;

const NAMES: [&str; 8] = ["a", "aa", "ab", "b", "ba", "c", "ca", "d"];
const USERS: [&str; 5] = [ROOT, "ann", "bob", "cat", "nobody"];
const ROLES: [&str; 5] = [ROOT, "r1", "r2", "r3", "r4"];

/// A permission: role, range start, range end, may read, may write.
type Grant = (String, Vec<u8>, Vec<u8>, bool, bool);

#[derive(Default)]
struct Model {
    enabled: bool,
    revision: u64,
    /// The revision at which each user's password was set.
    users: BTreeMap<String, u64>,
    roles: BTreeSet<String>,
    has_role: BTreeSet<(String, String)>,
    grants: Vec<Grant>,
}

fn range_contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ if end <= start => key == start,
        _ => start <= key && key < end,
    }
}

fn sample_keys() -> Vec<Vec<u8>> {
    let names = std::iter::once("\0").chain(NAMES);
    names.flat_map(|name| [name.as_bytes().to_vec(), [name.as_bytes(), b"\0"].concat()]).collect()
}

fn bounds(range: &KeyRange) -> (Vec<u8>, Vec<u8>) {
    match range {
        KeyRange::Single(key) => (key.to_vec(), Vec::new()),
        KeyRange::HalfOpen(key, end) => (key.to_vec(), end.to_vec()),
        KeyRange::From(key) => (key.to_vec(), vec![0]),
    }
}

impl Model {
    /// Applies a change and returns whether it succeeded.
    fn apply(&mut self, op: &AuthOp) -> bool {
        let root_role = (ROOT.to_owned(), ROOT.to_owned());
        let before = self.revision;
        self.revision += 1;
        let done = match op {
            AuthOp::Enable => {
                self.revision = before;
                let ready = self.users.contains_key(ROOT) && self.has_role.contains(&root_role);
                self.enabled |= ready;
                return self.enabled;
            }
            AuthOp::Disable => {
                self.revision = if self.enabled { before + 1 } else { before };
                self.enabled = false;
                return true;
            }
            AuthOp::UserAdd { name, .. } => {
                !self.users.contains_key(name) && self.users.insert(name.clone(), self.revision).is_none()
            }
            AuthOp::UserDelete { name } => {
                let done = !(self.enabled && name == ROOT) && self.users.remove(name).is_some();
                if done {
                    self.has_role.retain(|(user, _)| user != name);
                }
                done
            }
            AuthOp::UserChangePassword { name, .. } => {
                self.users.get_mut(name).map(|since| *since = self.revision).is_some()
            }
            AuthOp::UserGrantRole { user, role } => {
                let known = self.users.contains_key(user) && (role == ROOT || self.roles.contains(role));
                if known && !self.has_role.insert((user.clone(), role.clone())) {
                    self.revision = before;
                    return true;
                }
                known
            }
            AuthOp::UserRevokeRole { user, role } => {
                !(self.enabled && user == ROOT && role == ROOT)
                    && self.has_role.remove(&(user.clone(), role.clone()))
            }
            AuthOp::RoleAdd { name } => self.roles.insert(name.clone()),
            AuthOp::RoleDelete { name } => {
                let done = !(self.enabled && name == ROOT) && self.roles.remove(name);
                if done {
                    self.has_role.retain(|(_, role)| role != name);
                    self.grants.retain(|(role, ..)| role != name);
                }
                done
            }
            AuthOp::RoleGrantPermission { role, permission } => {
                let (start, end) = bounds(&permission.range);
                let valid = end.is_empty() || end == [0] || start < end;
                let done = valid && self.roles.contains(role);
                if done {
                    self.grants.retain(|(r, s, e, ..)| (r, s, e) != (role, &start, &end));
                    let (reads, writes) = match permission.kind {
                        PermissionKind::Unnamed(_) => (false, false),
                        PermissionKind::Read => (true, false),
                        PermissionKind::Write => (false, true),
                        PermissionKind::ReadWrite => (true, true),
                    };
                    self.grants.push((role.clone(), start, end, reads, writes));
                }
                done
            }
            // The model has no tokens.
            AuthOp::IssueToken { .. } => return true,
            AuthOp::RoleRevokePermission { role, range } => {
                let (start, end) = bounds(range);
                let before = self.grants.len();
                self.grants.retain(|(r, s, e, ..)| (r, s, e) != (role, &start, &end));
                self.grants.len() < before
            }
        };
        if !done {
            self.revision = before;
        }
        done
    }

    fn may(&self, user: &str, start: &[u8], end: &[u8], write: bool) -> bool {
        sample_keys().iter().filter(|key| range_contains(start, end, key)).all(|key| {
            self.grants.iter().any(|(role, from, to, reads, writes)| {
                self.has_role.contains(&(user.to_owned(), role.clone()))
                    && if write { *writes } else { *reads }
                    && range_contains(from, to, key)
            })
        })
    }

    fn check(&self, user: Option<(&str, u64)>, txn: &TxnRequest, leases: &Leases) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        let (user, revision) = user.ok_or(Error::UserEmpty)?;
        let since = *self.users.get(user).ok_or(Error::PermissionDenied)?;
        if revision < since {
            return Err(Error::AuthOldRevision);
        }
        if self.has_role.contains(&(user.to_owned(), ROOT.to_owned())) {
            return Ok(());
        }
        let mut pending = vec![txn];
        let mut allowed = true;
        while let Some(txn) = pending.pop() {
            for compare in &txn.compare {
                allowed &= self.may(user, &compare.key, &compare.range_end, false);
            }
            for op in txn.success.iter().chain(txn.failure.iter()) {
                match op {
                    RequestOp::Range(range) => allowed &= self.may(user, &range.key, &range.range_end, false),
                    RequestOp::Put(put) => {
                        allowed &= self.may(user, &put.key, b"", true);
                        allowed &= !put.prev_kv || self.may(user, &put.key, b"", false);
                        let mut attached = leases.0.iter().filter(|(lease, _)| *lease == put.lease);
                        allowed &= attached.all(|(_, key)| self.may(user, key, b"", true));
                    }
                    RequestOp::DeleteRange(delete) => {
                        allowed &= self.may(user, &delete.key, &delete.range_end, true);
                        allowed &= !delete.prev_kv || self.may(user, &delete.key, &delete.range_end, false);
                    }
                    RequestOp::Txn(txn) => pending.push(txn),
                }
            }
        }
        if allowed { Ok(()) } else { Err(Error::PermissionDenied) }
    }
}

/// The keys that are attached to each lease.
#[derive(Clone, Debug)]
struct Leases(BTreeSet<(LeaseId, Bytes)>);

impl Attached for Leases {
    fn any(&self, lease: LeaseId, range: &KeyRange) -> Result<bool, Fatal> {
        Ok(self.0.iter().any(|(id, key)| *id == lease && range.contains(key)))
    }
}

#[derive(Clone, Debug)]
enum Op {
    Change(AuthOp),
    /// Checks a transaction for a user whose token is `token_age` revisions old, or for an anonymous caller.
    Check {
        user: Option<&'static str>,
        token_age: u64,
        txn: TxnRequest,
        leases: Leases,
    },
    /// Loads the state from the stored rows.
    Restart,
}

fn key() -> impl Strategy<Value = Bytes> {
    select(&NAMES[..]).prop_map(Bytes::from)
}

fn range() -> impl Strategy<Value = (Bytes, Bytes)> {
    (key(), prop_oneof![5 => Just(Bytes::new()), 1 => Just(Bytes::from("\0")), 2 => key()])
}

fn change() -> impl Strategy<Value = AuthOp> {
    let name = |names: &'static [&str]| select(names).prop_map(str::to_owned);
    // The last user is never created.
    let (created, user, role) = (|| name(&USERS[..4]), || name(&USERS), || name(&ROLES));
    let range = || range().prop_map(|(key, end)| KeyRange::new(key, end));
    let kind = select(&[PermissionKind::Read, PermissionKind::Write, PermissionKind::ReadWrite][..]);
    let permission = (kind, range()).prop_map(|(kind, range)| Permission { kind, range });
    prop_oneof![
        8 => Just(AuthOp::Enable),
        1 => Just(AuthOp::Disable),
        11 => created().prop_map(|name| AuthOp::UserAdd { name, password: Some(Secret::default()) }),
        4 => created().prop_map(|name| AuthOp::UserDelete { name }),
        4 => created().prop_map(|name| AuthOp::UserChangePassword { name, password: Secret::default() }),
        16 => (user(), role()).prop_map(|(user, role)| AuthOp::UserGrantRole { user, role }),
        4 => (user(), role()).prop_map(|(user, role)| AuthOp::UserRevokeRole { user, role }),
        8 => role().prop_map(|name| AuthOp::RoleAdd { name }),
        1 => role().prop_map(|name| AuthOp::RoleDelete { name }),
        31 => (role(), permission).prop_map(|(role, permission)| AuthOp::RoleGrantPermission { role, permission }),
        8 => (role(), range()).prop_map(|(role, range)| AuthOp::RoleRevokePermission { role, range }),
    ]
}

fn txn(depth: u32) -> BoxedStrategy<TxnRequest> {
    let prev_kv = || prop::bool::weighted(0.33);
    let leaf = prop_oneof![
        range().prop_map(|(key, range_end)| RequestOp::Range(RangeRequest {
            key,
            range_end,
            ..Default::default()
        })),
        (key(), prop_oneof![3 => Just(0), 1 => 1..4_i64], prev_kv()).prop_map(|(key, lease, prev_kv)| {
            RequestOp::Put(PutRequest { key, lease, prev_kv, ..Default::default() })
        }),
        (range(), prev_kv()).prop_map(|((key, range_end), prev_kv)| RequestOp::DeleteRange(
            DeleteRangeRequest { key, range_end, prev_kv }
        )),
    ];
    let op = match depth {
        0 => leaf.boxed(),
        _ => prop_oneof![3 => leaf, 1 => txn(depth - 1).prop_map(RequestOp::Txn)].boxed(),
    };
    let compare = range().prop_map(|(key, range_end)| Compare {
        result: CompareResult::Equal,
        target: CompareTarget::Version(0),
        key,
        range_end,
    });
    (vec(compare, 0..2), vec(op.clone(), 0..3), vec(op, 0..2))
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
        .boxed()
}

fn op() -> impl Strategy<Value = Op> {
    let user = prop::option::weighted(0.95, select(&USERS[..]));
    let leases = btree_set((1..4_i64, key()), 0..3).prop_map(Leases);
    prop_oneof![
        16 => change().prop_map(Op::Change),
        48 => (user, 0..4_u64, txn(2), leases)
            .prop_map(|(user, token_age, txn, leases)| Op::Check { user, token_age, txn, leases }),
        1 => Just(Op::Restart),
    ]
}

#[test]
fn permission_checks_match_the_model() {
    let coverage = Coverage::default();
    check(config(12), operations(op(), 1000..=2500), |ops| {
        let (mut auth, mut model) = (Auth::default(), Model { revision: 1, ..Model::default() });
        let mut rows: BTreeMap<Bytes, Bytes> = BTreeMap::new();
        for op in ops {
            match op {
                Op::Change(change) => {
                    let result = auth.apply(&change);
                    assert_eq!(result.is_ok(), model.apply(&change), "{change:?} returned {result:?}");
                    assert_eq!(
                        (auth.is_enabled(), auth.revision()),
                        (model.enabled, model.revision),
                        "{change:?}"
                    );
                    for (key, value) in result.unwrap_or_default() {
                        match value {
                            Some(value) => rows.insert(key, value),
                            None => rows.remove(&key),
                        };
                    }
                }
                Op::Check { user, token_age, txn, leases } => {
                    let caller = user.map(|user| (user, auth.revision().saturating_sub(token_age)));
                    let mut needs = Vec::new();
                    txn_needs(&txn, &mut needs);
                    let access = auth.access(caller);
                    let restricted = access.as_ref().is_ok_and(|access| !access.is_full());
                    let result = access.and_then(|access| access.check(&needs, &leases).unwrap());
                    assert_eq!(result, model.check(caller, &txn, &leases), "{caller:?} requests {txn:?}");
                    let outcome = match result {
                        Ok(()) if restricted => "allowed by permissions",
                        Ok(()) => "allowed without a check",
                        Err(Error::PermissionDenied) if restricted => "denied by permissions",
                        Err(Error::AuthOldRevision) => "old token",
                        Err(_) => "unknown user",
                    };
                    coverage.add(outcome, 1);
                }
                Op::Restart => assert_eq!(Auth::load(rows.clone()).as_ref(), Ok(&auth)),
            }
        }
    });
    coverage.require(
        50,
        &["allowed by permissions", "allowed without a check", "denied by permissions", "old token"],
    );
}
