//! Go's error messages for the child processes that `lock` and `watch` run.

use std::ffi::OsStr;
use std::io::{Error, ErrorKind};
use std::process::ExitStatus;

/// Describes the exit status of a failed process.
pub(crate) fn describe(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => status.to_string(),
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
