//! Inserts mutants into the copy in `target/mutants`, builds it, and finds the mutants that do not compile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::find::Mutant;
use super::instrument::{SWITCH, instrument};
use crate::tree::{self, Edited, SIMULATIONS, Tree};

const PROGRAMS: [&str; 5] = ["cairn-sim", "cairn-servers", "cairn-guest", "cairn", "cairnctl"];
/// The file that starts the tests' servers, and its test for the variables that a server must not inherit.
const HARNESS: (&str, &str) =
    ("jepsen/harness/src/programs.rs", "name.to_string_lossy().starts_with(prefix)");

/// The number and byte range of each mutant, by instrumented file.
type Places = BTreeMap<String, Vec<(usize, Range<usize>)>>;

/// An executable with tests.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TestProgram {
    /// The target's main source file, from the root.
    pub(crate) name: String,
    /// The executable.
    pub(crate) path: PathBuf,
    /// The package's directory, in which cargo would run the tests.
    pub(crate) directory: PathBuf,
}

/// Builds the simulations and their programs with these mutants, numbered from 1, and returns their directory. Also builds
/// the further `targets`, which are flags of cargo, and returns the tests among them.
///
/// # Errors
/// The copy does not compile.
pub(crate) fn programs(
    root: &Path,
    mutants: &[Mutant],
    profile: &str,
    targets: &[&str],
) -> Result<(PathBuf, Vec<TestProgram>), String> {
    let (copy, _) = write(root, &Vec::from_iter((1..).zip(mutants)))?;
    let build = |targets: &str| {
        let mut cargo = copy.cargo("build", SIMULATIONS);
        cargo.args(["--workspace", "--profile", profile]).args(targets.split(' '));
        cargo
    };
    copy.build(build(&PROGRAMS.map(|name| format!("--bin={name}")).join(" ")))?;
    let mut tests = BTreeSet::new();
    // In one command, `--tests` would override `--test`.
    for targets in targets {
        copy.build(build(targets))?;
        tests.extend(messages(build(targets))?.iter().filter_map(|line| test_program(line, &copy.sources())));
    }
    Ok((copy.programs(SIMULATIONS, profile), tests.into_iter().collect()))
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
    edited.insert(HARNESS.0.to_owned(), pass_switch_to_servers(root)?);
    tree::add_switch(root, &mut edited, "mutant", SWITCH.to_owned())?;
    Ok((Tree::write(root, "mutants", edited)?, places))
}

/// Returns the source of a harness that lets servers inherit the variables of the switch.
fn pass_switch_to_servers(root: &Path) -> Result<String, String> {
    let (file, test) = HARNESS;
    let text = tree::read(root, file)?;
    let (before, after) = text.split_once(test).ok_or(format!("{file} lacks `{test}`"))?;
    Ok(format!(r#"{before}{test} && name != "CAIRN_MUTANT" && name != "CAIRN_REACHED"{after}"#))
}

/// Returns the test executable that a message of cargo announces, if any.
fn test_program(message: &Value, sources: &Path) -> Option<TestProgram> {
    let path = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
    let source = Path::new(message["target"]["src_path"].as_str()?).strip_prefix(sources).ok()?;
    let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
    Some(TestProgram { name: source.display().to_string(), path: path.into(), directory: directory.into() })
}

/// Checks the server in the copy, and returns the compiler's errors.
fn compiler_errors(copy: &Tree) -> Result<Vec<Value>, String> {
    let mut cargo = copy.cargo("check", SIMULATIONS);
    cargo.args(["--workspace", "--bin=cairn"]);
    let lines = messages(cargo)?.into_iter();
    Ok(lines.map(|line| line["message"].clone()).filter(|message| message["level"] == "error").collect())
}

/// Runs cargo, and returns its messages.
fn messages(mut cargo: Command) -> Result<Vec<Value>, String> {
    cargo.arg("--message-format=json").stderr(Stdio::inherit());
    let output = cargo.output().map_err(|error| format!("cargo: {error}"))?;
    Ok(output.stdout.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice).collect())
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_edit_of_the_harness_still_applies() {
        syn::parse_file(&pass_switch_to_servers(tree::root()).unwrap()).unwrap();
    }

    #[test]
    fn only_an_executable_with_tests_is_a_test_program() {
        let find = |executable: Option<&str>, is_test: bool| {
            let message = json!({
                "executable": executable,
                "profile": { "test": is_test },
                "target": { "src_path": "/tree/net/src/lib.rs" },
                "manifest_path": "/tree/net/Cargo.toml",
            });
            test_program(&message, Path::new("/tree"))
        };
        let expected =
            TestProgram { name: "net/src/lib.rs".into(), path: "/a".into(), directory: "/tree/net".into() };
        assert_eq!(
            [find(Some("/a"), true), find(Some("/a"), false), find(None, true)],
            [Some(expected), None, None]
        );
    }
}
