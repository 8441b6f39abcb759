//! Checks linearizability (Herlihy and Wing 1990) in O(n log n), using the order that revisions define.
//!
//! An acknowledged operation carries its revision, so its position is known and no search is needed. Each
//! response must match the replayed state at its position, and the positions must agree with real time. An
//! operation with an unknown outcome has the position of its change, if it made one.
//!
//! Serializable reads have weaker guarantees, which [`crate::serializable`] checks.

use crate::history::{Action, Body, Keys, Operation, Outcome, Violation};
use crate::replay::Replay;

/// The rule's name.
pub const RULE: &str = "linearizability";

/// Checks a history, and returns the number of compared responses. `effects` is the result of
/// [`crate::durability::effects`].
///
/// # Errors
/// A response does not match the state at its revision, or is older than an operation that ended before its
/// request.
pub fn check(ops: &[Operation], effects: &[Option<i64>], replay: &Replay) -> Result<usize, Violation> {
    let mut compared = 0;
    for (op, effect) in ops.iter().zip(effects) {
        let Outcome::Ok { revision, body } = &op.outcome else { continue };
        if !is_checked(&op.action) {
            continue;
        }
        compared += 1;
        let state = effect.map_or(*revision, |effect| effect - 1);
        if let Some(expected) = find_contradiction(&op.action, body, state, replay) {
            let what = format!("at revision {state} the response must be {expected:?}, not {body:?}");
            return Err(Violation::new(RULE, what, &[op.number]));
        }
    }
    real_time(ops, effects)?;
    Ok(compared)
}

/// Returns whether an action's response must be linearizable and depends only on the keys.
fn is_checked(action: &Action) -> bool {
    match action {
        Action::Put { .. } | Action::Amend { .. } | Action::Delete { .. } | Action::Revoke { .. } => true,
        Action::Range { .. } | Action::Txn { .. } => !action.serializable(),
        _ => false,
    }
}

/// Returns the expected response at revision `state`, if it differs from `body`.
pub(crate) fn find_contradiction(action: &Action, body: &Body, state: i64, replay: &Replay) -> Option<Body> {
    if matches!(action, Action::Revoke { .. }) {
        return None;
    }
    if let Action::Range {
        keys: Keys::One(key),
        revision,
        count_only: false,
        keys_only: false,
        arrangement,
        ..
    } = action
        && let Body::Range { kvs, count, more: false } = body
        && arrangement.is_plain()
        && *revision <= state
    {
        // A fast path for the common case, which does not build a response.
        let at = if *revision > 0 { *revision } else { state };
        let there = replay.at(key, at);
        if kvs.first() == there && kvs.len() == usize::from(there.is_some()) && *count == kvs.len() as i64 {
            return None;
        }
    }
    let expected = replay.evaluate(action, state).0;
    (expected != *body).then_some(expected)
}

/// Checks that every operation is ordered after all operations that ended before it started.
fn real_time(ops: &[Operation], effects: &[Option<i64>]) -> Result<(), Violation> {
    let mut by_call: Vec<usize> = (0..ops.len()).collect();
    by_call.sort_by_key(|at| ops[*at].call);
    let mut by_return: Vec<usize> = (0..ops.len()).filter(|at| ops[*at].position().is_some()).collect();
    by_return.sort_by_key(|at| ops[*at].ret);
    let mut ended = by_return.into_iter().peekable();
    let mut newest = (0, None);
    for at in by_call {
        while let Some(before) = ended.next_if(|before| ops[*before].ret < ops[at].call) {
            newest = newest.max((ops[before].position().unwrap_or(0), Some(before)));
        }
        // A write needs a new revision. A read may share a revision.
        let (revision, least) = match (effects[at], ops[at].position()) {
            (Some(effect), _) => (effect, newest.0 + 1),
            (None, Some(revision)) if is_checked(&ops[at].action) => (revision, newest.0),
            _ => continue,
        };
        if revision < least {
            let before = newest.1.map_or(0, |before| ops[before].number);
            let what = format!(
                "stale response at revision {revision}: the request started after #{before} ended at revision {}",
                newest.0
            );
            return Err(Violation::new(RULE, what, &[ops[at].number, before]));
        }
    }
    Ok(())
}
