//! Checks linearizability by a search, one key at a time. Linearizability is a local property (Herlihy and
//! Wing 1990), so the history is projected onto each key, which keeps the search small.
//!
//! This checker uses only the history, not the cluster's list of changes. If it disagrees with
//! `revision_order`, one of the two has a bug. Revisions still prune the search, because a response cannot
//! come from a state that is newer than its revision.
//!
//! **Invariant:** a projection only discards information, so a violation here is also a violation in the
//! whole history.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Action, Body, Compare, Keys, Kv, Operation, Outcome, Target, Violation};
use crate::replay::meets;
use crate::wgl::{Call, Spec, Verdict, search};

/// The rule's name.
pub const RULE: &str = "linearizability of a key";

/// Stands for the revision of a write with an unknown outcome, until a response shows that revision.
const UNSEEN: i64 = 0;

/// An operation's effect on one key, or its observation of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Writes a value with a lease. If either is `None`, the key must exist, and keeps that field.
    Put(Option<String>, Option<i64>),
    /// Deletes the key. The flag says whether the key existed, if the response shows that.
    Delete(Option<bool>),
    /// Reads this version of the key.
    Read(Option<Kv>),
    /// Deletes the key if it is still attached to this lease.
    Expire(i64),
    /// Takes a branch of a transaction.
    Branch {
        /// The transaction's comparisons of this key.
        compare: Vec<Compare>,
        /// Whether the transaction has further comparisons, which may have failed.
        has_others: bool,
        /// Whether the branch is that for a success.
        succeeded: bool,
    },
}

/// One possible execution of an operation: its effects in order.
pub type Execution = Vec<Effect>;

/// An operation on a key.
#[derive(Clone, Debug)]
pub struct KeyOp {
    executions: Vec<Execution>,
    revision: Option<i64>,
}

/// A key's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    /// The field `key` is empty.
    kv: Option<Kv>,
    /// A lower bound on the revision of this state.
    min_revision: i64,
}

/// The sequential specification of a key.
#[derive(Clone, Copy, Debug)]
pub struct Key;

impl Spec for Key {
    type State = State;
    type Op = KeyOp;

    fn initial(&self) -> State {
        State { min_revision: 1, ..State::default() }
    }

    fn step(&self, state: &State, op: &KeyOp) -> Vec<State> {
        let mut states: Vec<State> = Vec::new();
        for execution in &op.executions {
            let mut attempt = Attempt {
                before: state.kv.as_ref(),
                kv: state.kv.clone(),
                revision: op.revision.unwrap_or(UNSEEN),
                has_written: false,
            };
            if !execution.iter().all(|effect| attempt.apply(effect)) {
                continue;
            }
            let min_revision = state.min_revision + i64::from(attempt.has_written);
            if op.revision.is_some_and(|revision| revision < min_revision) {
                continue;
            }
            let next = State { kv: attempt.kv, min_revision: op.revision.unwrap_or(min_revision) };
            if !states.contains(&next) {
                states.push(next);
            }
        }
        states
    }
}

/// An execution in progress.
struct Attempt<'a> {
    /// The key before the operation, which all comparisons see.
    before: Option<&'a Kv>,
    kv: Option<Kv>,
    revision: i64,
    has_written: bool,
}

impl Attempt<'_> {
    /// Returns whether the effect is possible.
    fn apply(&mut self, effect: &Effect) -> bool {
        match effect {
            Effect::Put(value, lease) => {
                if self.kv.is_none() && (value.is_none() || lease.is_none()) {
                    return false;
                }
                let kv =
                    self.kv.get_or_insert_with(|| Kv { create_revision: self.revision, ..Kv::default() });
                if let Some(value) = value {
                    kv.value.clone_from(value);
                }
                kv.lease = lease.unwrap_or(kv.lease);
                kv.mod_revision = self.revision;
                kv.version += 1;
                self.has_written = true;
                true
            }
            Effect::Delete(existed) => {
                let exists = self.kv.take().is_some();
                self.has_written |= exists;
                existed.is_none_or(|existed| existed == exists)
            }
            Effect::Read(seen) => {
                if let (Some(kv), Some(seen)) = (&mut self.kv, seen) {
                    if kv.create_revision == UNSEEN {
                        kv.create_revision = seen.create_revision;
                    }
                    if kv.mod_revision == UNSEEN {
                        kv.mod_revision = seen.mod_revision;
                    }
                }
                self.kv == *seen
            }
            Effect::Expire(lease) => {
                self.has_written = true;
                self.kv.take().is_some_and(|kv| kv.lease == *lease)
            }
            Effect::Branch { compare, succeeded: true, .. } => {
                compare.iter().all(|compare| self.result(compare) != Some(false))
            }
            Effect::Branch { compare, has_others, succeeded: false } => {
                *has_others || compare.iter().any(|compare| self.result(compare) != Some(true))
            }
        }
    }

    /// Returns the result of a comparison, unless that depends on an unseen revision.
    fn result(&self, compare: &Compare) -> Option<bool> {
        match (&compare.target, self.before) {
            (Target::Create(_), Some(Kv { create_revision: UNSEEN, .. }))
            | (Target::Mod(_), Some(Kv { mod_revision: UNSEEN, .. })) => None,
            _ => Some(meets(self.before, compare)),
        }
    }
}

