//! Runs the operator's command, which checks, stops and starts a member on its host.
//!
//! Invariants:
//! - Facts reach the command in variables, never in its text.
//! - One command runs at a time, even if `cairnctl` was killed and its command was not. A shell around the command holds
//!   a lock on the log file for that purpose; the command's own children do not inherit the lock.

use std::fs::{File, TryLockError};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

use super::step::{Replacement, host};
use super::survey::Side;
use super::{printable, refusal};
use crate::child;
use crate::error::Outcome;

/// Runs the command `$0` as a child, while the locked file stays open as the standard input.
const WRAPPER: &str = r#"echo "--- in process group $$"; /bin/sh -c "$0" </dev/null; exit $?"#;
/// How much of the command's output is read back.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// How many lines of that output an error shows.
const LINES_SHOWN: usize = 10;

pub(super) struct Hook {
    pub(super) command: String,
    pub(super) timeout: Duration,
    /// The file for the command's output. A pipe would stay open if the command left a server running.
    pub(super) log: PathBuf,
    pub(super) side: Side,
    pub(super) has_auth: bool,
    /// Whether the new member can be verified without access to the client ports.
    pub(super) is_keys_only: bool,
}

impl Hook {
    /// Returns whether the command of an earlier run is still running.
    pub(super) fn is_busy(&self) -> Outcome<bool> {
        Ok(self.lock()?.is_none())
    }

    fn open(&self) -> Outcome<File> {
        let file = File::options().read(true).append(true).create(true).open(&self.log);
        file.map_err(|error| refusal(format!("cannot write {}: {error}", self.log.display())))
    }

    fn lock(&self) -> Outcome<Option<File>> {
        let file = self.open()?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => {
                Err(refusal(format!("cannot lock {}: {error}", self.log.display())))
            }
        }
    }

    /// Runs the command for the host of a replacement, and returns its output. `start` has an `initial_cluster`, and
    /// so has the `check` of a member that has not left yet.
    pub(super) async fn run(
        &self,
        action: &str,
        member: &Replacement,
        initial_cluster: &str,
    ) -> Outcome<String> {
        let (name, path) = (printable(&member.name), self.log.display());
        let lock = self.lock()?.ok_or_else(|| refusal(format!("another command is using {path}")))?;
        let mut log = self.open()?;
        writeln!(log, "--- {action} {name}, for {}", self.side)?;
        let start = log.metadata()?.len();
        let mut command = Command::new("/bin/sh");
        // These variables hold the operator's password, and would configure any server that the command starts.
        for (variable, _) in std::env::vars_os() {
            if ["ETCD_", "ETCDCTL_"]
                .iter()
                .any(|prefix| variable.as_encoded_bytes().starts_with(prefix.as_bytes()))
            {
                command.env_remove(variable);
            }
        }
        for (variable, value) in [
            ("ACTION", action),
            ("PROGRAM", self.side.binary()),
            ("AUTH", if self.has_auth { "true" } else { "false" }),
            ("COMPARISON", if self.is_keys_only { "keys-only" } else { "full" }),
            ("NAME", &member.name),
            ("HOST", host(&member.peer_urls)),
            ("PEER_URLS", &member.peer_urls.join(",")),
            ("CLIENT_URL", &member.client_url),
            ("INITIAL_CLUSTER", initial_cluster),
        ] {
            command.env(format!("CONVERT_{variable}"), printable(value));
        }
        // In a group of its own, the command survives Ctrl-C instead of ending halfway.
        command.args(["-c", WRAPPER, &self.command]).process_group(0);
        let mut child = command.stdin(lock).stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
        drop(command);
        let failure = match tokio::time::timeout(self.timeout, child.wait()).await {
            Ok(status) => Some(status?).filter(|status| !status.success()).map(child::describe),
            Err(_) => {
                if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
                    let _ = kill_process_group(group, Signal::KILL);
                }
                child.wait().await?;
                Some(format!("it was killed after --exec-timeout of {:?}", self.timeout))
            }
        };
        let mut output = Vec::new();
        log.seek(SeekFrom::Start(start.max(log.metadata()?.len().saturating_sub(OUTPUT_BYTES_MAX))))?;
        log.take(OUTPUT_BYTES_MAX).read_to_end(&mut output)?;
        let output = String::from_utf8_lossy(&output).into_owned();
        let Some(failure) = failure else { return Ok(output) };
        let lines: Vec<String> =
            output.lines().skip(1).map(|line| format!("\n  {}", printable(line))).collect();
        let tail = lines[lines.len().saturating_sub(LINES_SHOWN)..].concat();
        Err(refusal(format!(
            "the command of --exec failed to {action} {name}: {failure}. Remove the cause, and repeat \"convert run\". \
             The output is in {path}{tail}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hook(directory: &tempfile::TempDir, command: &str, timeout: Duration) -> Hook {
        let (command, log) =
            (format!("cd {}; {command}", directory.path().display()), directory.path().join("log"));
        Hook { command, timeout, log, side: Side::Cairn, has_auth: false, is_keys_only: false }
    }

    const LONG: Duration = Duration::from_secs(60);

    async fn until(mut condition: impl FnMut() -> bool) {
        let poll = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(LONG, poll).await.unwrap();
    }

    #[tokio::test]
    async fn facts_are_not_shell_text_and_a_failure_shows_the_output() {
        let directory = tempfile::tempdir().unwrap();
        let peer_urls = vec!["https://[::1]:2380".to_owned()];
        let member = Replacement { name: "$(exit)'".into(), peer_urls, ..Replacement::default() };
        let hook = hook(&directory, r#"echo "$CONVERT_ACTION $CONVERT_NAME $CONVERT_HOST"; exit 3"#, LONG);
        let error = hook.run("stop", &member, "").await.unwrap_err().text;
        assert!(error.contains("exit status 3") && error.ends_with("\n  stop $(exit)' ::1"), "{error}");
    }

    #[tokio::test]
    async fn a_hanging_command_is_killed() {
        let directory = tempfile::tempdir().unwrap();
        let hook = hook(&directory, "sleep 600", Duration::from_millis(50));
        assert!(
            hook.run("stop", &Replacement::default(), "").await.unwrap_err().text.contains("--exec-timeout")
        );
        until(|| !hook.is_busy().unwrap()).await;
    }

    #[tokio::test]
    async fn an_orphan_holds_the_lock_and_its_server_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let command = "wait_while() { while [ -e $1 ]; do sleep 0.02; done; }; touch server hook; wait_while server & wait_while hook";
        let (hook, member) = (hook(&directory, command, LONG), Replacement::default());
        let running = directory.path().join("hook");
        tokio::select! {
            ended = hook.run("start", &member, "") => panic!("{ended:?}"),
            () = until(|| running.exists()) => {}
        }
        assert!(hook.is_busy().unwrap());
        std::fs::remove_file(running).unwrap();
        until(|| !hook.is_busy().unwrap()).await;
    }
}
