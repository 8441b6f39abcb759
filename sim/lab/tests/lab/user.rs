//! Runs the lab as a user does: from a shell, in a directory of its own.

use std::fs;

use cairn_harness::programs;
use tempfile::TempDir;

/// One member makes a run cheap.
pub(crate) const LAB: &str = "cairn-lab --members 1";

pub(crate) struct User(TempDir);

impl User {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Runs a shell command, demands an exit code, and returns the output. `EXAMPLES` names the examples' directory.
    pub(crate) fn run(&self, code: i32, command: &str) -> String {
        let lab = programs::lab().unwrap();
        let path = format!("{}:{}", lab.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut shell = programs::command("sh");
        shell.args(["-c", command]).current_dir(&self.0).env("PATH", path);
        shell.env("EXAMPLES", concat!(env!("CARGO_MANIFEST_DIR"), "/examples"));
        let finished = programs::run(&mut shell).unwrap();
        assert_eq!(finished.code, Some(code), "{command}\n{}", finished.text());
        finished.text()
    }

    /// Returns a file of the report.
    pub(crate) fn report(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join("lab-report").join(name)).unwrap()
    }
}

#[track_caller]
pub(crate) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}
