//! A reference implementation of etcd's data model. It is as simple as possible, and keeps every version of
//! every key.
//!
//! The checks apply each committed entry to the model once, in order, and compare replies, watch events and
//! the members' states with it. It shares no code with the store.
//!
//! **Invariant:** the model is never behind a member. An entry is applied here before the outputs of the
//! member that first committed it are performed.

pub mod auth;
pub mod prefixes;
pub mod requests;
mod txn;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_checkers::{Change, Replay, Violation};
use cairn_core::api::{
    AlarmAction, AlarmKind, AlarmMember, AuthResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseBody, SortOrder, SortTarget, V2Response,
    V2Result,
};
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::error::Error;
use cairn_core::feature::Feature;
use cairn_core::types::{Index, KeyRange, KeyValue, MemberId};
use cairn_core::v2;
use cairn_core::wal::LogEntry;

use crate::history::convert::text;
use crate::rule::Rule;

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The command's index in the log.
    pub index: Index,
    /// The store's revision after the command.
    pub revision: i64,
    /// The expected response, or `None` if the model does not compute it, as for membership changes.
    pub result: Option<Result<ResponseBody, Error>>,
    /// The caller lacked the permission for the command.
    pub is_denied: bool,
    /// The value of [`Model::no_space_since`] at the command, except in a transition.
    pub no_space_since: Option<Index>,
}

/// A summary of the replicated state at an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// The store's revision.
    pub revision: i64,
    /// The compact revision.
    pub compact: i64,
    /// The number of leases.
    pub leases: usize,
    /// The [sum](Digest::sum) of their IDs.
    pub lease_sum: i64,
    /// The number of live keys.
    pub keys: i64,
    /// The number of active alarms.
    pub alarms: usize,
    /// The operations so far.
    pub totals: Totals,
}

impl Digest {
    /// Returns a checksum of IDs that does not depend on their order.
    pub fn sum(ids: impl Iterator<Item = i64>) -> i64 {
        ids.fold(0, i64::wrapping_add)
    }
}

/// The numbers of some operations that have taken effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Totals {
    pub puts: u64,
    pub grants: u64,
    pub revocations: u64,
}

impl Totals {
    /// Returns the operations after `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            puts: self.puts.wrapping_sub(earlier.puts),
            grants: self.grants.wrapping_sub(earlier.grants),
            revocations: self.revocations.wrapping_sub(earlier.revocations),
        }
    }
}

/// The expected replicated state.
#[derive(Debug)]
pub struct Model {
    /// The revision of the last change.
    pub revision: i64,
    /// The compact revision.
    pub compact: i64,
    keys: BTreeMap<Bytes, Vec<(i64, Option<KeyValue>)>>,
    /// Every change in order, for the checkers of `cairn-checkers`.
    pub replay: Replay,
    /// The TTL of each lease.
    pub leases: BTreeMap<i64, i64>,
    /// The ID and the TTL of every lease that has existed.
    pub granted_ttls: BTreeSet<(i64, i64)>,
    attached: BTreeMap<i64, BTreeSet<Bytes>>,
    live_keys: i64,
    totals: Totals,
    alarms: BTreeSet<(MemberId, AlarmKind)>,
    /// The index since which NOSPACE has been active.
    pub no_space_since: Option<Index>,
    min_ttl: i64,
    base: Index,
    digests: Vec<Digest>,
    /// The result of each command.
    pub results: BTreeMap<CommandId, Applied>,
    /// The number of changes that the current command has made.
    sub: i64,
    /// The v2 store.
    pub v2: v2::model::Model,
    /// Users, roles and permissions.
    pub auth: auth::Auth,
    /// The limits and the holds.
    pub prefixes: prefixes::Prefixes,
}

impl Model {
    /// Returns the initial state of a cluster whose log starts after index `base`.
    pub fn new(base: Index, min_ttl: i64) -> Self {
        let mut model = Self {
            revision: 1,
            compact: -1,
            keys: BTreeMap::new(),
            replay: Replay::default(),
            leases: BTreeMap::new(),
            granted_ttls: BTreeSet::new(),
            attached: BTreeMap::new(),
            live_keys: 0,
            totals: Totals::default(),
            alarms: BTreeSet::new(),
            no_space_since: None,
            min_ttl,
            base,
            digests: Vec::new(),
            results: BTreeMap::new(),
            sub: 0,
            v2: v2::model::Model::default(),
            auth: auth::Auth::default(),
            prefixes: prefixes::Prefixes::default(),
        };
        model.digests.push(model.digest());
        model
    }

