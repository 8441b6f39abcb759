//! Formats the verdicts as tab-separated values. Its figures are those of each case's first round.

use std::collections::BTreeMap;

use cairn_harness::{Error, Result};

use super::known::{KNOWN, Known};
use super::limits::Measurement;
use super::server::{Role, Server};
use super::verdict::{Status, Verdict};

const ERROR_CHARS_MAX: usize = 160;

pub(super) fn head([candidate, release, etcd]: &[Server; 3]) -> String {
    let servers = format!("Candidate: {}\tRelease: {}\t{}", candidate.title, release.title, etcd.title);
    format!("Case\tCell\t{servers}\tVerdict\n")
}

/// Returns a row for each cell that was harmed on any server, and one row for all others.
pub(super) fn rows(case: &str, outcome: &Result<Verdict>) -> String {
    let verdict = match outcome {
        Ok(verdict) => verdict,
        Err(error) => return no_result(case, error),
    };
    let row = |title: &str, cell: &str| {
        let figures =
            |role| verdict.first.get(&role).map_or("not run".to_owned(), |tallies| tallies[cell].to_string());
        format!("{case}\t{title}\t{}\t{}\n", Role::ALL.map(figures).join("\t"), judgement(verdict, cell))
    };
    let is_unharmed = |cell: &&String| {
        let differs = verdict.differences.keys().any(|difference| difference.cell == **cell);
        !differs && verdict.first.values().all(|tallies| tallies[*cell].is_harmless())
    };
    let (unharmed, harmed): (Vec<_>, Vec<_>) = verdict.first[&Role::Candidate].keys().partition(is_unharmed);
    let mut text: String = harmed.iter().map(|cell| row(cell, cell)).collect();
    match unharmed[..] {
        [] => {}
        [cell] => text += &row(cell, cell),
        [cell, ..] => text += &row(&format!("{} cells", unharmed.len()), cell),
    }
    text
}

/// Returns the row of a case with absolute limits.
pub(super) fn limit_row(case: &str, outcome: &Result<Measurement>) -> String {
    let Measurement { candidate, etcd, misses } = match outcome {
        Ok(measurement) => measurement,
        Err(error) => return no_result(case, error),
    };
    let verdict =
        if misses.is_empty() { String::new() } else { format!("MISSED: {}", quote(&misses.join("; "))) };
    format!("{case}\t\t{candidate}\tnot run\t{}\t{verdict}\n", etcd.as_deref().unwrap_or("not run"))
}

fn no_result(case: &str, error: &Error) -> String {
    format!("{case}\t\t\t\t\tNO RESULT: {}\n", quote(&error.to_string()))
}

/// Returns the reasons to which the rows refer.
pub(super) fn reasons<'a>(verdicts: impl Iterator<Item = &'a Verdict>) -> String {
    let statuses: Vec<&Status> = verdicts.flat_map(|verdict| verdict.differences.values()).collect();
    let used = KNOWN.iter().filter(|known| statuses.contains(&&Status::Known(known)));
    used.map(|known| format!("# Reason {}: {}\n", number(known), known.reason)).collect()
}

fn judgement(verdict: &Verdict, cell: &str) -> String {
    let mut harms: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (difference, status) in verdict.differences.iter().filter(|(difference, _)| difference.cell == cell) {
        let than = difference.than.name();
        let label = match status {
            Status::Worse => format!("WORSE than {than}"),
            Status::Known(known) => format!("worse than {than} for reason {}", number(known)),
            Status::NotRepeated => format!("not repeatably worse than {than}"),
        };
        harms.entry(label).or_default().push(difference.harm.to_string());
    }
    let mut parts: Vec<String> =
        harms.iter().map(|(label, harms)| format!("{label}: {}", harms.join(", "))).collect();
    let error = &verdict.first[&Role::Candidate][cell].error;
    if !error.is_empty() && verdict.worse().any(|difference| difference.cell == cell) {
        parts.push(quote(error));
    }
    parts.join("; ")
}

fn number(known: &Known) -> usize {
    KNOWN.iter().take_while(|earlier| *earlier != known).count() + 1
}

fn quote(error: &str) -> String {
    let start: String = error.chars().take(ERROR_CHARS_MAX).collect();
    format!("`{}`", start.replace(['\n', '\t', '`'], " "))
}
