//! Writes the instrumented copy of the workspace to `target/mutants`, finds mutants that do not compile, and
//! builds the copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::find::Mutant;
use crate::instrument::{SWITCH, instrument};

/// The number and byte range of each mutant, by instrumented file.
type Places = BTreeMap<String, Vec<(usize, Range<usize>)>>;

/// The instrumented copy of the workspace.
#[derive(Debug)]
pub struct Tree {
    source: PathBuf,
    copy: PathBuf,
    builds: PathBuf,
}

/// The binaries that test a mutant.
#[derive(Debug)]
pub struct Binaries {
    /// The core's unit tests.
    pub tests: PathBuf,
    /// The model tests of `proptests`.
    pub models: PathBuf,
    /// The simulator.
    pub simulator: PathBuf,
}

fn write_changed(path: &Path, text: &[u8]) -> Result<(), String> {
    if fs::read(path).is_ok_and(|old| old == text) {
        return Ok(()); // Rewriting the file would trigger a rebuild.
    }
    let directory = path.parent().unwrap_or(path);
    let written = fs::create_dir_all(directory).and_then(|()| fs::write(path, text));
    written.map_err(|error| format!("{}: {error}", path.display()))
}

impl Tree {
    /// Returns the copy for the workspace at `source`. Nothing is written yet.
    pub fn new(source: &Path) -> Self {
        let directory = source.join("target/mutants");
        Self { source: source.to_owned(), copy: directory.join("tree"), builds: directory.join("build") }
    }

    /// Copies the workspace with the numbered mutants inserted, and returns their locations.
    fn write(&self, mutants: &[(usize, &Mutant)]) -> Result<Places, String> {
        let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(&self.source).output();
        let listed = listed.map_err(|error| format!("git: {error}"))?;
        let mut places = BTreeMap::new();
        for name in String::from_utf8_lossy(&listed.stdout).split('\0').filter(|name| !name.is_empty()) {
            let Ok(text) = fs::read(self.source.join(name)) else { continue };
            let here: Vec<_> = mutants.iter().filter(|(_, mutant)| mutant.file == name).copied().collect();
            let mut text = if here.is_empty() {
                text
            } else {
                let instrumented = instrument(&String::from_utf8_lossy(&text), &here);
                places.insert(name.to_owned(), instrumented.places);
                instrumented.text.into_bytes()
            };
            if name == "core/src/lib.rs" {
                text.extend_from_slice(b"\nmod mutant;\n");
            }
            write_changed(&self.copy.join(name), &text)?;
        }
        write_changed(&self.copy.join("core/src/mutant.rs"), SWITCH.as_bytes())?;
        Ok(places)
    }

    fn cargo(&self, arguments: &[&str]) -> Result<Vec<Value>, String> {
        let mut command = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
        // Every `--config` must precede the subcommand, because cargo ignores these if more follow it.
        command.args(["--config", "profile.release.debug=false"]);
        command.args(arguments).args(["--release", "--message-format=json"]);
        command.current_dir(&self.copy).env("CARGO_TARGET_DIR", &self.builds).env_remove("RUSTFLAGS");
        let output = command.stderr(Stdio::null()).output().map_err(|error| format!("cargo: {error}"))?;
        Ok(output
            .stdout
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect())
    }

    /// Returns the first `count` mutants of `order` that compile together.
    ///
    /// # Errors
    /// The copy cannot be written, or fails to compile for another reason.
    pub fn compiling<'a>(&self, order: &'a [Mutant], count: usize) -> Result<Vec<&'a Mutant>, String> {
        let mut broken: BTreeSet<usize> = BTreeSet::new();
        loop {
            let chosen: Vec<_> =
                order.iter().enumerate().filter(|(number, _)| !broken.contains(number)).take(count).collect();
            let numbered: Vec<_> = chosen.iter().map(|(at, mutant)| (at + 1, *mutant)).collect();
            let places = self.write(&numbered)?;
            let before = broken.len();
            let mut unexplained = None;
            for message in self.cargo(&["check", "--package", "cairn-core"])? {
                let message = &message["message"];
                if message["level"] != "error" {
                    continue;
                }
                let found = mutants_in_error(message, &places);
                if found.is_empty() && !message["spans"].as_array().is_none_or(Vec::is_empty) {
                    unexplained = message["rendered"].as_str().map(str::to_owned);
                }
                broken.extend(found.iter().map(|number| number - 1));
            }
            match unexplained {
                Some(text) if broken.len() == before => return Err(text),
                None if broken.len() == before => {
                    return Ok(numbered.into_iter().map(|(_, mutant)| mutant).collect());
                }
                _ => {}
            }
        }
    }

    /// Builds the tests and the simulator with these mutants, numbered from 1.
    ///
    /// # Errors
    /// The copy does not compile.
    pub fn build(&self, mutants: &[Mutant]) -> Result<Binaries, String> {
        let numbered: Vec<_> = mutants.iter().enumerate().map(|(at, mutant)| (at + 1, mutant)).collect();
        self.write(&numbered)?;
        let binary = |arguments: &[&str], test: bool| {
            let messages = self.cargo(arguments)?;
            let wanted = messages.iter().rev().find(|message| {
                message["executable"].is_string() && message["profile"]["test"].as_bool() == Some(test)
            });
            let path = wanted.and_then(|message| message["executable"].as_str()).map(PathBuf::from);
            path.ok_or_else(|| format!("cargo {} built no binary", arguments.join(" ")))
        };
        Ok(Binaries {
            tests: binary(&["test", "--no-run", "--lib", "--package", "cairn-core"], true)?,
            models: binary(&["test", "--no-run", "--test", "models", "--package", "cairn-proptests"], true)?,
            simulator: binary(&["build", "--package", "cairn-sim"], false)?,
        })
    }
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
