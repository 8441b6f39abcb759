//! Runs command-line clients.
//!
//! Command lines are single strings, which [`split`] divides into arguments. The free functions use `cairnctl`, so they
//! work without etcd installed.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::Member;
use cairn_harness::programs::{self, Finished};

use crate::script::split;

/// One of the two command-line clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// The `etcdctl` on the `PATH`.
    Etcdctl,
    /// The workspace's `cairnctl`.
    Cairnctl,
}

impl Tool {
    /// Returns the client binary.
    pub fn binary(self) -> PathBuf {
        let binary = match self {
            Self::Etcdctl => programs::etcdctl(),
            Self::Cairnctl => programs::cairnctl(),
        };
        binary.expect("the client binary is available")
    }

    /// Returns a v3 command with the arguments in `line`.
    pub fn command(self, line: &str) -> Command {
        let mut command = programs::command(self.binary());
        command.env("ETCDCTL_API", "3").args(split(line));
        command
    }

    /// Returns a v3 command that is sent to `endpoint`.
    pub fn command_at(self, endpoint: &str, line: &str) -> Command {
        self.command(&format!("--endpoints={endpoint} {line}"))
    }

    /// Runs a command. Returns its standard output, or its standard error if it fails.
    ///
    /// # Errors
    /// The command fails.
    pub fn try_run(self, endpoint: &str, line: &str) -> Result<String, String> {
        run(&mut self.command_at(endpoint, line)).into_result()
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn run(self, endpoint: &str, line: &str) -> String {
        output(&mut self.command_at(endpoint, line))
    }
}

/// Returns a link to `cairnctl` with another name, such as `etcdctl`.
pub fn cairnctl_as(name: &str) -> PathBuf {
    programs::cairnctl_as(name).expect("cairnctl is available")
}

/// Runs a `cairnctl` command that must succeed, and returns its standard output.
#[track_caller]
pub fn ctl(endpoint: &str, line: &str) -> String {
    Tool::Cairnctl.run(endpoint, line)
}

/// Runs a `cairnctl` command. Returns its standard output, or its standard error if it fails.
///
/// # Errors
/// The command fails.
pub fn try_ctl(endpoint: &str, line: &str) -> Result<String, String> {
    Tool::Cairnctl.try_run(endpoint, line)
}

/// Runs a `cairnctl` command that reads `input`, such as `txn`. It must succeed.
#[track_caller]
pub fn ctl_with_input(endpoint: &str, line: &str, input: &str) {
    let finished = run_with_input(&mut Tool::Cairnctl.command_at(endpoint, line), input);
    assert!(finished.success(), "cairnctl {line}: {}", finished.text());
}

/// Enables authentication with the user `root:r`.
pub fn enable_auth(endpoint: &str) {
    for line in ["user add root:r", "user grant-role root root", "auth enable"] {
        ctl(endpoint, line);
    }
}

/// Invalidates the tokens of `root:r` by setting the same password again.
pub fn invalidate_tokens(endpoint: &str) {
    ctl_with_input(endpoint, "--user=root:r user passwd root --interactive=false", "r\n");
}

/// Returns the command with which `tool` restores a snapshot into a member's data directory.
pub fn restore_command(tool: impl AsRef<OsStr>, snapshot: &Path, member: &Member) -> Command {
    let mut command = programs::command(tool);
    command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(&member.data_dir);
    command.args(["--name", &member.name, "--initial-cluster", &member.initial_cluster]);
    command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
    command
}

/// Runs any command to completion, whatever its exit code.
#[track_caller]
pub fn run(command: &mut Command) -> Finished {
    programs::run(command).expect("the program is installed")
}

/// Like [`run`], with `input` on the command's standard input.
#[track_caller]
pub fn run_with_input(command: &mut Command, input: &str) -> Finished {
    programs::run_with_input(command, input).expect("the program is installed")
}

/// Runs any command that must succeed, and returns its standard output.
#[track_caller]
pub fn output(command: &mut Command) -> String {
    programs::output(command).expect("the command succeeds")
}
