//! Transactions: evaluating the compares and running the chosen branch.
//!
//! All compares, including those of nested transactions, are evaluated on the state before the transaction.
//! The chosen branches form a [`Plan`], which is validated as a whole before it is executed.
//!
//! **Invariant:** nothing is written until every operation of the plan is known to succeed (etcd PR18799),
//! and every member executes the reads (etcd #18667).

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::record::IndexRow;
use super::select::Selected;
use super::slices::{Bounded, ByteBudget};
use super::store::{Outcome, Store, WriteSet};
use super::view::StoreView;
use crate::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseBody, ResponseOp, TxnRequest, TxnResponse,
};
use crate::error::{Error, Fatal};
use crate::types::{KeyRange, KeyValue, LeaseId};

/// A transaction whose branches are chosen.
pub(super) struct Plan<'a> {
    succeeded: bool,
    pub(super) steps: Vec<Step<'a>>,
    compared: Option<ComparedKey<'a>>,
}

/// The last key that a compare has found, with its index row. Most transactions then put that key.
type ComparedKey<'a> = (&'a [u8], IndexRow);

/// Answers one range of a read-only transaction.
type ReadRange<'a> = &'a mut dyn FnMut(&RangeRequest) -> Result<RangeResponse, Fatal>;

pub(super) enum Step<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    DeleteRange(&'a DeleteRangeRequest),
    Txn(Plan<'a>),
}

impl<'a> Plan<'a> {
    fn puts(&self) -> Vec<&'a PutRequest> {
        let mut puts = Vec::new();
        for step in &self.steps {
            match step {
                Step::Put(put) => puts.push(*put),
                Step::Txn(plan) => puts.extend(plan.puts()),
                Step::Range(_) | Step::DeleteRange(_) => {}
            }
        }
        puts
    }

    /// Returns a key's index row from before the transaction, if a compare has read that row.
    pub(super) fn row_of(&self, key: &[u8]) -> Option<IndexRow> {
        self.compared.filter(|(compared, _)| *compared == key).map(|(_, row)| row)
    }

    fn operations(&self) -> usize {
        let operations = |step: &Step<'_>| if let Step::Txn(plan) = step { plan.operations() } else { 1 };
        self.steps.iter().map(operations).sum()
    }
}

/// Unwraps the result of a range that was validated with its plan.
fn checked<T>(result: Result<T, Error>) -> T {
    result.unwrap_or_else(|error| unreachable!("the range was checked with its plan: {error}"))
}

fn compare_key(compare: &Compare, kv: &KeyValue) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(version) => kv.version.cmp(version),
        CompareTarget::Create(revision) => kv.create_revision.cmp(revision),
        CompareTarget::Mod(revision) => kv.mod_revision.cmp(revision),
        CompareTarget::Value(value) => kv.value.cmp(value),
        CompareTarget::Lease(lease) => kv.lease.cmp(lease),
    };
    match compare.result {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::NotEqual => order != Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
    }
}