/// The result of a search over all keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of keys that are linearizable.
    pub linearizable: usize,
    /// The number of keys whose search exhausted its budget.
    pub unknown: usize,
}

/// Searches for a linearization of each key, with `budget` steps per key.
///
/// # Errors
/// A key has no linearization.
pub fn check(ops: &[Operation], budget: u64) -> Result<Summary, Violation> {
    let mut summary = Summary::default();
    for (key, calls) in partition(ops) {
        let (numbers, calls): (Vec<u64>, Vec<Call<KeyOp>>) = calls.into_iter().unzip();
        match search(&Key, &calls, budget) {
            Verdict::Linearizable(_) => summary.linearizable += 1,
            Verdict::Unknown => summary.unknown += 1,
            Verdict::Illegal(longest, blocked) => {
                let last = longest.last().map(|at| numbers[*at]);
                let blocked: Vec<u64> = blocked.into_iter().map(|at| numbers[at]).collect();
                let what = format!("{key:?} has no order beyond #{last:?}: none of {blocked:?} can follow");
                return Err(Violation::new(RULE, what, &blocked));
            }
        }
    }
    Ok(summary)
}

type NumberedCall = (u64, Call<KeyOp>);

/// Returns the operations on each key that any request puts.
pub fn partition(ops: &[Operation]) -> BTreeMap<String, Vec<NumberedCall>> {
    let mut keys = BTreeSet::new();
    ops.iter().for_each(|op| name_keys(&op.action, &mut keys));
    let mut partition: BTreeMap<String, Vec<NumberedCall>> =
        keys.into_iter().map(|key| (key, Vec::new())).collect();
    for op in ops {
        let mut touched = BTreeSet::new();
        find_touched(&op.action, &partition, &mut touched);
        for key in touched {
            let calls = project(op, &key);
            partition.entry(key).or_default().extend(calls);
        }
    }
    partition
}

/// Adds those of the `known` keys that an action reads, compares or writes.
fn find_touched<T>(action: &Action, known: &BTreeMap<String, T>, touched: &mut BTreeSet<String>) {
    match action {
        Action::Put { key, .. } | Action::Amend { key, .. } => {
            touched.insert(key.clone());
        }
        Action::Delete { keys, .. } | Action::Range { keys, .. } => {
            let (Keys::One(first) | Keys::Span(first, _) | Keys::From(first)) = keys;
            let from = known.range(first.clone()..).map(|(key, _)| key);
            touched.extend(from.take_while(|key| keys.contains(key)).cloned());
        }
        Action::Txn { compare, success, failure } => {
            let compared = compare.iter().map(|compare| &compare.key);
            touched.extend(compared.filter(|key| known.contains_key(*key)).cloned());
            success.iter().chain(failure).for_each(|action| find_touched(action, known, touched));
        }
        _ => {}
    }
}

fn name_keys(action: &Action, keys: &mut BTreeSet<String>) {
    match action {
        Action::Put { key, .. } | Action::Amend { key, .. } => {
            keys.insert(key.clone());
        }
        Action::Txn { success, failure, .. } => {
            success.iter().chain(failure).for_each(|action| name_keys(action, keys));
        }
        _ => {}
    }
}

