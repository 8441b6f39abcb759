//! Writes a copy of the workspace with all bugs to `target/planted`, and builds it.
//!
//! The copy has its own build directories. Cargo would mistake its packages for the workspace's, and could put a
//! switch into a server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::catalog::Bug;
use crate::edit;

const ADVICE: &str = "The edits of these injected bugs no longer fit the source. Change each edit so that it makes the \
    same mistake in the new code, and check it with `cargo planted NAME`. See sim/bugs/README.md.";

/// The copy of the workspace.
#[derive(Debug)]
pub(crate) struct PatchedCopy {
    root: PathBuf,
    directory: PathBuf,
}

impl PatchedCopy {
    /// Brings the copy up to date. Unchanged files keep their times, so that cargo does not rebuild them.
    pub(crate) fn write(root: &Path, bugs: &[Bug]) -> Result<Self, String> {
        let directory = root.join("target/planted");
        let tree = directory.join("tree");
        let mut files = BTreeMap::new();
        for name in list_files(root)? {
            // Git also lists a file whose deletion is not staged.
            files.extend(fs::read(root.join(&name)).map(|bytes| (tree.join(name), bytes)));
        }
        files.extend(
            patched_files(root, bugs)?.into_iter().map(|(name, text)| (tree.join(name), text.into())),
        );
        synchronize(&tree, &files).map_err(|error| format!("{}: {error}", tree.display()))?;
        Ok(Self { root: root.to_owned(), directory })
    }

    /// Builds the simulator as `cargo sim` does, and returns its path.
    pub(crate) fn build_simulator(&self) -> Result<PathBuf, String> {
        Ok(self.build_release(&["cairn-sim"])?.join("cairn-sim"))
    }

    /// Builds the simulation of whole servers and its programs, and returns their directory.
    pub(crate) fn build_servers(&self) -> Result<PathBuf, String> {
        self.build_release(&["cairn-servers", "cairn-guest", "cairn-server", "cairn-ctl"])
    }

    fn build_release(&self, packages: &[&str]) -> Result<PathBuf, String> {
        let mut cargo = self.cargo("build", "madsim");
        cargo.arg("--release").args(packages.iter().map(|package| format!("--package={package}")));
        build(cargo).map(|()| self.directory.join("madsim/release"))
    }

    /// Returns a `cargo test` command for the copy.
    pub(crate) fn cargo_test(&self) -> Command {
        self.cargo("test", "tests")
    }

    fn cargo(&self, verb: &str, builds: &str) -> Command {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args([verb, "--quiet", "--manifest-path"]).arg(self.directory.join("tree/Cargo.toml"));
        cargo.arg("--target-dir").arg(self.directory.join(builds));
        // The variable would override the flag that the simulations need.
        cargo.current_dir(&self.root).env_remove("RUSTFLAGS");
        cargo
    }
}

/// Runs a build, which prints its own errors.
pub(crate) fn build(mut cargo: Command) -> Result<(), String> {
    match cargo.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(
            "The copy in target/planted/tree does not compile. If the workspace does, correct the edit in \
                      sim/bugs that changes the reported line."
                .to_owned(),
        ),
        Err(error) => Err(format!("cargo: {error}")),
    }
}

/// Returns the files in which the copy differs from the workspace.
pub(crate) fn patched_files<'a>(root: &Path, bugs: &'a [Bug]) -> Result<BTreeMap<&'a str, String>, String> {
    let read = |path: &str| fs::read_to_string(root.join(path)).map_err(|error| format!("{path}: {error}"));
    let (mut changes, mut errors) = (BTreeMap::new(), Vec::new());
    for (number, bug) in bugs.iter().enumerate() {
        let switch = format!("cairn_core::planted::on({number})");
        for edit in &bug.edits {
            let source = read(&edit.path).map_err(|error| format!("{}: {error}", edit.place));
            match source.and_then(|source| Ok((edit.locate(&source, &switch)?, source))) {
                Ok((splices, source)) => {
                    changes.entry(edit.path.as_str()).or_insert((source, Vec::new())).1.extend(splices);
                }
                Err(error) => errors.push(format!("{error} ({})", bug.name)),
            }
        }
    }
    let mut files = BTreeMap::new();
    for (path, (source, splices)) in changes {
        match edit::apply(&source, splices) {
            Ok(text) => drop(files.insert(path, format!("#![allow(unused, missing_docs)] {text}"))),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(format!("{}\n{ADVICE}", errors.join("\n")));
    }
    let names: Vec<&str> = bugs.iter().map(|bug| bug.name.as_str()).collect();
    let switch = include_str!("../switch.rs.in");
    let core = files.remove("core/src/lib.rs").map_or_else(|| read("core/src/lib.rs"), Ok)?;
    files.extend([
        ("core/src/lib.rs", core + "extern crate self as cairn_core;\npub mod planted;\n"),
        ("core/src/planted.rs", format!("{switch}\n/// All bugs.\npub const NAMES: &[&str] = &{names:?};\n")),
        ("sim/src/planted/switch.rs", "pub use cairn_core::planted::{NAMES, plant};\n".to_owned()),
    ]);
    Ok(files)
}

/// Returns the files of the workspace that git does not ignore.
fn list_files(root: &Path) -> Result<Vec<String>, String> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(root);
    let output = git.output().map_err(|error| format!("git: {error}"))?;
    if !output.status.success() {
        return Err(format!("git: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect())
}

/// Makes `files` the only files below `tree`.
fn synchronize(tree: &Path, files: &BTreeMap<PathBuf, Vec<u8>>) -> io::Result<()> {
    fs::create_dir_all(tree)?;
    let mut directories = vec![tree.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                directories.push(entry.path());
            } else if !files.contains_key(&entry.path()) {
                fs::remove_file(entry.path())?;
            }
        }
    }
    for (path, bytes) in files {
        if !fs::read(path).is_ok_and(|old| old == *bytes) {
            fs::create_dir_all(path.parent().unwrap_or(tree))?;
            fs::write(path, bytes)?;
        }
    }
    Ok(())
}
