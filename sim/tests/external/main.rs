//! Gives the same histories to our linearizability checkers and to Porcupine, whose models in `porcupine/` share no code
//! with them. Needs Go.
//!
//! A search may give up on a history. Every other pair of verdicts must be equal.

mod corruption;
mod generated;
mod recorded;
mod verdicts;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use cairn_checkers::History;
use cairn_core::rng::Rng;

use self::corruption::Corruption;
use self::verdicts::{Verdict, Verdicts};

/// The number of generated histories. `CAIRN_HISTORIES` multiplies this number and the next two.
const GENERATED: u64 = 150;
/// The test runs seeds of the core's simulation until it has reached both minimums.
const SEEDS_MIN: u64 = 6;
const UNKNOWN_WRITES_MIN: u64 = 15;
/// Each recorded history is cut at this many random times.
const CUTS: u64 = 3;
/// The number of disagreements that a failure describes.
const DESCRIBED_MAX: usize = 8;

struct Case {
    name: String,
    corruption: Option<Corruption>,
    history: History,
}

#[test]
fn porcupine_agrees_on_generated_histories() {
    let mut cases = Vec::new();
    for seed in 0..GENERATED * factor() {
        let rng = &mut Rng::new(seed);
        let history = generated::history(rng);
        add_variants(&mut cases, &format!("generated-{seed}"), history, rng);
    }
    let tally = compare(&cases);
    for corruption in Corruption::ALL {
        assert!(tally.illegal.contains_key(&corruption), "{corruption:?} never has an effect");
    }
}

#[test]
fn porcupine_agrees_on_histories_of_the_simulation() {
    let mut cases = Vec::new();
    let mut unknown_writes = 0;
    let mut seed = 0;
    while seed < SEEDS_MIN * factor() || unknown_writes < UNKNOWN_WRITES_MIN * factor() {
        seed += 1;
        assert!(seed < 10 * SEEDS_MIN * factor(), "too few writes have an unknown outcome");
        let rng = &mut Rng::new(seed);
        let whole = recorded::history(seed);
        unknown_writes += recorded::unknown_writes(&whole) as u64;
        for cut in 0..CUTS {
            add_variants(
                &mut cases,
                &format!("seed-{seed}-cut-{cut}"),
                recorded::beginning(&whole, rng),
                rng,
            );
        }
        cases.push(Case { name: format!("seed-{seed}"), corruption: None, history: whole });
    }
    println!("{seed} seeds have {unknown_writes} writes with an unknown outcome");
    compare(&cases);
}

fn factor() -> u64 {
    std::env::var("CAIRN_HISTORIES").map_or(1, |text| text.parse().expect("CAIRN_HISTORIES is a number"))
}

/// Adds a correct history, and one copy for each corruption that finds a place in it.
fn add_variants(cases: &mut Vec<Case>, name: &str, history: History, rng: &mut Rng) {
    for corruption in Corruption::ALL {
        if let Some(history) = corruption.apply(&history, rng) {
            cases.push(Case {
                name: format!("{name}-{corruption:?}"),
                corruption: Some(corruption),
                history,
            });
        }
    }
    cases.push(Case { name: name.to_owned(), corruption: None, history });
}

/// Returns the tally for the whole store.
fn compare(cases: &[Case]) -> Tally {
    let theirs = verdicts::of_porcupine(cases.iter().map(|case| &case.history));
    let mut by_revisions = Tally::default();
    let mut by_search = Tally::default();
    let mut problems = Vec::new();
    for (case, theirs) in cases.iter().zip(theirs) {
        let ours = verdicts::of_checkers(&case.history);
        by_revisions.add(case, ours.store, theirs.store);
        by_search.add(case, ours.keys, theirs.keys);
        if let Some(problem) = find_problem(case, ours, theirs) {
            problems.push((case, format!("{problem}: ours {ours:?}, Porcupine's {theirs:?}")));
        }
    }
    println!("the whole store: {by_revisions}\nsingle keys: {by_search}");
    let described: Vec<String> =
        problems.iter().take(DESCRIBED_MAX).map(|(case, problem)| save(case, problem)).collect();
    assert!(
        problems.is_empty(),
        "{} of {} histories:\n{}",
        problems.len(),
        cases.len(),
        described.join("\n")
    );
    by_revisions.assert_varied();
    by_search.assert_varied();
    by_revisions
}

fn find_problem(case: &Case, ours: Verdicts, theirs: Verdicts) -> Option<&'static str> {
    let differ = |ours, theirs| ours != theirs && ours != Verdict::Unknown && theirs != Verdict::Unknown;
    if differ(ours.store, theirs.store) {
        Some("the verdicts on the whole store differ")
    } else if differ(ours.keys, theirs.keys) {
        Some("the verdicts on single keys differ")
    } else if ours.keys == Verdict::Illegal && theirs.store == Verdict::Legal {
        Some("the search rejects a key of a legal history")
    } else if case.corruption.is_none() && ours.store != Verdict::Legal {
        Some("a correct history is rejected")
    } else {
        None
    }
}

/// Writes a history for `cairn-jepsen check`, and returns a line about it.
fn save(case: &Case, problem: &str) -> String {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.json", case.name));
    let file = std::fs::File::create(&path).expect("cargo has created the directory");
    case.history.write(file).expect("the disk has room");
    format!("{}: {problem}", path.display())
}

/// The numbers of histories with each common verdict.
#[derive(Debug, Default)]
struct Tally {
    legal: usize,
    illegal: BTreeMap<Corruption, usize>,
    undecided: usize,
}

impl Tally {
    fn add(&mut self, case: &Case, ours: Verdict, theirs: Verdict) {
        match (ours, theirs, case.corruption) {
            (Verdict::Legal, Verdict::Legal, _) => self.legal += 1,
            (Verdict::Illegal, Verdict::Illegal, Some(corruption)) => {
                *self.illegal.entry(corruption).or_default() += 1
            }
            (Verdict::Unknown, ..) | (_, Verdict::Unknown, _) => self.undecided += 1,
            _ => {}
        }
    }

    /// Agreement proves little unless both verdicts are common, and few searches give up.
    fn assert_varied(&self) {
        let illegal: usize = self.illegal.values().sum();
        let all = self.legal + illegal + self.undecided;
        assert!(self.legal >= all / 5, "too few histories are legal: {self}");
        assert!(illegal >= all / 5, "too few histories are illegal: {self}");
        assert!(self.undecided <= all / 10, "too many searches give up: {self}");
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let illegal: usize = self.illegal.values().sum();
        write!(f, "{} legal, {} undecided, {illegal} illegal: {:?}", self.legal, self.undecided, self.illegal)
    }
}
