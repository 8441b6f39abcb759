//! The same seeded operations must have the same results on a simulated machine and on the host's Linux.

use std::path::Path;
use std::process::Command;

use cairn_machine::{Conditions, FileOperation};

use crate::setup::{PROBE, program, simulate};

/// The variable that overrides the number of seeds.
const SEEDS_VARIABLE: &str = "DIFFERENTIAL_SEEDS";
/// The lines that precede a difference in its description.
const CONTEXT_LINES: usize = 30;
/// The errors that the operations must meet.
const FILE_ERRORS: &str =
    "EACCES EAGAIN EBADF EBUSY EEXIST EINVAL EISDIR ENAMETOOLONG ENOENT ENOTDIR ENOTEMPTY EPERM";
const SOCKET_ERRORS: &str = "EADDRINUSE EAGAIN EBADF ECONNREFUSED ECONNRESET EEXIST EINPROGRESS EINVAL EISCONN ENOTCONN ENOTSOCK EPIPE";

#[test]
fn files_behave_as_on_linux() {
    assert_same("files", 60, None, FILE_ERRORS);
}

#[test]
fn files_in_a_directory_of_the_host_behave_as_on_linux() {
    let directory = tempfile::tempdir().unwrap();
    assert_same("files", 60, Some(directory.path()), FILE_ERRORS);
}

#[test]
fn sockets_behave_as_on_linux() {
    assert_same("sockets", 40, None, SOCKET_ERRORS);
}

#[test]
fn the_comparison_notices_a_machine_that_differs() {
    let expected = on_linux("files", "3");
    let failing = Conditions { failing: Some((FileOperation::Write, 0)), ..Conditions::default() };
    let differences = differences(&expected, &on_machine("files", "3", None, failing));
    assert!(differences.len() == 1 && differences[0].ends_with("= EIO"), "{differences:?}");
}

fn assert_same(kind: &str, seeds: u64, directory: Option<&Path>, errors: &str) {
    let seeds = std::env::var(SEEDS_VARIABLE).unwrap_or(seeds.to_string());
    let expected = on_linux(kind, &seeds);
    let differences = differences(&expected, &on_machine(kind, &seeds, directory, Conditions::default()));
    assert!(differences.is_empty(), "{} seeds differ:\n{}", differences.len(), differences.join("\n"));
    for error in errors.split(' ') {
        assert!(expected.contains(&format!("= {error}\n")), "no operation fails with {error}");
    }
}

fn on_linux(kind: &str, seeds: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(PROBE).args([kind, seeds]).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn on_machine(kind: &str, seeds: &str, directory: Option<&Path>, conditions: Conditions) -> String {
    let (finished, _) = simulate(program(PROBE, &[kind, seeds]), directory, conditions);
    finished.into_result().unwrap()
}

/// Describes the first difference of each seed.
fn differences(expected: &str, actual: &str) -> Vec<String> {
    assert_eq!(expected.matches("seed ").count(), actual.matches("seed ").count());
    let mut found = Vec::new();
    for (expected, actual) in expected.split("seed ").zip(actual.split("seed ")) {
        let expected: Vec<&str> = expected.lines().collect();
        let actual: Vec<&str> = actual.lines().collect();
        if let Some(at) = expected.iter().zip(&actual).position(|(expected, actual)| expected != actual) {
            let context = expected[at.saturating_sub(CONTEXT_LINES).max(1)..at].join("\n");
            found.push(format!(
                "seed {}:\n{context}\nLinux:   {}\nmachine: {}",
                expected[0], expected[at], actual[at]
            ));
        }
    }
    found
}
