//! How commands that we run for the user end, in Go's words.

use std::ffi::OsStr;
use std::io::{Error, ErrorKind};
use std::process::ExitStatus;

/// The end of a program that has failed.
pub(crate) fn describe(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => status.to_string(),
    }
}

/// Why a program cannot be run.
pub(crate) fn not_started(program: &OsStr, error: &Error) -> String {
    let program = program.to_string_lossy();
    match (error.kind() == ErrorKind::NotFound, program.contains('/')) {
        (true, true) => format!("fork/exec {program}: no such file or directory"),
        (true, false) => format!("exec: \"{program}\": executable file not found in $PATH"),
        (false, _) => format!("fork/exec {program}: {error}"),
    }
}