    /// Returns whether the alarm of full disks is active.
    pub fn has_disk_alarm(&self) -> bool {
        let AlarmMember { member_id, alarm } = AlarmMember::FULL_DISKS;
        self.alarms.contains(&(member_id, alarm))
    }

    /// Returns whether a CORRUPT alarm is active.
    pub fn has_corrupt_alarm(&self) -> bool {
        self.alarms.iter().any(|(_, kind)| *kind == AlarmKind::Corrupt)
    }

    /// Returns the last applied index.
    pub fn index(&self) -> Index {
        self.base + self.digests.len() as u64 - 1
    }

    fn digest(&self) -> Digest {
        Digest {
            revision: self.revision,
            compact: self.compact,
            leases: self.leases.len(),
            lease_sum: Digest::sum(self.leases.keys().copied()),
            keys: self.live_keys,
            alarms: self.alarms.len(),
            totals: self.totals,
        }
    }

    /// Returns the state after the entry at `index`.
    pub fn at(&self, index: Index) -> Option<Digest> {
        self.digests.get(usize::try_from(index.checked_since(self.base)?).ok()?).copied()
    }

    /// Applies the next log entry, and returns its command.
    ///
    /// # Errors
    /// The command was already applied, or cannot be decoded.
    pub fn apply(&mut self, entry: &LogEntry) -> Result<Option<Command>, Violation> {
        let command = if entry.data.is_empty() {
            None
        } else {
            let invalid = |error| Rule::Assertion.violated(format!("entry {}: {error}", entry.index));
            Some(Command::decode(Command::etcd_entry(&entry.data).unwrap_or(&entry.data)).map_err(invalid)?)
        };
        if let Some(command) = &command {
            let Command { caller, op, .. } = command;
            let is_etcds = Command::etcd_entry(&entry.data).is_some();
            let denial = self.authorize(caller, op).err();
            let is_denied = denial.is_some() && !(is_etcds && self.etcd_applies(caller, op));
            let mut result = if is_denied { denial.clone().map(Err) } else { self.command(entry.index, op) };
            match (op, &result) {
                // The client must not see the reads that etcd has not authorized.
                (Op::Txn(_), Some(Ok(_))) if denial.is_some() => result = denial.map(Err),
                (Op::Auth(_), Some(Ok(ResponseBody::Auth(AuthResponse::Changed)))) if is_etcds => {
                    self.auth.outdate(entry.index);
                }
                (Op::EnableFeature(Feature::Converted), _) => self.auth.set_transition(entry.index, false),
                _ => {}
            }
            let applied = Applied {
                index: entry.index,
                revision: self.revision,
                result,
                is_denied,
                no_space_since: self.no_space_since.filter(|_| !is_etcds),
            };
            if let Some(before) = self.results.insert(command.id, applied) {
                return Rule::AtMostOnce.fail(format!(
                    "command {:?} is in the log twice: at {} and {}: {:?}",
                    command.id, before.index, entry.index, command.op
                ));
            }
        }
        self.digests.push(self.digest());
        Ok(command)
    }

    /// Returns the index of the entry that created a revision.
    pub fn index_of(&self, revision: i64) -> Index {
        self.base + self.digests.partition_point(|digest| digest.revision < revision) as u64
    }

    fn authorize(&self, caller: &Caller, op: &Op) -> Result<(), Error> {
        let state = self.auth.latest();
        if !state.enabled {
            return Ok(());
        }
        state.authorize(caller, &auth::requirements_of(op), &|lease| self.attached_at(lease, self.revision))
    }

    /// Returns whether etcd applies a command that Cairn's own rules deny. The simulated release is older than 3.7.
    fn etcd_applies(&self, caller: &Caller, op: &Op) -> bool {
        match op {
            Op::LeaseRevoke { id } => {
                matches!(caller, Caller::User(user) if self.auth.latest().is_root(&user.name))
                    || self.attached_at(*id, self.revision).is_empty()
            }
            Op::Txn(txn) => {
                let mut writes = txn.clone();
                for ops in [&mut writes.success, &mut writes.failure] {
                    ops.retain(|op| !matches!(op, RequestOp::Range(_)));
                }
                self.authorize(caller, &Op::Txn(writes)).is_ok()
            }
            _ => false,
        }
    }

