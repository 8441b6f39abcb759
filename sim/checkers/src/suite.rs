//! Runs every checker for which a history has data.

use crate::history::{Action, Operation, Violation};
use crate::recording::History;
use crate::replay::Replay;
use crate::verdict::Verdicts;
use crate::watch::Watcher;
use crate::{append, durability, hash, lifetime, lock, monotone, register, revision_order, serializable};

/// The step budget of the search for one key's linearization.
pub const SEARCH_STEPS: u64 = 50_000;

/// Checks a history and adds each checker's result to `verdicts`.
///
/// # Errors
/// Returns the first violation.
pub fn check(history: &History, verdicts: &mut Verdicts) -> Result<(), Violation> {
    let ops = &history.operations;
    let (mut replay, mut effects) = (Replay::default(), Vec::new());
    if let Some(changes) = &history.changes {
        replay = verdicts.note("order of changes", "changes", Replay::new(changes), |_| changes.len())?;
        effects = check_revisions(ops, &replay, verdicts)?;
        verdicts.note("watch", "events", check_watches(history, &replay), |count| *count)?;
    }
    let found = register::check(ops, SEARCH_STEPS);
    let what = match &found {
        Ok(found) if found.unknown > 0 => format!("keys; the search gave up on {} more", found.unknown),
        _ => "keys".to_owned(),
    };
    verdicts.note(register::RULE, &what, found, |found| found.linearizable)?;
    let leases = lifetime::check(ops, &effects, &replay, history.clocks);
    verdicts.note(crate::lease::RULE, "leases", leases, |count| *count)?;
    verdicts
        .note("append order", "transactions", append::check(&history.appends), |_| history.appends.len())?;
    let locks = history.locks.iter().try_for_each(|(name, events)| {
        lock::check(events).map_err(|found| Violation { what: format!("{name}: {}", found.what), ..found })
    });
    verdicts.note(lock::RULE, "events", locks, |()| history.locks.values().map(Vec::len).sum())
}

/// Runs the checkers that compare the responses' revisions with each other and with the changes. Returns the
/// result of [`durability::effects`].
///
/// # Errors
/// Returns the first violation.
pub fn check_revisions(
    ops: &[Operation],
    replay: &Replay,
    verdicts: &mut Verdicts,
) -> Result<Vec<Option<i64>>, Violation> {
    let effects = durability::effects(ops, replay);
    let effects = verdicts.note("durability of acknowledged writes", "operations", effects, Vec::len)?;
    let compared = revision_order::check(ops, &effects, replay);
    verdicts.note(revision_order::RULE, "responses", compared, |count| *count)?;
    verdicts.note(serializable::RULE, "responses", serializable::check(ops, replay), |count| *count)?;
    verdicts.note(monotone::RULE, "responses", monotone::check(ops), |count| *count)?;
    verdicts.note(hash::RULE, "hashes", hash::check(ops), |count| *count)?;
    Ok(effects)
}

/// Checks each stream's responses, and returns the number of events.
fn check_watches(history: &History, replay: &Replay) -> Result<usize, Violation> {
    let compactions = history.operations.iter().filter_map(|op| match op.action {
        Action::Compact { revision } => Some(revision),
        _ => None,
    });
    let compacted = compactions.max().unwrap_or(0);
    let mut events = 0;
    for (index, stream) in history.watches.iter().enumerate() {
        let mut watcher = Watcher::new(stream.request.clone());
        for response in &stream.responses {
            let checked = watcher.received(response, replay, replay.revision(), compacted);
            checked
                .map_err(|found| Violation { what: format!("stream {index}: {}", found.what), ..found })?;
        }
        events += watcher.events as usize;
    }
    Ok(events)
}