/// Projects an operation onto a key. Returns no call if it does not touch the key. Otherwise returns one
/// call, and another for each lease that may expire.
fn project(op: &Operation, key: &str) -> Vec<NumberedCall> {
    let mut found = Vec::new();
    if op.action.serializable() {
        return found;
    }
    let (executions, revision) = match &op.outcome {
        Outcome::Refused { .. } => return found,
        Outcome::Ok { revision, body } => (vec![observed(&op.action, body, key)], Some(*revision)),
        Outcome::Unknown { .. } => {
            // An execution that writes nothing is the same as no execution.
            let is_write = |effect: &Effect| matches!(effect, Effect::Put(..) | Effect::Delete(_));
            let mut executions = possible_effects(&op.action, key);
            executions.retain(|execution| execution.iter().any(is_write));
            (executions, None)
        }
    };
    if executions.iter().all(Vec::is_empty) {
        return found;
    }
    // The history does not show lease expiry, so a lease may expire at any time after the write, or never.
    for effect in executions.iter().flatten() {
        if let Effect::Put(_, Some(lease)) = effect
            && *lease != 0
        {
            let executions = vec![vec![Effect::Expire(*lease)]];
            let expire =
                Call { call: op.call, ret: crate::history::NEVER, op: KeyOp { executions, revision: None } };
            found.push((op.number, expire));
        }
    }
    let ret = if revision.is_some() { op.ret } else { crate::history::NEVER };
    found.insert(0, (op.number, Call { call: op.call, ret, op: KeyOp { executions, revision } }));
    found
}

/// Returns the effects of a successful action on a key.
fn observed(action: &Action, body: &Body, key: &str) -> Execution {
    let mut effects = Vec::new();
    match (action, body) {
        (Action::Put { prev_kv, .. } | Action::Amend { prev_kv, .. }, Body::Put { prev }) => {
            let Some(put) = put_effect(action, key) else { return effects };
            effects.extend(prev_kv.then(|| read_effect(prev.as_slice(), key)));
            effects.push(put);
        }
        (Action::Delete { keys, prev_kv }, Body::Delete { deleted, prev }) if keys.contains(key) => {
            effects.extend(prev_kv.then(|| read_effect(prev, key)));
            effects.push(Effect::Delete(matches!(keys, Keys::One(_)).then_some(*deleted > 0)));
        }
        (
            Action::Range {
                keys,
                revision: 0,
                limit: 0,
                count_only: false,
                keys_only: false,
                arrangement,
                ..
            },
            Body::Range { kvs, .. },
        ) if keys.contains(key) && arrangement.is_plain() => effects.push(read_effect(kvs, key)),
        (Action::Txn { compare, success, failure }, Body::Txn { succeeded, bodies }) => {
            effects.extend(branch_effect(compare, *succeeded, key));
            let branch = if *succeeded { success } else { failure };
            effects.extend(branch.iter().zip(bodies).flat_map(|(action, body)| observed(action, body, key)));
        }
        _ => {}
    }
    effects
}

fn put_effect(action: &Action, key: &str) -> Option<Effect> {
    match action {
        Action::Put { key: written, value, lease, .. } if written == key => {
            Some(Effect::Put(Some(value.clone()), Some(*lease)))
        }
        Action::Amend { key: written, value, lease, .. } if written == key => {
            Some(Effect::Put(value.clone(), *lease))
        }
        _ => None,
    }
}

fn read_effect(kvs: &[Kv], key: &str) -> Effect {
    let found = kvs.iter().find(|kv| kv.key == key);
    Effect::Read(found.map(|kv| Kv { key: String::new(), ..kv.clone() }))
}

/// Returns `None` if the branch is possible in every state of the key.
fn branch_effect(all: &[Compare], succeeded: bool, key: &str) -> Option<Effect> {
    let own = all.iter().filter(|compare| compare.range.is_none() && compare.key == key);
    let compare: Vec<Compare> = own.cloned().collect();
    let has_others = compare.len() < all.len();
    let is_free = compare.is_empty() && (succeeded || has_others);
    (!is_free).then_some(Effect::Branch { compare, has_others, succeeded })
}

/// Returns the possible effects on a key of an action whose outcome is unknown.
fn possible_effects(action: &Action, key: &str) -> Vec<Execution> {
    match action {
        Action::Delete { keys, .. } if keys.contains(key) => vec![vec![Effect::Delete(None)]],
        Action::Txn { compare, success, failure } => {
            let mut executions = possible_sequences(branch_effect(compare, true, key), success, key);
            executions.extend(possible_sequences(branch_effect(compare, false, key), failure, key));
            executions
        }
        _ => vec![Vec::from_iter(put_effect(action, key))],
    }
}

/// Returns the possible effects on a key of a branch. Each nested transaction takes either of its own branches.
fn possible_sequences(first: Option<Effect>, branch: &[Action], key: &str) -> Vec<Execution> {
    let mut sequences = vec![Vec::from_iter(first)];
    for action in branch {
        let mut longer = Vec::new();
        for next in possible_effects(action, key) {
            for sequence in &sequences {
                let sequence = [&sequence[..], &next].concat();
                if !longer.contains(&sequence) {
                    longer.push(sequence);
                }
            }
        }
        sequences = longer;
    }
    sequences
}
