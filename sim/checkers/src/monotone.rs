//! Checks that a process's revision never decreases: a response is not older than any response that the same
//! process returned before the request was sent. This must also hold when the member reloads its store after
//! a snapshot or a defragmentation.

use std::collections::BTreeMap;

use crate::history::{Operation, Violation};

/// The rule's name.
pub const RULE: &str = "revision never decreases";

/// Checks the responses of each process, and returns their number.
///
/// # Errors
/// A revision decreased.
pub fn check(ops: &[Operation]) -> Result<usize, Violation> {
    let mut processes: BTreeMap<(u64, u64), Vec<&Operation>> = BTreeMap::new();
    for op in ops.iter().filter(|op| op.revision().is_some_and(|revision| revision > 0)) {
        processes.entry((op.member, op.boot)).or_default().push(op);
    }
    let mut checked = 0;
    for ((member, _), responses) in processes {
        checked += responses.len();
        let mut by_call = responses.clone();
        by_call.sort_by_key(|op| op.call);
        let mut by_return = responses;
        by_return.sort_by_key(|op| op.ret);
        let mut ended = by_return.into_iter().peekable();
        let mut newest = (0, 0);
        for op in by_call {
            while let Some(before) = ended.next_if(|before| before.ret < op.call) {
                newest = newest.max((before.revision().unwrap_or(0), before.number));
            }
            let revision = op.revision().unwrap_or(0);
            if revision < newest.0 {
                let what = format!("{member:x} returned revision {revision} after revision {}", newest.0);
                return Err(Violation::new(RULE, what, &[op.number, newest.1]));
            }
        }
    }
    Ok(checked)
}
