//! A child process with a log file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::error::Context as _;
use crate::{Deadline, Error, Result, TIMEOUT, block_on, http, programs};

/// The number of log lines that an error includes.
const TAIL_LINES: usize = 40;

/// A child process whose output goes to a log file. Dropping it kills the process.
///
/// Every wait for a condition fails as soon as the process exits, and its error includes the end of the log.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    /// The length of the log file before this process started.
    log_offset: usize,
}

impl Process {
    /// Starts `program` in `directory` and appends its output to `NAME.log` there.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(program: &Path, directory: &Path, name: &str, args: &[&str]) -> Result<Self> {
        let log = directory.join(format!("{name}.log"));
        Self::spawn(programs::command(program).args(args).current_dir(directory), &log)
    }

    /// Starts a command and appends its output to the file `log`.
    ///
    /// # Errors
    /// The log cannot be opened or the command cannot be started.
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let open = || File::options().create(true).append(true).open(log).context(log.display());
        Self::spawn_as_is(command.stdout(open()?).stderr(open()?), log)
    }

    /// Starts a command without redirecting its output. The caller decides what, if anything, reaches `log`.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn spawn_as_is(command: &mut Command, log: &Path) -> Result<Self> {
        let log_offset = log.metadata().map_or(0, |metadata| metadata.len() as usize);
        let child = command.spawn().context(programs::cannot_start(command))?;
        Ok(Self { child, log: log.to_owned(), log_offset })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, or `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Checks that the process is still running.
    ///
    /// # Errors
    /// The process has exited.
    pub fn check_running(&mut self) -> Result<()> {
        match self.exit_status() {
            Some(status) => Err(self.explain(Error::new(format!("the process exited early ({status})")))),
            None => Ok(()),
        }
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(&mut self, kind: Signal) {
        // Once the exit status is collected, the ID may belong to another process.
        if self.exit_status().is_none() {
            signal(self.pid(), kind);
        }
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub fn kill(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends SIGTERM, as a service manager does, and waits for the exit.
    ///
    /// # Errors
    /// The process does not exit within [`TIMEOUT`].
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM);
        self.wait_exit()
    }

    /// Waits until the process exits.
    ///
    /// # Errors
    /// The process does not exit within [`TIMEOUT`].
    pub fn wait_exit(&mut self) -> Result<ExitStatus> {
        block_on(self.wait_exit_async(TIMEOUT))
    }

    /// The async form of [`Self::wait_exit`].
    ///
    /// # Errors
    /// The process does not exit within `timeout`.
    pub async fn wait_exit_async(&mut self, timeout: Duration) -> Result<ExitStatus> {
        let deadline = Deadline::after(timeout);
        loop {
            if let Some(status) = self.exit_status() {
                return Ok(status);
            }
            deadline.pause_async("the process to exit").await.map_err(|error| self.explain(error))?;
        }
    }

    /// Waits until `/health` at the base URL `url` reports true.
    ///
    /// # Errors
    /// The process exits, or [`TIMEOUT`] passes.
    pub fn wait_healthy(&mut self, url: &str) -> Result<()> {
        block_on(self.wait_healthy_async(url, TIMEOUT)).map(drop)
    }

    /// The async form of [`Self::wait_healthy`]. Returns how long the wait took.
    ///
    /// # Errors
    /// The process exits, or `timeout` passes.
    pub async fn wait_healthy_async(&mut self, url: &str, timeout: Duration) -> Result<Duration> {
        let deadline = Deadline::after(timeout);
        loop {
            let Err(reason) = http::check_health(url).await else { return Ok(deadline.elapsed()) };
            self.check_running()?;
            let paused = deadline.pause_async("a successful health check").await;
            paused.map_err(|error| self.explain(error.with(reason)))?;
        }
    }

    /// Calls `attempt` until it returns a value.
    ///
    /// # Errors
    /// The process exits, or [`TIMEOUT`] passes.
    pub fn wait_for<T>(&mut self, what: &str, mut attempt: impl FnMut(&Self) -> Option<T>) -> Result<T> {
        let deadline = Deadline::after(TIMEOUT);
        loop {
            // Checked first, so that the last attempt sees everything that an exited process did.
            let running = self.check_running();
            if let Some(value) = attempt(self) {
                return Ok(value);
            }
            running?;
            deadline.pause(what).map_err(|error| self.explain(error))?;
        }
    }

    /// Waits until the process has logged `text`.
    ///
    /// # Errors
    /// The process exits, or [`TIMEOUT`] passes.
    pub fn wait_for_log(&mut self, text: &str) -> Result<()> {
        self.wait_for(&format!("{text:?} in the log"), |process| process.log().contains(text).then_some(()))
    }

    /// Returns what this process has logged, without the output of earlier processes in the same file.
    pub fn log(&self) -> String {
        read_log(&self.log, self.log_offset)
    }

    /// Returns the last lines of the log file under a heading.
    pub fn log_tail(&self) -> String {
        log_tail(&self.log)
    }

    fn explain(&self, error: Error) -> Error {
        error.with(self.log_tail())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Sends a signal to a process by ID. A process that no longer exists is ignored.
pub fn signal(pid: u32, kind: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, kind);
    }
}

pub(crate) fn read_log(path: &Path, offset: usize) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(bytes.get(offset..).unwrap_or_default()).into_owned()
}

pub(crate) fn log_tail(path: &Path) -> String {
    let log = read_log(path, 0);
    let lines: Vec<&str> = log.lines().collect();
    let tail = &lines[lines.len().saturating_sub(TAIL_LINES)..];
    format!("--- last {} lines of {}\n{}", tail.len(), path.display(), tail.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_fails_with_the_log_when_the_process_exits() {
        let directory = tempfile::tempdir().unwrap();
        let start = |script| Process::start(Path::new("sh"), directory.path(), "p", &["-c", script]).unwrap();
        start("echo first").wait_exit().unwrap();
        let mut process = start("echo second; exit 3");
        let error = process.wait_for_log("first").unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.contains("second"), "{error}");
        assert_eq!(process.log(), "second\n");
    }
}
