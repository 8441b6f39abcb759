//! Checks the whole history at the end of a run, from the clients' replies and the list of changes alone.
//!
//! These checks are independent of the checks after each step. If the two disagree, one of them has a bug.

use cairn_checkers::{
    Operation, Replay, Verdicts, Violation, append, durability, hash, lock, monotone, register,
    revision_order, serializable,
};

use crate::workload::script::ScriptHistory;

/// The step budget of the search for one key's linearization.
const SEARCH_STEPS: u64 = 50_000;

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
    let effects = durability::effects(ops, replay);
    let effects = verdicts.note("durability of acknowledged writes", "operations", effects, Vec::len)?;
    let compared = revision_order::check(ops, &effects, replay);
    verdicts.note(revision_order::RULE, "responses", compared, |count| *count)?;
    verdicts.note(serializable::RULE, "responses", serializable::check(ops, replay), |count| *count)?;
    verdicts.note(monotone::RULE, "responses", monotone::check(ops), |count| *count)?;
    verdicts.note(hash::RULE, "hashes", hash::check(ops), |count| *count)?;
    if search {
        let found = register::check(ops, SEARCH_STEPS);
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