    /// Returns the keys that were attached to a lease at a revision.
    pub fn attached_at(&self, lease: i64, revision: i64) -> Vec<Bytes> {
        if revision == self.revision {
            return self.attached.get(&lease).into_iter().flatten().cloned().collect();
        }
        let all = self.live(&KeyRange::From(Bytes::new()), revision).into_iter();
        all.filter(|kv| kv.lease == lease).map(|kv| kv.key).collect()
    }

    fn command(&mut self, index: Index, op: &Op) -> Option<Result<ResponseBody, Error>> {
        let grows = match op {
            Op::Put(_) | Op::LeaseGrant { .. } => true,
            Op::Txn(txn) => requests::puts(txn).count() > 0,
            Op::V2(op) => op.command.space_needed() > 0,
            _ => false,
        };
        let uses_keys =
            matches!(op, Op::Txn(_) | Op::DeleteRange(_) | Op::Compact { .. } | Op::LeaseRevoke { .. });
        if self.prefixes.holds_back(op) {
            return Some(Err(Error::PrefixHeld));
        }
        if (grows || uses_keys) && self.has_corrupt_alarm() {
            return Some(Err(Error::Corrupt));
        }
        if grows && (self.no_space_since.is_some() || self.prefixes.is_next_refused) {
            return Some(Err(Error::NoSpace));
        }
        self.sub = 0;
        let result = match op {
            Op::Put(put) => self.check_put(put).map(|()| ResponseBody::Put(self.put(put))),
            Op::DeleteRange(delete) => Ok(ResponseBody::DeleteRange(self.delete(delete))),
            Op::Txn(txn) => self.txn(txn).map(ResponseBody::Txn),
            Op::Compact { revision } => {
                if *revision <= self.compact {
                    Err(Error::Compacted)
                } else if *revision > self.revision {
                    Err(Error::FutureRevision)
                } else {
                    self.compact = *revision;
                    Ok(ResponseBody::Compact)
                }
            }
            Op::LeaseGrant { id, ttl } => self.grant(*id, *ttl),
            Op::LeaseRevoke { id } => {
                if self.leases.remove(id).is_none() {
                    Err(Error::LeaseNotFound)
                } else {
                    for key in self.attached.remove(id).unwrap_or_default() {
                        self.delete_key(&key);
                    }
                    self.totals.revocations += 1;
                    Ok(ResponseBody::LeaseRevoke)
                }
            }
            Op::Alarm { action, member_id, alarm } => {
                match action {
                    AlarmAction::Activate => self.alarms.insert((*member_id, *alarm)),
                    AlarmAction::Deactivate => self.alarms.remove(&(*member_id, *alarm)),
                    AlarmAction::Get => false,
                };
                let no_space = self.alarms.iter().any(|(_, kind)| *kind == AlarmKind::NoSpace);
                self.no_space_since = no_space.then(|| self.no_space_since.unwrap_or(index));
                return None;
            }
            Op::LeaseCheckpoint(_)
            | Op::Member(_)
            | Op::Publish { .. }
            | Op::Cluster(_)
            | Op::EnableFeature(_)
            // This cluster is never a migration target. The `migration` module simulates targets.
            | Op::Migrate(_) => {
                return None;
            }
            Op::Prefix(op) => self.prefix_command(op),
            Op::Auth(op) => self.auth.apply(index, op).map(ResponseBody::Auth),
            Op::V2(op) => {
                let result = match self.v2.apply(&op.command, op.now) {
                    Ok(events) => {
                        let last = events.into_iter().next_back();
                        last.map_or(V2Result::Nothing, |event| V2Result::Event(Box::new(event)))
                    }
                    Err(error) => V2Result::Error(error),
                };
                Ok(ResponseBody::V2(V2Response { result, index: self.v2.index(), raft_index: Index::ZERO }))
            }
        };
        if self.sub > 0 {
            self.revision += 1;
        }
        Some(result)
    }

