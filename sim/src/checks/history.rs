//! Checks the whole history at the end of a run, from the clients' replies and the list of changes alone.
//!
//! These checks are independent of the checks after each step. If the two disagree, one of them has a bug.

use cairn_checkers::{Operation, Replay, Verdicts, Violation, append, lock, register, suite};

use crate::workload::script::ScriptHistory;

/// Checks a history. With `search`, also searches for a linearization of each key.
///
/// # Errors
/// Returns the first violation.
pub fn check(
    ops: &[Operation],
    replay: &Replay,
    search: bool,
    verdicts: &mut Verdicts,
) -> Result<(), Violation> {
    suite::check_revisions(ops, replay, verdicts)?;
    if search {
        let found = register::check(ops, suite::SEARCH_STEPS);
        verdicts.note(register::RULE, "keys", found, |found| found.linearizable)?;
    }
    Ok(())
}

/// Checks the histories of the append, lock and election scripts.
///
/// # Errors
/// Returns the first violation.
pub fn check_scripts(history: &ScriptHistory, verdicts: &mut Verdicts) -> Result<(), Violation> {
    verdicts.note("append order", "transactions", append::check(&history.appends), |count| *count)?;
    for (name, claims) in [("lock fencing", &history.lock), ("election fencing", &history.election)] {
        let events = claims.in_order();
        verdicts.note(name, "events", lock::check(&events), |()| events.len())?;
    }
    Ok(())
}