impl StoreView {
    /// Returns whether every key in the compare's range satisfies it. An empty range counts as one missing
    /// key, whose numbers are 0 and whose value fails every comparison.
    fn evaluate<'a>(
        &self,
        compare: &'a Compare,
        compared: &mut Option<ComparedKey<'a>>,
    ) -> Result<bool, Fatal> {
        let by_value = matches!(compare.target, CompareTarget::Value(_));
        let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        let (mut any, mut all) = (false, true);
        self.counts.range();
        self.visit(&range, i64::MAX, None, |key, version| {
            any = true;
            if *key == compare.key {
                let row = IndexRow { latest: version.at, meta: version.meta, value_len: version.value_len };
                *compared = Some((&compare.key, row));
            }
            let kv = KeyValue {
                key: Bytes::new(),
                create_revision: version.meta.create_revision,
                mod_revision: version.at.main,
                version: version.meta.version,
                value: if by_value { self.value(version.at)? } else { Bytes::new() },
                lease: version.meta.lease,
            };
            all = compare_key(compare, &kv);
            Ok(if all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(if any { all } else { !by_value && compare_key(compare, &KeyValue::default()) })
    }

    pub(super) fn plan<'a>(&self, request: &'a TxnRequest) -> Result<Plan<'a>, Fatal> {
        let (mut succeeded, mut compared) = (true, None);
        for compare in &request.compare {
            if !self.evaluate(compare, &mut compared)? {
                succeeded = false;
                break;
            }
        }
        let branch = if succeeded { &request.success } else { &request.failure };
        let mut steps = Vec::with_capacity(branch.len());
        for op in branch {
            steps.push(match op {
                RequestOp::Range(request) => Step::Range(request),
                RequestOp::Put(request) => Step::Put(request),
                RequestOp::DeleteRange(request) => Step::DeleteRange(request),
                RequestOp::Txn(request) => Step::Txn(self.plan(request)?),
            });
        }
        Ok(Plan { succeeded, steps, compared })
    }

    /// Validates the puts in order. `deleted` collects the preceding deletions, because `ignore_value` and
    /// `ignore_lease` fail on a key that the transaction has just deleted.
    fn check_puts(
        &self,
        plan: &Plan<'_>,
        deleted: &mut Vec<KeyRange>,
        lease_exists: &dyn Fn(LeaseId) -> bool,
    ) -> Result<Result<(), Error>, Fatal> {
        for step in &plan.steps {
            let checked = match step {
                Step::Put(put) => {
                    let needs_key = put.ignore_value || put.ignore_lease;
                    if needs_key
                        && (deleted.iter().any(|range| range.contains(&put.key))
                            || self.index(&put.key)?.is_none_or(|row| row.meta.tombstone))
                    {
                        Err(Error::KeyNotFound)
                    } else if put.lease != 0 && !lease_exists(put.lease) {
                        Err(Error::LeaseNotFound)
                    } else {
                        Ok(())
                    }
                }
                Step::Txn(plan) => self.check_puts(plan, deleted, lease_exists)?,
                Step::DeleteRange(request) => {
                    deleted.push(request.range());
                    Ok(())
                }
                Step::Range(_) => Ok(()),
            };
            if checked.is_err() {
                return Ok(checked);
            }
        }
        Ok(Ok(()))
    }

    fn check_ranges(&self, plan: &Plan<'_>) -> Result<(), Error> {
        plan.steps.iter().try_for_each(|step| match step {
            // In a standalone range a negative revision means "now", but in a transaction etcd takes it
            // literally.
            Step::Range(range) if range.revision < self.compact_revision.min(0) => Err(Error::Compacted),
            Step::Range(range) => self.check_revision(range.revision),
            Step::Txn(plan) => self.check_ranges(plan),
            Step::Put(_) | Step::DeleteRange(_) => Ok(()),
        })
    }

    /// Runs a transaction for which [`super::is_read_only`] holds.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client.
    pub fn txn(&self, request: &TxnRequest) -> Result<Result<TxnResponse, Error>, Fatal> {
        Ok(self.txn_within(request, usize::MAX)?.map(Bounded::unbounded))
    }

    /// Like [`StoreView::txn`] if the keys and values fit in `bytes_max`. Otherwise it returns only their
    /// size.
    ///
    /// # Errors
    /// As [`StoreView::txn`].
    pub fn txn_within(
        &self,
        request: &TxnRequest,
        bytes_max: usize,
    ) -> Result<Result<Bounded<TxnResponse>, Error>, Fatal> {
        let mut budget = ByteBudget::new(bytes_max);
        let response =
            self.read_txn(request, &mut |range| self.range_into(range, &mut budget).map(checked))?;
        Ok(response.and_then(|response| budget.finish(response)))
    }

    /// Like [`StoreView::txn`], for a transaction whose size [`StoreView::txn_within`] has returned. The response lacks the rows,
    /// which are returned in its order.
    ///
    /// # Errors
    /// As [`StoreView::txn`].
    pub fn select_txn(
        &self,
        request: &TxnRequest,
    ) -> Result<Result<(TxnResponse, Vec<Selected<'_>>), Error>, Fatal> {
        let mut ranges = Vec::new();
        let response = self.read_txn(request, &mut |range| {
            let selected = checked(self.select(range, None)?).expect("there is no bound on rows");
            let response = RangeResponse { kvs: Vec::new(), more: selected.more(), count: selected.count() };
            ranges.push(selected.shrunk());
            Ok(response)
        })?;
        Ok(response.map(|response| (response, ranges)))
    }

    fn read_txn(
        &self,
        request: &TxnRequest,
        range: ReadRange<'_>,
    ) -> Result<Result<TxnResponse, Error>, Fatal> {
        let plan = self.plan(request)?;
        if let Err(error) = self.check_ranges(&plan) {
            return Ok(Err(error));
        }
        self.counts.txn(plan.operations());
        self.read(&plan, range).map(Ok)
    }

    fn read(&self, plan: &Plan<'_>, range: ReadRange<'_>) -> Result<TxnResponse, Fatal> {
        let step = |step: &Step<'_>| {
            Ok(match step {
                Step::Range(request) => ResponseOp::Range(range(request)?),
                Step::Txn(plan) => ResponseOp::Txn(self.read(plan, range)?),
                Step::Put(_) | Step::DeleteRange(_) => panic!("a read-only transaction contains a write"),
            })
        };
        let responses = plan.steps.iter().map(step).collect::<Result<_, Fatal>>()?;
        Ok(TxnResponse { revision: self.revision(), succeeded: plan.succeeded, responses })
    }
}

