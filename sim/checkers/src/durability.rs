//! Checks that acknowledged writes are never lost, rejected writes never take effect, and every change has
//! a cause.
//!
//! Each write has a unique value, so a change identifies its operation. A delete and a put that keeps the value
//! are located by the revision in their response. The result is the revision at which each operation took effect, which
//! other checkers use.

use std::collections::BTreeMap;

use crate::history::{Action, Body, Change, Kv, Operation, Outcome, Violation};
use crate::replay::Replay;
use crate::unclaimed::find_uncaused;

/// The rule's name.
pub const RULE: &str = "durability";

/// Returns the revision at which each operation took effect, or `None` for an operation that changed nothing.
///
/// # Errors
/// A write is lost, has the wrong revision, took effect twice, partially or despite a rejection, or was never
/// requested.
pub fn effects(ops: &[Operation], replay: &Replay) -> Result<Vec<Option<i64>>, Violation> {
    let mut effects = by_value(ops, replay)?;
    let mut claimed: BTreeMap<i64, usize> = BTreeMap::new();
    for (at, op) in ops.iter().enumerate() {
        let fail = |what: String| Err(Violation::new(RULE, what, &[op.number]));
        match &op.outcome {
            Outcome::Ok { revision, body } if op.action.writes() => {
                let acknowledged = acknowledged(op, *revision, body, replay);
                match (acknowledged, effects[at]) {
                    (Some(effect), None) => effects[at] = effect,
                    (Some(Some(effect)), Some(found)) if effect == found => {}
                    (None, None) => return fail(format!("acknowledged write lost: revision {revision}")),
                    (_, Some(found)) if found != *revision => {
                        return fail(format!("acknowledged at {revision}, applied at {found}"));
                    }
                    _ => {
                        return fail(format!("applied partially or with extra changes at {revision}"));
                    }
                }
            }
            Outcome::Ok { .. } | Outcome::Refused { .. } => {
                if let Some(found) = effects[at] {
                    return fail(format!("took effect at {found} although it was refused"));
                }
            }
            Outcome::Unknown { .. } => {
                if let Some(found) = effects[at]
                    && replay.evaluate(&op.action, found - 1).1 != replay.between(found - 1, found)
                {
                    return fail(format!("applied partially or with extra changes at {found}"));
                }
            }
        }
        if let Some(effect) = effects[at]
            && let Some(other) = claimed.insert(effect, at)
        {
            let what = format!("two operations created revision {effect}");
            return Err(Violation::new(RULE, what, &[op.number, ops[other].number]));
        }
    }
    if let Some(change) = find_uncaused(ops, &effects, replay) {
        return Err(Violation::new(RULE, format!("no request or lease explains {change:?}"), &[]));
    }
    Ok(effects)
}

/// Returns whether a change writes the value that its key already had.
fn repeats_value(change: &Change, replay: &Replay) -> bool {
    let before = replay.at(&change.key, change.revision - 1);
    before.is_some_and(|kv| Some(&kv.value) == change.value.as_ref())
}

/// Returns the revision of each operation whose value appears in a change.
fn by_value(ops: &[Operation], replay: &Replay) -> Result<Vec<Option<i64>>, Violation> {
    let mut writers: BTreeMap<&str, usize> = BTreeMap::new();
    for (at, op) in ops.iter().enumerate() {
        for value in op.action.values() {
            let before = writers.insert(value, at);
            assert!(before.is_none_or(|before| before == at), "the workload used the value {value} twice");
        }
    }
    let mut effects: Vec<Option<i64>> = vec![None; ops.len()];
    for change in replay.changes() {
        let Some(value) = &change.value else { continue };
        if repeats_value(change, replay) && ops.iter().any(|op| op.action.keeps_value_of(&change.key)) {
            continue;
        }
        let Some(at) = writers.get(value.as_str()).copied() else {
            return Err(Violation::new(RULE, format!("no request wrote {change:?}"), &[]));
        };
        match effects[at].replace(change.revision) {
            Some(before) if before != change.revision => {
                let what = format!("written twice: at {before} and by {change:?}");
                return Err(Violation::new(RULE, what, &[ops[at].number]));
            }
            _ => {}
        }
    }
    Ok(effects)
}

/// Returns the revision of an acknowledged write, `Some(None)` if it changed nothing, or `None` if the
/// changes contradict it.
fn acknowledged(op: &Operation, revision: i64, body: &Body, replay: &Replay) -> Option<Option<i64>> {
    if matches!(op.action, Action::Revoke { .. }) {
        // The response does not show whether the revocation deleted keys, so the check is only that none
        // remain.
        return replay.evaluate(&op.action, revision).1.is_empty().then_some(None);
    }
    let (expected, changes) = replay.evaluate(&op.action, revision - 1);
    let made = !changes.is_empty() && changes == replay.between(revision - 1, revision);
    if made && expected == *body {
        return Some(Some(revision));
    }
    let (_, now) = replay.evaluate(&op.action, revision);
    if now.is_empty() { Some(None) } else { made.then_some(Some(revision)) }
}

/// Checks that a member's final state is the result of the changes.
///
/// # Errors
/// A key is missing, has a different value, or should not exist.
pub fn state(kvs: &[Kv], replay: &Replay) -> Result<(), Violation> {
    let expected = replay.range(&crate::Keys::From(String::new()), i64::MAX);
    let found: BTreeMap<&str, &Kv> = kvs.iter().map(|kv| (kv.key.as_str(), kv)).collect();
    for kv in &expected {
        if found.get(kv.key.as_str()) != Some(&kv) {
            let found = found.get(kv.key.as_str());
            let what = format!("the final state has {found:?} instead of {kv:?}");
            return Err(Violation::new(RULE, what, &[]));
        }
    }
    let known: BTreeMap<&str, &Kv> = expected.iter().map(|kv| (kv.key.as_str(), kv)).collect();
    match kvs.iter().find(|kv| !known.contains_key(kv.key.as_str())) {
        Some(extra) => {
            let what = format!("the final state has {extra:?}, which was deleted or never existed");
            Err(Violation::new(RULE, what, &[]))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_value_needs_a_request_that_keeps_it() {
        let change =
            |revision| Change { revision, key: "a".to_owned(), value: Some("1".to_owned()), lease: 0 };
        let replay = Replay::new(&[change(2), change(3)]).unwrap();
        let op = |action, outcome| Operation {
            number: 1,
            client: 0,
            member: 0,
            boot: 0,
            call: 0,
            ret: 1,
            action,
            outcome,
        };
        let done = |revision| Outcome::Ok { revision, body: Body::Put { prev: None } };
        let put = Action::Put { key: "a".to_owned(), value: "1".to_owned(), lease: 0, prev_kv: false };
        let amend = Action::Amend { key: "a".to_owned(), value: None, lease: None, prev_kv: false };
        let check = |outcome| effects(&[op(put.clone(), done(2)), op(amend.clone(), outcome)], &replay);
        assert_eq!(check(done(3)), Ok(vec![Some(2), Some(3)]));
        assert_eq!(check(Outcome::Unknown { why: String::new() }), Ok(vec![Some(2), None]));
        assert!(check(Outcome::Refused { error: String::new() }).is_err());
        assert!(effects(&[op(put, done(2))], &replay).is_err());
    }
}
