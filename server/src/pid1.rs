//! A minimal init for containers.
//!
//! PID 1 inherits every orphaned process, and the kernel drops the signals that it does not handle. When
//! `cairn` is PID 1, it therefore starts the server as a child, forwards signals to it, and reaps all
//! children.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;

const FORWARDED: [i32; 6] = [SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2];
/// The time after which a server that is too frozen to keep its own deadline is killed.
const STOP_TIMEOUT: Duration = crate::signals::STOP_TIMEOUT.saturating_mul(2);

/// Returns whether this process is PID 1.
pub(crate) fn is_pid1() -> bool {
    std::process::id() == 1
}

/// Runs this binary as a child process and returns the child's exit code.
pub(crate) fn run() -> ExitCode {
    match supervise() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("cannot start the server as a child process: {error}");
            ExitCode::FAILURE
        }
    }
}

fn supervise() -> io::Result<ExitCode> {
    // Register before spawning, so that an early exit of the child is not missed.
    let mut signals = Signals::new(FORWARDED.into_iter().chain([SIGCHLD]))?;
    let mut args = std::env::args_os();
    // Spawn by the real path, which determines the name that `ps` shows.
    let mut command = Command::new(std::env::current_exe()?);
    if let Some(name) = args.next() {
        command.arg0(name);
    }
    let child = command.args(args).spawn()?;
    let child = Pid::from_child(&child);
    for signal in signals.forever() {
        if signal == SIGCHLD {
            while let Some((ended, status)) = wait(WaitOptions::NOHANG).ok().flatten() {
                if ended == child {
                    return Ok(code(status));
                }
            }
        } else if let Some(signal) = Signal::from_named_raw(signal) {
            // The child may have just exited.
            let _ = kill_process(child, signal);
            if signal == Signal::TERM {
                // This process ends with the child, so the ID cannot belong to another process by then.
                let _ = std::thread::Builder::new().spawn(move || {
                    std::thread::sleep(STOP_TIMEOUT);
                    kill_process(child, Signal::KILL)
                });
            }
        }
    }
    Ok(ExitCode::FAILURE)
}

/// Maps the child's status to an exit code. Death by SIGTERM or SIGINT is a clean stop.
fn code(status: WaitStatus) -> ExitCode {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        (_, Some(SIGTERM | SIGINT)) => ExitCode::SUCCESS,
        (_, signal) => ExitCode::from(128 + u8::try_from(signal.unwrap_or(0)).unwrap_or(0)),
    }
}
