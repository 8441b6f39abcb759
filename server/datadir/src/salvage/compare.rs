//! Decides which result a comparison had originally.
//!
//! The result is certain if nothing that it depends on may differ from the original. Otherwise it is a guess, which relies
//! on clients comparing what they have read: a revision is taken as current, unless it is impossible or known to be
//! outdated.

use std::cmp::Ordering;

use bytes::Bytes;
use cairn_core::api::{Compare, CompareResult, CompareTarget, RangeRequest};
use cairn_core::error::Fatal;
use cairn_core::mvcc::{RangeOutcome, StoreView};
use cairn_core::types::{KeyRange, KeyValue};

use super::keys::{Belief, Cause, Keys};
use super::shift::Shift;

/// The original result of one or more comparisons.
#[derive(Clone, Copy, Debug)]
pub(super) struct Verdict {
    pub(super) holds: bool,
    pub(super) is_certain: bool,
}

impl Verdict {
    pub(super) const TRUE: Self = Self { holds: true, is_certain: true };

    /// Returns the verdict on both comparisons together. One certain failure decides it.
    pub(super) fn and(self, other: Self) -> Self {
        let fails = |verdict: Self| verdict.is_certain && !verdict.holds;
        let is_certain = self.is_certain && other.is_certain || fails(self) || fails(other);
        Self { holds: self.holds && other.holds, is_certain }
    }
}

/// The state of a replay before an entry, and what is known about the original state.
pub(super) struct Evidence<'a> {
    pub(super) view: StoreView,
    pub(super) keys: &'a mut Keys,
    pub(super) shift: &'a mut Shift,
}

/// Which revision of a key is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Created,
    Modified,
}

