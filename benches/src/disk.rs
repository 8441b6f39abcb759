//! Disks that belong to the benchmark: ext4 on loop devices. They need root.
//!
//! Invariant: a shell in its own process group mounts, freezes, thaws and removes each disk. It cleans up when its input
//! ends, so a killed benchmark leaves nothing frozen or mounted.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use cairn_harness::programs;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::ChildStdout;

use crate::error::BenchError;

/// The size of a sector in `/sys`, which is independent of the device's sector size.
const SECTOR: u64 = 512;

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
        // Mounting writes too, so zero means that the kernel does not count.
        let bytes = synced_disk_bytes(&self.path).filter(|bytes| *bytes > 0);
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

/// Syncs the file system of `path`, and returns the bytes that all processes have written to its block device. Returns `None`
/// if there is no such device.
pub(crate) fn synced_disk_bytes(path: &Path) -> Option<u64> {
    rustix::fs::syncfs(fs::File::open(path).ok()?).ok()?;
    let device = fs::metadata(path).ok()?.dev();
    // Split the device number as glibc's `major` and `minor` do.
    let major = ((device >> 8) & 0xfff) | ((device >> 32) & !0xfff);
    let minor = (device & 0xff) | ((device >> 12) & 0xffff_ff00);
    let stat = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    let sectors: u64 = stat.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * SECTOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_without_a_block_device_has_no_byte_count() {
        assert_eq!(synced_disk_bytes(Path::new("/proc")), None);
    }
}
