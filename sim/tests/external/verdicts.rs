//! Asks our checkers and Porcupine for their verdicts.

use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::Command;

use cairn_checkers::{History, Replay, Violation, durability, register, revision_order, serializable, suite};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Legal,
    Illegal,
    /// The search has exhausted its budget.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Verdicts {
    /// The verdict on all responses and the list of changes.
    pub(crate) store: Verdict,
    /// The verdict on the history of each key, without the list of changes.
    pub(crate) keys: Verdict,
}

pub(crate) fn of_checkers(history: &History) -> Verdicts {
    let store = match check_revisions(history) {
        Ok(()) => Verdict::Legal,
        Err(_) => Verdict::Illegal,
    };
    let keys = match register::check(&history.operations, suite::SEARCH_STEPS) {
        Ok(summary) if summary.unknown > 0 => Verdict::Unknown,
        Ok(_) => Verdict::Legal,
        Err(_) => Verdict::Illegal,
    };
    Verdicts { store, keys }
}

/// Omits the checkers of hashes and of each member's revisions, whose rules go beyond linearizability.
fn check_revisions(history: &History) -> Result<(), Violation> {
    let ops = &history.operations;
    let replay = Replay::new(history.changes.as_deref().expect("each history has its changes"))?;
    let effects = durability::effects(ops, &replay)?;
    revision_order::check(ops, &effects, &replay)?;
    serializable::check(ops, &replay)?;
    Ok(())
}

pub(crate) fn of_porcupine<'a>(histories: impl ExactSizeIterator<Item = &'a History>) -> Vec<Verdicts> {
    let count = histories.len();
    let mut input = tempfile::tempfile().expect("a temporary file");
    for history in histories {
        history.write(&input).expect("the disk has room");
        writeln!(input).expect("the disk has room");
    }
    input.rewind().expect("a file can seek");
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/external/porcupine");
    let mut go = Command::new("go");
    go.args(["run", "-buildvcs=false", "."]).current_dir(sources).stdin(input);
    let output = go.output().expect("this test needs `go` on the PATH");
    assert!(output.status.success(), "Porcupine failed: {}", String::from_utf8_lossy(&output.stderr));
    let verdicts: Vec<Verdicts> = String::from_utf8_lossy(&output.stdout).lines().map(parse_line).collect();
    assert_eq!(verdicts.len(), count);
    verdicts
}

fn parse_line(line: &str) -> Verdicts {
    let parse = |word| match word {
        "Ok" => Verdict::Legal,
        "Illegal" => Verdict::Illegal,
        "Unknown" => Verdict::Unknown,
        _ => panic!("Porcupine printed {line:?}"),
    };
    let (store, keys) = line.split_once(' ').expect("a line has two verdicts");
    Verdicts { store: parse(store), keys: parse(keys) }
}