impl Evidence<'_> {
    /// Returns the original result of a comparison.
    pub(super) fn judge(&mut self, compare: &Compare) -> Result<Verdict, Fatal> {
        let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        let found = self.read(&range, matches!(compare.target, CompareTarget::Value(_)))?;
        let mut verdict = Verdict::TRUE;
        for current in &found {
            verdict = verdict.and(self.judge_key(compare, current));
        }
        // An empty range counts as one missing key.
        if found.is_empty() {
            verdict.holds = match compare.target {
                CompareTarget::Value(_) => false,
                CompareTarget::Version(number)
                | CompareTarget::Create(number)
                | CompareTarget::Mod(number)
                | CompareTarget::Lease(number) => satisfies(compare.result, 0.cmp(&number)),
            };
        }
        verdict.is_certain &= compare.range_end.is_empty() || !self.keys.may_differ_in_existence();
        Ok(verdict)
    }

    /// Returns the keys of a range. A single key is returned even if it is missing, with the version 0.
    pub(super) fn read(&self, range: &KeyRange, with_values: bool) -> Result<Vec<KeyValue>, Fatal> {
        let range_end = match range {
            KeyRange::Single(_) => Bytes::new(),
            KeyRange::HalfOpen(_, end) => end.clone(),
            KeyRange::From(_) => Bytes::from_static(b"\0"),
        };
        let key = range.start().clone();
        let request = RangeRequest { key, range_end, keys_only: !with_values, ..RangeRequest::default() };
        let Ok(RangeOutcome::Done(mut response)) = self.view.range(&request, None)? else {
            unreachable!("a range without a revision and without a bound has a response")
        };
        if response.kvs.is_empty() && request.range_end.is_empty() {
            response.kvs.push(KeyValue { key: request.key, ..KeyValue::default() });
        }
        Ok(response.kvs)
    }

    fn judge_key(&mut self, compare: &Compare, current: &KeyValue) -> Verdict {
        let result = compare.result;
        match &compare.target {
            CompareTarget::Mod(required) => self.judge_revision(current, Field::Modified, result, *required),
            CompareTarget::Create(required) => {
                self.judge_revision(current, Field::Created, result, *required)
            }
            CompareTarget::Version(required) => self.judge_version(current, result, *required),
            CompareTarget::Value(required) => self.judge_value(current, result, required),
            CompareTarget::Lease(required) => Verdict {
                holds: satisfies(result, current.lease.cmp(required)),
                is_certain: !self.keys.track(current).doubt.latest,
            },
        }
    }

    fn judge_revision(
        &mut self,
        current: &KeyValue,
        field: Field,
        result: CompareResult,
        required: i64,
    ) -> Verdict {
        let is_unknown = self.keys.is_unknown(&current.key);
        let Self { view, keys, shift } = self;
        let key = keys.track(current);
        let (own, belief, replaced) = match field {
            Field::Created => (current.create_revision, &mut key.created, &[][..]),
            Field::Modified => (current.mod_revision, &mut key.modified, &key.replaced[..]),
        };
        // A comparison with 0 asks only whether the key exists.
        let is_doubtful = key.doubt.latest || key.doubt.creation && field == Field::Created && required > 0;
        let bounds = shift.bounds(own);
        let order = bounds.start().cmp(&required);
        if !is_doubtful && order == bounds.end().cmp(&required) {
            return Verdict { holds: satisfies(result, order), is_certain: true };
        }

        let estimate = shift.estimate(own);
        let unseen_after = if is_unknown { Some(0) } else { shift.exact_through() };
        let is_own = bounds.contains(&required);
        let is_unseen = is_doubtful
            && unseen_after.is_some_and(|after| after < required)
            && required <= shift.highest(view.revision());
        let earlier = replaced.iter().rev().map(|revision| shift.estimate(*revision));
        let is_replaced = !shift.is_unbounded()
            && estimate != required
            && earlier.take_while(|revision| *revision >= required).any(|revision| revision == required);
        let is_outdated = required < belief.floor.max(1) || is_replaced;
        if result == CompareResult::Equal && !is_outdated && (is_own || is_unseen) {
            *belief = Belief { floor: required, is_assumed: true };
            if is_own {
                shift.record_match(own, required);
            } else {
                key.cause.get_or_insert(Cause::Unseen(required));
            }
        }
        let believed = if belief.is_assumed { belief.floor } else { estimate };
        // The estimate may be a revision that is known to be outdated.
        let order = if believed == required && own > 0 && is_outdated && !belief.is_assumed {
            Ordering::Greater
        } else {
            believed.cmp(&required)
        };
        Verdict { holds: satisfies(result, order), is_certain: false }
    }

    fn judge_version(&mut self, current: &KeyValue, result: CompareResult, required: i64) -> Verdict {
        let missed_max =
            if self.keys.is_unknown(&current.key) { i64::MAX } else { self.shift.unknown_entries() };
        let key = self.keys.track(current);
        let is_doubtful = key.doubt.latest || key.doubt.creation && required > 0;
        let missed = required.saturating_sub(current.version);
        if is_doubtful && result == CompareResult::Equal && (key.missed_puts..=missed_max).contains(&missed) {
            key.missed_puts = missed;
        }
        let believed = current.version.saturating_add(key.missed_puts);
        Verdict { holds: satisfies(result, believed.cmp(&required)), is_certain: !is_doubtful }
    }

    fn judge_value(&mut self, current: &KeyValue, result: CompareResult, required: &Bytes) -> Verdict {
        let doubt = self.keys.track(current).doubt;
        let lost_len = self.keys.lost_len(&current.key);
        if let (Some(len), CompareResult::Equal | CompareResult::NotEqual) = (lost_len, result) {
            // The replay has an outdated value or none, so only the length is evidence.
            let is_equal = len == required.len() && (len == 0 || *required != current.value);
            let is_certain = len != required.len() && !doubt.latest;
            return Verdict { holds: is_equal == (result == CompareResult::Equal), is_certain };
        }
        let holds = current.version > 0 && satisfies(result, current.value.cmp(required));
        Verdict { holds, is_certain: !doubt.value }
    }
}

fn satisfies(result: CompareResult, order: Ordering) -> bool {
    match result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}