    fn grant(&mut self, id: i64, ttl: i64) -> Result<ResponseBody, Error> {
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists);
        }
        let ttl = ttl.max(self.min_ttl);
        self.leases.insert(id, ttl);
        self.granted_ttls.insert((id, ttl));
        self.totals.grants += 1;
        Ok(ResponseBody::LeaseGrant { id, ttl })
    }

    /// Returns a key's newest version, including writes of the current command.
    fn latest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.keys.get(key)?.last()?.1.as_ref()
    }

    fn check_put(&self, put: &PutRequest) -> Result<(), Error> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(Error::LeaseNotFound);
        }
        if (put.ignore_value || put.ignore_lease) && self.latest(&put.key).is_none() {
            return Err(Error::KeyNotFound);
        }
        Ok(())
    }

    fn put(&mut self, put: &PutRequest) -> PutResponse {
        let main = self.revision + 1;
        let before = self.latest(&put.key).cloned();
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: before.as_ref().map_or(main, |kv| kv.create_revision),
            mod_revision: main,
            version: before.as_ref().map_or(1, |kv| kv.version + 1),
            value: before.as_ref().filter(|_| put.ignore_value).map_or(&put.value, |kv| &kv.value).clone(),
            lease: before.as_ref().filter(|_| put.ignore_lease).map_or(put.lease, |kv| kv.lease),
        };
        if let Some(old) = before.as_ref().filter(|kv| kv.lease != 0) {
            self.attached.entry(old.lease).or_default().remove(&put.key);
        }
        if kv.lease != 0 {
            self.attached.entry(kv.lease).or_default().insert(put.key.clone());
        }
        self.keys.entry(put.key.clone()).or_default().push((main, Some(kv.clone())));
        self.changed(main, &put.key, Some(text(&kv.value)), kv.lease);
        self.sub += 1;
        self.totals.puts += 1;
        self.live_keys += i64::from(before.is_none());
        PutResponse { prev_kv: before.filter(|_| put.prev_kv) }
    }

    fn changed(&mut self, revision: i64, key: &Bytes, value: Option<String>, lease: i64) {
        let change = Change { revision, key: text(key), value, lease };
        self.replay.push(change).expect("the model's revision only grows");
    }

    fn delete_key(&mut self, key: &Bytes) -> Option<KeyValue> {
        let before = self.latest(key).cloned()?;
        let main = self.revision + 1;
        if before.lease != 0
            && let Some(keys) = self.attached.get_mut(&before.lease)
        {
            keys.remove(key);
        }
        self.keys.entry(key.clone()).or_default().push((main, None));
        self.changed(main, key, None, 0);
        self.sub += 1;
        self.live_keys -= 1;
        Some(before)
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let range = delete.range();
        let keys: Vec<Bytes> = self.keys.keys().filter(|key| range.contains(key)).cloned().collect();
        let gone: Vec<KeyValue> = keys.iter().filter_map(|key| self.delete_key(key)).collect();
        DeleteRangeResponse {
            deleted: gone.len() as i64,
            prev_kvs: if delete.prev_kv { gone } else { Vec::new() },
        }
    }

    /// Returns the live keys of a range at a revision.
    pub fn live(&self, range: &KeyRange, at: i64) -> Vec<KeyValue> {
        let in_range = self.keys.iter().filter(|(key, _)| range.contains(key));
        in_range
            .filter_map(|(_, versions)| versions.iter().rev().find(|(main, _)| *main <= at)?.1.clone())
            .collect()
    }

    /// Returns the response to a range request at a revision.
    pub fn range(&self, request: &RangeRequest, at: i64) -> RangeResponse {
        let mut kvs = self.live(&request.range(), at);
        let count = kvs.len() as i64;
        if request.count_only {
            return RangeResponse { kvs: Vec::new(), more: false, count };
        }
        let is_within = |value, min, max| value >= min && (max == 0 || value <= max);
        kvs.retain(|kv| {
            is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
                && is_within(kv.create_revision, request.min_create_revision, request.max_create_revision)
        });
        kvs.sort_by(|a, b| {
            let (a, b) = if request.sort_order == SortOrder::Descend { (b, a) } else { (a, b) };
            match request.sort_target {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                SortTarget::Value => a.value.cmp(&b.value),
            }
        });
        let more = request.limit > 0 && kvs.len() as i64 > request.limit;
        if more {
            kvs.truncate(request.limit as usize);
        }
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        RangeResponse { kvs, more, count }
    }
}
