//! A program to start, and what its process reports.

use std::path::PathBuf;

/// A command line with its whole environment.
#[derive(Clone, Debug)]
pub struct Program {
    /// The path of `cairn-guest` on the host.
    pub launcher: PathBuf,
    /// The path of the executable on the host.
    pub path: PathBuf,
    /// The arguments after the program's name.
    pub args: Vec<String>,
    /// The names and values of the variables.
    pub env: Vec<(String, String)>,
}

/// The end of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process exited with this code.
    Code(i32),
    /// SIGTERM ended the process.
    Terminated,
    /// The simulation killed the process.
    Killed,
    /// Another signal ended the process, as after a panic or an endless loop.
    Crashed(i32),
}

/// An event of a process.
#[derive(Clone, Debug)]
pub enum Output {
    /// The process wrote to its standard output.
    Stdout(Vec<u8>),
    /// The process wrote to its standard error.
    Stderr(Vec<u8>),
    /// The process executed its program again.
    Restarted,
    /// The last event.
    Exited(Exit),
}
