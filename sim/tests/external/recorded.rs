//! Histories from the core's simulation.

use cairn_checkers::history::NEVER;
use cairn_checkers::{History, Operation, Outcome};
use cairn_core::rng::Rng;
use cairn_sim::Options;
use cairn_sim::cli::report::record;

const FAULT_SECONDS: u64 = 3;
/// The most operations in the beginning of a history. To reject a history, a search must try all of its orders.
const BEGINNING_MAX: usize = 150;

/// Runs a seed, and returns its operations and changes.
pub(crate) fn history(seed: u64) -> History {
    let options = Options { value_bytes: 4, ..Options::draw(seed, FAULT_SECONDS) };
    let run = record(options, String::new());
    let directory = tempfile::tempdir().expect("a temporary directory");
    run.write(directory.path()).expect("the disk has room");
    let json = std::fs::read(directory.path().join("history.json")).expect("a report has the history");
    let History { operations, changes, .. } = History::parse(&json).expect("the history is valid");
    History { operations, changes, ..History::default() }
}

/// Returns the history as it was known at a random time. The requests that were pending then have unknown outcomes.
pub(crate) fn beginning(whole: &History, rng: &mut Rng) -> History {
    let count = whole.operations.len().min(BEGINNING_MAX) as u64;
    let end = whole.operations[(count - 1 - rng.below(count.div_ceil(2))) as usize].call;
    let mut operations: Vec<Operation> =
        whole.operations.iter().filter(|op| op.call <= end).cloned().collect();
    for op in operations.iter_mut().filter(|op| op.ret > end) {
        op.ret = NEVER;
        op.outcome = Outcome::Unknown { why: "pending".to_owned() };
    }
    let revision = operations.iter().filter_map(Operation::revision).max().unwrap_or(1);
    let changes = whole.changes.iter().flatten().filter(|change| change.revision <= revision);
    History { operations, changes: Some(changes.cloned().collect()), ..History::default() }
}

pub(crate) fn unknown_writes(history: &History) -> usize {
    let writes = history.operations.iter().filter(|op| op.action.writes());
    writes.filter(|op| matches!(op.outcome, Outcome::Unknown { .. })).count()
}
