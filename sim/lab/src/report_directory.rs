//! The names of the report's files, and the preparation of their directory.
//!
//! **Invariant:** the lab changes only files with these names, in a directory that was empty or had an earlier report.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::fault::Host;
use crate::options::{COPIES_MAX, MEMBERS_MAX};

pub(crate) const STORE: &str = "store.json";
pub(crate) const TIMELINE: &str = "timeline.html";
pub(crate) const SCRIPT: &str = "replay";
/// The lab recognises a report by this start of its script.
pub(crate) const SCRIPT_HEADER: &str = "#!/bin/sh\n# Repeats a run of cairn-lab.\n";

/// Creates the directory, or removes its earlier report. Returns the canonical paths of all files that a report can have.
pub(crate) fn prepare(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    fs::create_dir_all(directory).map_err(Error::at(directory))?;
    let is_empty = fs::read_dir(directory).map_err(Error::at(directory))?.next().is_none();
    let script = fs::read(directory.join(SCRIPT)).unwrap_or_default();
    if !is_empty && !script.starts_with(SCRIPT_HEADER.as_bytes()) {
        return Err(Error::ForeignDirectory(directory.to_owned()));
    }
    let directory = directory.canonicalize().map_err(Error::at(directory))?;
    let paths: Vec<PathBuf> = names().iter().map(|name| directory.join(name)).collect();
    // The script's header stays, so that the directory is still recognised after an interrupted run.
    if !script.is_empty() {
        let stub =
            format!("{SCRIPT_HEADER}echo 'The last run was interrupted, and has no report.' >&2\nexit 2\n");
        fs::write(directory.join(SCRIPT), stub).map_err(Error::at(&directory))?;
    }
    for path in paths.iter().filter(|path| path.exists() && !path.ends_with(SCRIPT)) {
        fs::remove_file(path).map_err(Error::at(path))?;
    }
    Ok(paths)
}

fn names() -> Vec<String> {
    let mut names = [STORE, TIMELINE, SCRIPT].map(str::to_owned).to_vec();
    for copy in (1..=COPIES_MAX).map(Host::Copy) {
        names.push(format!("{}.out", copy.file_stem()));
        names.push(format!("{}.err", copy.file_stem()));
    }
    for member in (1..=MEMBERS_MAX).map(Host::Member) {
        names.push(format!("{}.log", member.file_stem()));
    }
    names
}
