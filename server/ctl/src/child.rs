//! Go's error messages for the child processes that `lock` and `watch` run.

use std::ffi::OsStr;
use std::io::{Error, ErrorKind};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use crate::compat::Compat;

/// Go's names of the signals that usually end a process.
const SIGNALS: [(i32, &str); 8] = [
    (1, "hangup"),
    (2, "interrupt"),
    (3, "quit"),
    (6, "aborted"),
    (9, "killed"),
    (11, "segmentation fault"),
    (13, "broken pipe"),
    (15, "terminated"),
];

/// Describes the exit status of a failed process.
pub(crate) fn describe(status: ExitStatus) -> String {
    match (status.code(), SIGNALS.iter().find(|(number, _)| status.signal() == Some(*number))) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some((_, name))) if Compat::V3_4.applies() => format!("signal: {name}"),
        (None, _) => status.to_string(),
    }
}

/// Describes why a process could not be started.
pub(crate) fn not_started(program: &OsStr, error: &Error) -> String {
    let program = program.to_string_lossy();
    match (error.kind() == ErrorKind::NotFound, program.contains('/')) {
        (true, true) => format!("fork/exec {program}: no such file or directory"),
        (true, false) => format!("exec: \"{program}\": executable file not found in $PATH"),
        (false, _) => format!("fork/exec {program}: {error}"),
    }
}
