//! A program to start, and what its process reports.

use std::fmt;
use std::path::PathBuf;

use nix::sys::signal::Signal;

/// A thread that computes for this long without a system call is in an endless loop.
pub(crate) const BUSY_SECONDS_MAX: u32 = 20;

/// A command line with its whole environment.
#[derive(Clone, Debug)]
pub struct Program {
    /// An executable of the host whose `main` begins with [`launch_if_asked`](crate::launch_if_asked).
    pub launcher: PathBuf,
    /// The path of the executable or the script on the host.
    pub path: PathBuf,
    /// The arguments after the program's name.
    pub args: Vec<String>,
    /// The names and values of the variables.
    pub env: Vec<(String, String)>,
}

/// The end of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process exited with this code.
    Code(i32),
    /// SIGTERM ended the process.
    Terminated,
    /// The simulation killed the process.
    Killed,
    /// Another signal ended the process, as after a panic. SIGXCPU stands for an endless loop.
    Crashed(i32),
    /// The process needed something that is not simulated, such as "the system call inotify_init1".
    Unsupported(String),
    /// The program could not be started, for this reason.
    NotStarted(String),
}

impl Exit {
    pub(crate) fn by_signal(signal: Signal) -> Self {
        if signal == Signal::SIGTERM { Self::Terminated } else { Self::Crashed(signal as i32) }
    }
}

/// A phrase whose subject is the process.
impl fmt::Display for Exit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(out, "exited with code {code}"),
            Self::Terminated => write!(out, "was ended by SIGTERM"),
            Self::Killed => write!(out, "was killed"),
            Self::Crashed(number) => match Signal::try_from(*number) {
                Ok(Signal::SIGXCPU) => write!(
                    out,
                    "computed for {BUSY_SECONDS_MAX} seconds without a system call; other threads cannot run during such a loop"
                ),
                Ok(signal) => write!(out, "crashed with {signal}"),
                Err(_) => write!(out, "crashed with signal {number}"),
            },
            Self::Unsupported(what) => write!(out, "was stopped, because {what} is not simulated"),
            Self::NotStarted(reason) => write!(out, "could not be started: {reason}"),
        }
    }
}

/// An event of a process.
#[derive(Clone, Debug)]
pub enum Output {
    /// The process wrote to its standard output.
    Stdout(Vec<u8>),
    /// The process wrote to its standard error.
    Stderr(Vec<u8>),
    /// The process executed a program.
    Restarted,
    /// The last event.
    Exited(Exit),
}