impl Store {
    /// Applies a transaction.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt. Errors for the client are in the outcome.
    pub fn txn(
        &mut self,
        request: &TxnRequest,
        lease_exists: &dyn Fn(LeaseId) -> bool,
    ) -> Result<Outcome, Fatal> {
        self.run_txn(request, lease_exists, self.has_limits())
    }

    /// Applies a revert's transaction, which no limit refuses.
    pub(crate) fn unlimited_txn(
        &mut self,
        request: &TxnRequest,
        lease_exists: &dyn Fn(LeaseId) -> bool,
    ) -> Result<Outcome, Fatal> {
        self.run_txn(request, lease_exists, false)
    }

    /// Returns whether a limit refuses a put.
    pub(crate) fn limit_refuses_put(&self, request: &PutRequest) -> Result<bool, Fatal> {
        self.exceeds_limit(std::iter::once(request))
    }

    /// Returns whether a limit refuses a transaction.
    pub(crate) fn limit_refuses_txn(&self, request: &TxnRequest) -> Result<bool, Fatal> {
        self.exceeds_limit(self.view().uncounted().plan(request)?.puts().into_iter())
    }

    fn run_txn(
        &mut self,
        request: &TxnRequest,
        lease_exists: &dyn Fn(LeaseId) -> bool,
        is_limited: bool,
    ) -> Result<Outcome, Fatal> {
        let before = self.view();
        let plan = before.plan(request)?;
        let mut checked = if is_limited && self.exceeds_limit(plan.puts().into_iter())? {
            Err(Error::NoSpace)
        } else {
            before.check_puts(&plan, &mut Vec::new(), lease_exists)?
        };
        if checked.is_ok() {
            checked = before.check_ranges(&plan);
        }
        if let Err(error) = checked {
            return Ok(Outcome::failed(error));
        }
        // Drop the view before writing. While it exists, each write would copy the map nodes that it shares.
        drop(before);
        self.reads.txn(plan.operations());
        let mut writing = self.begin_write();
        writing.changes.reserve(plan.steps.len());
        let mut response = self.execute(&plan, &mut writing)?;
        let revision = self.revision() + i64::from(!writing.changes.is_empty());
        set_revision(&mut response, revision);
        Ok(self.finish(writing, ResponseBody::Txn(response)))
    }

    fn execute(&mut self, plan: &Plan<'_>, writing: &mut WriteSet) -> Result<TxnResponse, Fatal> {
        let mut responses = Vec::with_capacity(plan.steps.len());
        for step in &plan.steps {
            responses.push(match step {
                Step::Range(request) => {
                    let view = self.view();
                    let selected =
                        view.select(request, None)?.map(|rows| rows.expect("there is no bound on rows"));
                    ResponseOp::Range(checked(writing.response.read(selected)?))
                }
                Step::Put(request) => {
                    let row = match plan.row_of(&request.key) {
                        Some(row) if writing.changes.is_empty() => Some(row),
                        _ => self.index(&request.key)?,
                    };
                    ResponseOp::Put(self.write_put(request, row, writing)?)
                }
                Step::DeleteRange(request) => {
                    ResponseOp::DeleteRange(self.write_delete_range(request, writing)?)
                }
                Step::Txn(plan) => ResponseOp::Txn(self.execute(plan, writing)?),
            });
        }
        Ok(TxnResponse { revision: 0, succeeded: plan.succeeded, responses })
    }
}

/// Sets the revision of a response and its nested responses, which is known only after the last operation.
fn set_revision(response: &mut TxnResponse, revision: i64) {
    response.revision = revision;
    for response in &mut response.responses {
        if let ResponseOp::Txn(nested) = response {
            set_revision(nested, revision);
        }
    }
}
