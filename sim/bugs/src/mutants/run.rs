//! Runs one simulation or one test in a process, with one mutant or with none.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the real time only limits the runs")]

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// Executes its arguments, and kills their process group when the standard input closes. So no server outlives its test, and
/// no run outlives an interrupted command.
const GUARD: &str = r#"exec 3<&0; ( (read _ <&3; kill -KILL 0) >/dev/null & ); exec "$@" </dev/null 3<&-"#;

/// A seed of a simulation, or a test.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    /// A name that no other run has.
    pub(crate) name: String,
    /// The executable.
    pub(crate) program: PathBuf,
    /// The arguments.
    pub(crate) args: Vec<String>,
    /// The working directory.
    pub(crate) directory: PathBuf,
}

/// How a process has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The process has ended without a failure.
    Passed,
    /// The first failure.
    Failed(String),
    /// The process was killed at its time limit.
    TimedOut,
}

/// The result of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// How the process has ended.
    pub(crate) outcome: Outcome,
    /// The real time until the end or the first failure.
    pub(crate) time: Duration,
    /// The mutants that would have changed a step. Only the unmodified code records them.
    pub(crate) reached: BTreeSet<usize>,
}

impl Run {
    /// Runs until the first failure. Number 0 is the unmodified code.
    pub(crate) fn execute(&self, number: usize, limit: Duration) -> Record {
        let reached_file = self.reached_file();
        // An interrupted run may have left the file.
        let _ = fs::remove_file(&reached_file);
        let mut command = Command::new("sh");
        command.args(["-c", GUARD, "sh"]).arg(&self.program).args(&self.args).process_group(0);
        // With the variable CARGO, each test would check that the programs are up to date.
        command.current_dir(&self.directory).env_remove("CARGO").env("CAIRN_MUTANT", number.to_string());
        command.env("CAIRN_REACHED", &reached_file).env("LLVM_PROFILE_FILE", &reached_file);
        let start = Instant::now();
        let outcome = supervise(command, limit);
        let time = start.elapsed();
        let reached = fs::read_to_string(&reached_file).unwrap_or_default();
        let _ = fs::remove_file(&reached_file);
        Record { outcome, time, reached: reached.lines().flat_map(str::parse).collect() }
    }

    /// Simulated machines pass only files with this extension to the host, and only in the directory of `LLVM_PROFILE_FILE`.
    fn reached_file(&self) -> PathBuf {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.name);
        self.program.with_extension(format!("{hash:x}.profraw"))
    }
}

fn supervise(mut command: Command, limit: Duration) -> Outcome {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().expect("the system has a shell");
    let guard = child.stdin.take();
    let (output, (sender, failures)) = (child.stdout.take().expect("stdout is piped"), mpsc::channel());
    thread::spawn(move || {
        let mut lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
        lines.find_map(|line| parse_failure(&String::from_utf8_lossy(&line))).map(|what| sender.send(what))
    });
    let received = failures.recv_timeout(limit);
    if received != Err(RecvTimeoutError::Disconnected) {
        let _ = child.kill();
    }
    let status = child.wait().expect("the process is a child of this one");
    // An earlier drop could kill a process that has closed its output, but has not exited yet.
    drop(guard);
    match received {
        Ok(what) => Outcome::Failed(what),
        Err(RecvTimeoutError::Timeout) => Outcome::TimedOut,
        Err(RecvTimeoutError::Disconnected) if status.success() => Outcome::Passed,
        Err(RecvTimeoutError::Disconnected) => Outcome::Failed(status.to_string()),
    }
}

fn parse_failure(line: &str) -> Option<String> {
    let what = line.strip_prefix("failure ").or_else(|| line.strip_prefix("FAILED "));
    let what = what.or_else(|| Some(line.split_once("FAILED: ")?.1))?;
    Some(what.chars().take(160).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use super::*;

    /// Returns a run of a shell script, which has the run's name in `$0`.
    pub(in crate::mutants) fn script(directory: &Path, name: &str, text: &str) -> Run {
        let program = directory.join("sh");
        // Another run may have created the link.
        let _ = std::os::unix::fs::symlink("/bin/sh", &program);
        let args = ["-c", text, name].map(str::to_owned).into();
        Run { name: name.to_owned(), program, args, directory: directory.to_owned() }
    }

    #[test]
    fn the_failures_of_all_programs_are_recognized() {
        let directory = tempfile::tempdir().unwrap();
        for (text, expected) in [
            ("echo failure x", "x"),
            ("echo FAILED seed 3: x", "seed 3: x"),
            (r"printf '\377\nseed 3 FAILED: x\n'", "x"),
            ("exit 101", "exit status: 101"),
        ] {
            let record = script(directory.path(), "a", text).execute(1, Duration::MAX);
            assert_eq!(record.outcome, Outcome::Failed(expected.to_owned()));
        }
    }

    #[test]
    fn no_process_outlives_its_run() {
        let directory = tempfile::tempdir().unwrap();
        let text = "exec 4>lock; flock 4; sleep 600 & echo failure x; wait";
        let record = script(directory.path(), "a", text).execute(1, Duration::MAX);
        assert_eq!(record.outcome, Outcome::Failed("x".to_owned()));
        // The lock is free once `sleep` has ended.
        let record = script(directory.path(), "b", "flock lock true").execute(1, Duration::from_secs(60));
        assert_eq!(record.outcome, Outcome::Passed);
    }
}
