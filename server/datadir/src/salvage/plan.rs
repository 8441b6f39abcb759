//! Finds the keys that a command writes in a replay, and those that it may have written in the original.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::api::{CompareResult, CompareTarget, PutRequest, RequestOp, TxnRequest};
use cairn_core::command::Op;
use cairn_core::error::Fatal;
use cairn_core::types::{KeyRange, KeyValue, LeaseId};

use super::compare::{Evidence, Verdict};
use super::keys::Change;

/// Which leases may have existed in only one of the replay and the original.
#[derive(Default)]
pub(super) struct Leases {
    /// Whether each of these leases is doubtful.
    pub(super) doubts: BTreeMap<LeaseId, bool>,
    pub(super) doubts_others: bool,
    pub(super) revoked: BTreeSet<LeaseId>,
    /// The leases that the replay has granted because a put needs them.
    pub(super) granted: BTreeSet<LeaseId>,
}

impl Leases {
    fn is_doubtful(&self, id: LeaseId) -> bool {
        id != 0 && self.doubts.get(&id).copied().unwrap_or(self.doubts_others)
    }
}

/// What a command writes if it succeeds. Each key has its state before the command.
#[derive(Default)]
pub(super) struct Plan {
    /// Whether the original may have chosen another branch, or have had another error.
    pub(super) is_doubtful: bool,
    /// Whether the original may have deleted keys that the replay does not have.
    pub(super) may_delete_more: bool,
    pub(super) writes: Vec<(KeyValue, Change)>,
    /// The keys that the original has written if it chose another branch.
    pub(super) alternatives: Vec<KeyValue>,
    /// The doubtful leases that the puts need.
    pub(super) leases: BTreeSet<LeaseId>,
}

/// Returns what `op` writes, and makes its comparisons choose the original branches.
pub(super) fn plan(op: &mut Op, evidence: Evidence<'_>, leases: &Leases) -> Result<Plan, Fatal> {
    let mut planner = Planner { evidence, leases, plan: Plan::default() };
    match op {
        Op::Put(put) => planner.put(put)?,
        Op::DeleteRange(delete) => planner.delete(&delete.range())?,
        Op::Txn(txn) | Op::Prefix(cairn_core::api::PrefixOp::Write { txn, .. }) => planner.txn(txn)?,
        Op::LeaseRevoke { id } => planner.revoke(*id)?,
        _ => {}
    }
    Ok(planner.plan)
}

struct Planner<'a, 'b> {
    evidence: Evidence<'a>,
    leases: &'b Leases,
    plan: Plan,
}

impl Planner<'_, '_> {
    fn put(&mut self, put: &PutRequest) -> Result<(), Fatal> {
        let change = if put.ignore_value { Change::PutWithoutValue } else { Change::Put };
        for current in self.evidence.read(&KeyRange::Single(put.key.clone()), false)? {
            let needs_key = put.ignore_value || put.ignore_lease;
            self.plan.is_doubtful |= needs_key && self.evidence.keys.track(&current).doubt.latest;
            self.plan.writes.push((current, change));
        }
        if self.leases.is_doubtful(put.lease) {
            self.plan.is_doubtful = true;
            self.plan.leases.insert(put.lease);
        }
        Ok(())
    }

    fn delete(&mut self, range: &KeyRange) -> Result<(), Fatal> {
        let mut found = self.evidence.read(range, false)?;
        if !matches!(range, KeyRange::Single(_)) {
            self.plan.may_delete_more |= self.evidence.keys.may_differ_in_existence();
            let tracked = self.evidence.keys.tracked_in(range);
            let missing = tracked.filter(|key| found.binary_search_by(|other| other.key.cmp(key)).is_err());
            let missing: Vec<_> =
                missing.map(|key| KeyValue { key: key.clone(), ..KeyValue::default() }).collect();
            found.extend(missing);
        }
        self.plan.writes.extend(found.into_iter().map(|current| (current, Change::Delete)));
        Ok(())
    }

    fn revoke(&mut self, id: LeaseId) -> Result<(), Fatal> {
        self.plan.is_doubtful |= self.leases.is_doubtful(id);
        self.plan.may_delete_more |= self.evidence.keys.may_differ_in_existence();
        for key in self.evidence.view.lease_keys(id, None)?.unwrap_or_default() {
            self.delete(&KeyRange::Single(key))?;
        }
        let keys = &mut *self.evidence.keys;
        self.plan.is_doubtful |= self.plan.writes.iter().any(|(current, _)| keys.track(current).doubt.latest);
        Ok(())
    }

    fn txn(&mut self, txn: &mut TxnRequest) -> Result<(), Fatal> {
        let mut all = Verdict::TRUE;
        for compare in &mut txn.compare {
            let verdict = self.evidence.judge(compare)?;
            all = all.and(verdict);
            // No version is negative. The keys stay, because the permissions depend on them.
            compare.target = CompareTarget::Version(-1);
            compare.result = if verdict.holds { CompareResult::Greater } else { CompareResult::Less };
        }
        let (chosen, other) =
            if all.holds { (&mut txn.success, &txn.failure) } else { (&mut txn.failure, &txn.success) };
        if !all.is_certain {
            self.plan.is_doubtful = true;
            other.iter().try_for_each(|op| self.alternative(op))?;
        }
        for op in chosen {
            match op {
                RequestOp::Put(put) => self.put(put)?,
                RequestOp::DeleteRange(delete) => self.delete(&delete.range())?,
                RequestOp::Txn(nested) => self.txn(nested)?,
                // A read of a future or compacted revision fails the transaction.
                RequestOp::Range(range)
                    if range.revision != 0 && self.evidence.shift.exact_through().is_some() =>
                {
                    self.plan.is_doubtful = true;
                    let revision = self.evidence.view.revision();
                    if range.revision <= self.evidence.shift.highest(revision) {
                        range.revision = range.revision.min(revision);
                    }
                }
                RequestOp::Range(_) => {}
            }
        }
        Ok(())
    }

    fn alternative(&mut self, op: &RequestOp) -> Result<(), Fatal> {
        match op {
            RequestOp::Put(put) => {
                self.plan.alternatives.extend(self.evidence.read(&KeyRange::Single(put.key.clone()), false)?);
            }
            RequestOp::DeleteRange(delete) => {
                let found = self.evidence.read(&delete.range(), false)?;
                self.plan.alternatives.extend(found.into_iter().filter(|current| current.version > 0));
                self.plan.may_delete_more = true;
            }
            RequestOp::Txn(txn) => {
                txn.success.iter().chain(&txn.failure).try_for_each(|op| self.alternative(op))?
            }
            RequestOp::Range(_) => {}
        }
        Ok(())
    }
}
