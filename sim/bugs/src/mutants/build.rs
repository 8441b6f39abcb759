//! Inserts mutants into the copy in `target/mutants`, and finds the mutants that do not compile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;

use super::find::Mutant;
use super::instrument::{SWITCH, instrument};
use crate::tree::{self, Edited, SIMULATIONS, Tree};

const PROGRAMS: [&str; 5] = ["cairn-sim", "cairn-servers", "cairn-guest", "cairn", "cairnctl"];

/// The number and byte range of each mutant, by instrumented file.
type Places = BTreeMap<String, Vec<(usize, Range<usize>)>>;

/// Builds the simulations and their programs with these mutants, numbered from 1, and returns their directory.
///
/// # Errors
/// The copy does not compile.
pub(crate) fn programs(root: &Path, mutants: &[Mutant], profile: &str) -> Result<PathBuf, String> {
    let (copy, _) = write(root, &Vec::from_iter((1..).zip(mutants)))?;
    let mut cargo = copy.cargo("build", SIMULATIONS);
    cargo.args(["--workspace", "--profile", profile]).args(PROGRAMS.map(|name| format!("--bin={name}")));
    copy.build(cargo)?;
    Ok(copy.programs(SIMULATIONS, profile))
}

/// Returns the first `count` mutants of `order` that compile together.
///
/// # Errors
/// The copy cannot be written, or fails to compile for another reason.
pub(crate) fn compiling<'a>(
    root: &Path,
    order: &'a [Mutant],
    count: usize,
) -> Result<Vec<&'a Mutant>, String> {
    let mut broken: BTreeSet<usize> = BTreeSet::new();
    loop {
        let chosen: Vec<_> =
            (1..).zip(order).filter(|(number, _)| !broken.contains(number)).take(count).collect();
        let (copy, places) = write(root, &chosen)?;
        let before = broken.len();
        let mut unexplained = None;
        for error in compiler_errors(&copy)? {
            let found = mutants_in_error(&error, &places);
            if found.is_empty() && !error["spans"].as_array().is_none_or(Vec::is_empty) {
                unexplained = error["rendered"].as_str().map(str::to_owned);
            }
            broken.extend(found);
        }
        if broken.len() == before {
            return match unexplained {
                Some(text) => Err(text),
                None => Ok(chosen.into_iter().map(|(_, mutant)| mutant).collect()),
            };
        }
    }
}

/// Brings the copy up to date with the numbered mutants, and returns their locations.
fn write(root: &Path, mutants: &[(usize, &Mutant)]) -> Result<(Tree, Places), String> {
    let (mut edited, mut places) = (Edited::new(), Places::new());
    for file in BTreeSet::from_iter(mutants.iter().map(|(_, mutant)| &mutant.file)) {
        let here: Vec<_> = mutants.iter().filter(|(_, mutant)| mutant.file == *file).copied().collect();
        let instrumented = instrument(&tree::read(root, file)?, &here);
        edited.insert(file.clone(), instrumented.text);
        places.insert(file.clone(), instrumented.places);
    }
    tree::add_switch(root, &mut edited, "mutant", SWITCH.to_owned())?;
    Ok((Tree::write(root, "mutants", edited)?, places))
}

/// Checks the server in the copy, and returns the compiler's errors.
fn compiler_errors(copy: &Tree) -> Result<Vec<Value>, String> {
    let mut cargo = copy.cargo("check", SIMULATIONS);
    cargo.args(["--workspace", "--bin=cairn", "--message-format=json"]).stderr(Stdio::inherit());
    let output = cargo.output().map_err(|error| format!("cargo: {error}"))?;
    let lines = output.stdout.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice::<Value>);
    Ok(lines.map(|line| line["message"].clone()).filter(|message| message["level"] == "error").collect())
}

/// Returns the innermost mutant at each span of a compiler error.
fn mutants_in_error(message: &Value, places: &Places) -> Vec<usize> {
    let spans = message["spans"].as_array().into_iter().flatten();
    let innermost = |span: &Value| {
        let start = span["byte_start"].as_u64()? as usize;
        let end = span["byte_end"].as_u64()? as usize;
        let here = places.get(span["file_name"].as_str()?)?;
        let overlapping = here.iter().filter(|(_, place)| place.start < end && start < place.end);
        overlapping.min_by_key(|(_, place)| place.len()).map(|(number, _)| *number)
    };
    spans.filter_map(innermost).collect()
}
