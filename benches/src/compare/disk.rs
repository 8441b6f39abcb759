//! Disks that belong to the benchmark: ext4 on loop devices. They need root.
//!
//! Invariant: a shell in its own process group mounts, freezes, thaws and removes each disk. It cleans up when its input
//! ends, so a killed benchmark leaves nothing frozen or mounted.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use cairn_harness::{Member, programs};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::ChildStdout;

use super::background::disk_bytes;
use super::loads::Target;
use crate::error::BenchError;
use crate::security::Security;
use crate::testbed::Testbed;

/// A mounted file system. Dropping it removes it.
#[derive(Debug)]
pub struct Disk {
    /// The mount point.
    pub path: PathBuf,
    shell: Child,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Disk {
    /// Mounts a disk below `parent`. Its sparse image is on the file system of `backing`.
    ///
    /// # Errors
    /// The process lacks privileges, a program or a free loop device.
    pub async fn create(parent: &Path, backing: &Path) -> Result<Self, BenchError> {
        Self::start(include_str!("disk.sh"), &[parent, backing]).await
    }

    /// Starts a script that prints its mount point, and then one line for each line of its input.
    pub(crate) async fn start(script: &str, arguments: &[&Path]) -> Result<Self, BenchError> {
        let mut command = programs::command("sh");
        command.args(["-c", script, "disk"]).args(arguments);
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = command.spawn().map_err(BenchError::io("starting a shell"))?;
        let output = ChildStdout::from_std(shell.stdout.take().expect("the output is piped"));
        let replies = BufReader::new(output.map_err(BenchError::io("reading from a shell"))?).lines();
        let mut disk = Self { path: PathBuf::new(), shell, replies };
        disk.path = disk.reply("cannot mount a loop device; the row needs root and mkfs.ext4").await?.into();
        Ok(disk)
    }

    /// Blocks all writes to the file system for `time`.
    ///
    /// # Errors
    /// `fsfreeze` fails.
    pub async fn freeze(&mut self, time: Duration) -> Result<(), BenchError> {
        self.request(&time.as_secs_f64().to_string(), "cannot freeze the file system").await.map(drop)
    }

    /// Syncs the file system, and returns the bytes that the device has received so far.
    ///
    /// # Errors
    /// The sync fails, or the device has no counters.
    pub fn written_bytes(&self) -> Result<u64, BenchError> {
        programs::output(programs::command("sync").arg("--file-system").arg(&self.path))?;
        // Mounting writes too, so zero means that the kernel does not count.
        let bytes = disk_bytes(&self.path).filter(|bytes| *bytes > 0);
        bytes.ok_or_else(|| BenchError::Failed("the loop device has no statistics in /sys".to_owned()))
    }

    /// Sends a line to the script, and returns its reply.
    pub(crate) async fn request(&mut self, line: &str, failure: &str) -> Result<String, BenchError> {
        let input = self.shell.stdin.as_mut().expect("the input is piped");
        writeln!(input, "{line}").map_err(BenchError::io("writing to a shell"))?;
        self.reply(failure).await
    }

    async fn reply(&mut self, failure: &str) -> Result<String, BenchError> {
        self.replies.next_line().await.ok().flatten().ok_or_else(|| BenchError::Failed(failure.to_owned()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // `wait` closes the input first. The shell prints its own errors.
        let _ = self.shell.wait();
    }
}

/// Starts three members, each with a disk for its data directory alone. Drop the members before the disks.
pub(super) async fn start_on_disks(
    target: Target<'_>,
    backing: &Path,
) -> Result<(Vec<Disk>, Testbed), BenchError> {
    let mut disks = Vec::new();
    for _ in 0..3 {
        disks.push(Disk::create(target.parent, backing).await?);
    }
    let mut unused = disks.iter();
    let place = |member: &mut Member| {
        member.data_dir = unused.next().expect("each member has a disk").path.join("data");
        // A member that outlived a killed benchmark would keep its loop device.
        member.wrapper = ["setpriv", "--pdeathsig", "KILL"].map(str::to_owned).into();
    };
    let testbed =
        Testbed::start_with(target.binary, target.parent, disks.len(), Security::Open, place).await?;
    Ok((disks, testbed))
}
