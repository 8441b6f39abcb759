//! Writes an edited copy of the workspace below `target`, and builds it.
//!
//! A copy has its own build directories. Cargo would mistake its packages for the workspace's, and could put a
//! switch into a server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// The start of an edited file. It has no line end, so that the file keeps its line numbers.
pub(crate) const NO_WARNINGS: &str = "#![allow(unused, missing_docs)] ";
/// The package of the core's simulation.
pub(crate) const SIMULATOR: &[&str] = &["cairn-sim"];
/// The packages of the simulation of whole servers, and of its programs.
pub(crate) const SERVERS: &[&str] = &["cairn-servers", "cairn-guest", "cairn"];
/// The build directory of the simulations.
pub(crate) const SIMULATIONS: &str = "madsim";

/// The text of the files in which a copy differs from the workspace, by their paths from the root.
pub(crate) type Edited = BTreeMap<String, String>;

/// A copy of the workspace.
#[derive(Debug)]
pub(crate) struct Tree {
    root: PathBuf,
    directory: PathBuf,
}

impl Tree {
    /// Brings the copy in `target/NAME` up to date. Unchanged files keep their times, so that cargo does not rebuild them.
    pub(crate) fn write(root: &Path, name: &str, edited: Edited) -> Result<Self, String> {
        let directory = root.join("target").join(name);
        let tree = directory.join("tree");
        let mut files = BTreeMap::new();
        let paths = list_files(root)?;
        for path in &paths {
            // Git also lists a file whose deletion is not staged.
            files.extend(fs::read(root.join(path)).map(|bytes| (tree.join(path), bytes)));
        }
        files.extend(edited.into_iter().map(|(path, text)| (tree.join(path), text.into())));
        let failed = |error| format!("{}: {error}", tree.display());
        synchronize(&tree, &files).map_err(failed)?;
        copy_permissions(root, &tree, &paths).map_err(failed)?;
        Ok(Self { root: root.to_owned(), directory })
    }

    /// Builds packages as `cargo sim` does, and returns the directory of their programs.
    pub(crate) fn build_release(&self, packages: &[&str]) -> Result<PathBuf, String> {
        let mut cargo = self.cargo("build", SIMULATIONS);
        cargo.arg("--release").args(packages.iter().map(|package| format!("--package={package}")));
        self.build(cargo).map(|()| self.programs(SIMULATIONS, "release"))
    }

    /// Returns the root of the copy's sources.
    pub(crate) fn sources(&self) -> PathBuf {
        self.directory.join("tree")
    }

    /// Returns the directory of the programs that a profile builds in the build directory `builds`.
    pub(crate) fn programs(&self, builds: &str, profile: &str) -> PathBuf {
        self.directory.join(builds).join(if profile == "dev" { "debug" } else { profile })
    }

    /// Returns a cargo command for the copy, with the build directory `builds`.
    pub(crate) fn cargo(&self, verb: &str, builds: &str) -> Command {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args([verb, "--quiet", "--manifest-path"]).arg(self.sources().join("Cargo.toml"));
        cargo.arg("--target-dir").arg(self.directory.join(builds));
        // The variable would override the flag that the simulations need.
        cargo.current_dir(&self.root).env_remove("RUSTFLAGS");
        cargo
    }

    /// Runs a build, which prints its own errors.
    pub(crate) fn build(&self, mut cargo: Command) -> Result<(), String> {
        match cargo.status() {
            Ok(status) if status.success() => Ok(()),
            Ok(_) => Err(format!(
                "The copy in {} does not compile. If the workspace does, correct the edit or the mutant in sim/bugs \
                 that changes the reported line.",
                self.sources().display()
            )),
            Err(error) => Err(format!("cargo: {error}")),
        }
    }
}

/// Returns the root of the workspace.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the package is in sim/bugs")
}

/// Returns the text of a file of the workspace.
pub(crate) fn read(root: &Path, path: &str) -> Result<String, String> {
    fs::read_to_string(root.join(path)).map_err(|error| format!("{path}: {error}"))
}

/// Adds the module of a run-time switch to the core. All packages, and the core itself, call it as `cairn_core::MODULE`.
pub(crate) fn add_switch(root: &Path, edited: &mut Edited, module: &str, text: String) -> Result<(), String> {
    const CORE: &str = "core/src/lib.rs";
    let core = edited.remove(CORE).map_or_else(|| read(root, CORE), Ok)?;
    edited.insert(CORE.to_owned(), format!("{core}extern crate self as cairn_core;\npub mod {module};\n"));
    edited.insert(format!("core/src/{module}.rs"), text);
    Ok(())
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

/// Keeps the scripts executable, which some tests start.
fn copy_permissions(root: &Path, tree: &Path, paths: &[String]) -> io::Result<()> {
    for path in paths.iter().filter(|path| tree.join(path).is_file()) {
        fs::set_permissions(tree.join(path), fs::metadata(root.join(path))?.permissions())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn an_update_keeps_the_times_of_unchanged_files_and_removes_stale_ones() {
        let tree = tempfile::tempdir().unwrap();
        let path = |name: &str| tree.path().join("src").join(name);
        let update = |files: [(&str, &str); 3]| {
            synchronize(tree.path(), &files.map(|(name, text)| (path(name), text.into())).into()).unwrap();
        };
        update([("same", "a"), ("edited", "b"), ("stale", "c")]);
        fs::File::open(path("same")).unwrap().set_modified(UNIX_EPOCH).unwrap();
        update([("same", "a"), ("edited", "B"), ("new", "d")]);
        let texts = ["same", "edited", "stale", "new"].map(|name| fs::read_to_string(path(name)).ok());
        assert_eq!(texts.each_ref().map(Option::as_deref), [Some("a"), Some("B"), None, Some("d")]);
        assert_eq!(fs::metadata(path("same")).unwrap().modified().unwrap(), UNIX_EPOCH);
    }

    #[test]
    fn a_script_stays_executable_in_the_copy() {
        let root = tempfile::tempdir().unwrap();
        assert!(Command::new("git").args(["init", "--quiet"]).arg(root.path()).status().unwrap().success());
        fs::write(root.path().join("script"), "").unwrap();
        fs::set_permissions(root.path().join("script"), fs::Permissions::from_mode(0o755)).unwrap();
        let copy = Tree::write(root.path(), "copy", Edited::new()).unwrap();
        assert_eq!(fs::metadata(copy.sources().join("script")).unwrap().permissions().mode() & 0o777, 0o755);
    }
}
