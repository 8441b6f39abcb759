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

const PACKAGES: [&str; 5] = ["cairn-sim", "cairn-servers", "cairn-guest", "cairn-server", "cairn-ctl"];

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
        let listed = Command::new("git")
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .current_dir(&self.source)
            .output();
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
                text.extend_from_slice(b"\nextern crate self as cairn_core;\npub mod mutant;\n");
            }
            write_changed(&self.copy.join(name), &text)?;
        }
        write_changed(&self.copy.join("core/src/mutant.rs"), SWITCH.as_bytes())?;
        Ok(places)
    }

    fn cargo(&self, arguments: &[&str]) -> Result<Vec<Value>, String> {
        let mut command = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
        command.args(arguments).arg("--message-format=json");
        command.arg("--manifest-path").arg(self.copy.join("Cargo.toml"));
        command.current_dir(&self.source).env("CARGO_TARGET_DIR", &self.builds).env_remove("RUSTFLAGS");
        let output = command.stderr(Stdio::inherit()).output().map_err(|error| format!("cargo: {error}"))?;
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
            for message in self.cargo(&["check", "--package", "cairn-server"])? {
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

    /// Builds the simulations and their programs with these mutants, numbered from 1, and returns their directory.
    ///
    /// # Errors
    /// The copy does not compile.
    pub fn build(&self, mutants: &[Mutant]) -> Result<PathBuf, String> {
        let numbered: Vec<_> = mutants.iter().enumerate().map(|(at, mutant)| (at + 1, mutant)).collect();
        self.write(&numbered)?;
        let packages = PACKAGES.map(|package| ["--package", package]);
        let messages = self.cargo(&[&["build", "--release"], packages.as_flattened()].concat())?;
        if messages.last().is_some_and(|last| last["success"] == true) {
            return Ok(self.builds.join("release"));
        }
        let errors =
            messages.iter().map(|line| &line["message"]).filter(|message| message["level"] == "error");
        Err(errors
            .filter_map(|error| error["rendered"].as_str())
            .chain(["the copy does not compile"])
            .collect())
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
