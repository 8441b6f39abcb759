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

use crate::history::{Action, Body, Keys, Kv, Operation, Outcome, Violation};
use crate::wgl::{Call, Spec, Verdict, search};

/// The rule's name.
pub const RULE: &str = "linearizability of a key";

/// An operation's effect on one key, or its observation of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Writes this value with this lease.
    Put(String, i64),
    /// Writes an existing key, which keeps its value or its lease where that is `None`.
    Amend(Option<String>, Option<i64>),
    /// Deletes the key. The flag says whether the key existed, if the response shows that.
    Delete(Option<bool>),
    /// Reads this version of the key.
    Read(Option<Kv>),
    /// Deletes the key if it is still attached to this lease.
    Expire(i64),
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
    value: Option<String>,
    version: i64,
    lease: i64,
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
            let Some(mut next) = execution.iter().try_fold(state.clone(), effect) else { continue };
            let changed = (&next.value, next.version) != (&state.value, state.version);
            let min_revision = state.min_revision + i64::from(changed);
            next.min_revision = match op.revision {
                Some(revision) if revision < min_revision => continue,
                Some(revision) => revision,
                None => min_revision,
            };
            if !states.contains(&next) {
                states.push(next);
            }
        }
        states
    }
}

fn effect(mut state: State, effect: &Effect) -> Option<State> {
    let gone = |state: State| State { min_revision: state.min_revision, ..State::default() };
    match effect {
        Effect::Put(value, lease) => {
            state.value = Some(value.clone());
            state.version += 1;
            state.lease = *lease;
            Some(state)
        }
        Effect::Amend(value, lease) => {
            let before = state.value?;
            state.value = Some(value.clone().unwrap_or(before));
            state.version += 1;
            state.lease = lease.unwrap_or(state.lease);
            Some(state)
        }
        Effect::Delete(existed) => match existed {
            Some(existed) if *existed != state.value.is_some() => None,
            _ => Some(gone(state)),
        },
        Effect::Read(None) => state.value.is_none().then_some(state),
        Effect::Read(Some(kv)) => {
            let same = state.value.as_ref() == Some(&kv.value) && state.version == kv.version;
            (same && state.lease == kv.lease).then_some(state)
        }
        Effect::Expire(lease) => (state.value.is_some() && state.lease == *lease).then(|| gone(state)),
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

/// Adds those of the `known` keys that an action reads or writes.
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
        Action::Txn { success, failure, .. } => {
            success.iter().chain(failure).for_each(|action| find_touched(action, known, touched));
        }
        _ => {}
    }
}

fn name_keys(action: &Action, keys: &mut BTreeSet<String>) {
    match action {
        Action::Put { key, .. } => {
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
        Outcome::Unknown { .. } => (possible_effects(&op.action, key), None),
    };
    if executions.iter().all(Vec::is_empty) {
        return found;
    }
    // The history does not show lease expiry, so a lease may expire at any time after the write, or never.
    for effect in executions.iter().flatten() {
        if let Effect::Put(_, lease) | Effect::Amend(_, Some(lease)) = effect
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
    match (action, body) {
        (Action::Put { key: written, value, lease, .. }, _) if written == key => {
            vec![Effect::Put(value.clone(), *lease)]
        }
        (Action::Amend { key: written, value, lease, .. }, _) if written == key => {
            vec![Effect::Amend(value.clone(), *lease)]
        }
        (Action::Delete { keys, prev_kv }, Body::Delete { deleted, prev }) if keys.contains(key) => {
            let existed = match keys {
                Keys::One(_) => Some(*deleted > 0),
                _ => prev_kv.then(|| prev.iter().any(|kv| kv.key == key)),
            };
            vec![Effect::Delete(existed)]
        }
        (
            Action::Range { keys, revision, limit, count_only, keys_only, arrangement, .. },
            Body::Range { kvs, .. },
        ) if keys.contains(key)
            && *revision == 0
            && *limit == 0
            && !count_only
            && !keys_only
            && arrangement.is_plain() =>
        {
            vec![Effect::Read(kvs.iter().find(|kv| kv.key == key).cloned())]
        }
        (Action::Txn { success, failure, .. }, Body::Txn { succeeded, bodies }) => {
            let branch = if *succeeded { success } else { failure };
            branch.iter().zip(bodies).flat_map(|(action, body)| observed(action, body, key)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the possible effects on a key of an action whose outcome is unknown.
fn possible_effects(action: &Action, key: &str) -> Vec<Execution> {
    match action {
        Action::Put { key: written, value, lease, .. } if written == key => {
            vec![vec![Effect::Put(value.clone(), *lease)]]
        }
        Action::Delete { keys, .. } if keys.contains(key) => vec![vec![Effect::Delete(None)]],
        Action::Amend { key: written, value, lease, .. } if written == key => {
            vec![vec![Effect::Amend(value.clone(), *lease)]]
        }
        Action::Txn { success, failure, .. } => {
            [success, failure].into_iter().flat_map(|branch| possible_sequences(branch, key)).collect()
        }
        _ => vec![Vec::new()],
    }
}

/// Returns the possible effects on a key of a branch. Each nested transaction takes either of its own branches.
fn possible_sequences(branch: &[Action], key: &str) -> Vec<Execution> {
    let mut sequences = vec![Vec::new()];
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
