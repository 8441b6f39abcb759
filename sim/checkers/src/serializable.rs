//! Checks serializable reads. A read may be stale, but its revision must exist, and it must match the state
//! at that revision.

use crate::history::{Operation, Outcome, Violation};
use crate::replay::Replay;
use crate::revision_order::find_contradiction;

/// The rule's name.
pub const RULE: &str = "serializable read";

/// Checks every serializable read, and returns their number.
///
/// # Errors
/// A read returned a state that never existed.
pub fn check(ops: &[Operation], replay: &Replay) -> Result<usize, Violation> {
    let mut checked = 0;
    for op in ops.iter().filter(|op| op.action.serializable()) {
        let Outcome::Ok { revision, body } = &op.outcome else { continue };
        checked += 1;
        if *revision > replay.revision() {
            let what = format!("revision {revision} does not exist, the last is {}", replay.revision());
            return Err(Violation::new(RULE, what, &[op.number]));
        }
        if let Some(expected) = find_contradiction(&op.action, body, *revision, replay) {
            let what = format!("at revision {revision} the response must be {expected:?}, not {body:?}");
            return Err(Violation::new(RULE, what, &[op.number]));
        }
    }
    Ok(checked)
}
