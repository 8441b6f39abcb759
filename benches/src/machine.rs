//! Describes the machine and the binaries of a measurement, which are needed to interpret its figures.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use serde::Serialize;

use crate::median::median;

/// The number of syncs in the disk measurement.
const SYNCS: usize = 200;

/// The machine, and the time and the commit of a measurement.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Machine {
    /// The date in UTC.
    pub(crate) date: String,
    /// The time of day in UTC.
    pub(crate) time: String,
    /// The commit of the working directory, with `-dirty` if there are uncommitted changes.
    pub(crate) commit: String,
    /// The processor model and the number of cores.
    pub(crate) processor: String,
    /// Memory in GiB.
    pub(crate) memory_gib: u64,
    /// The kernel release.
    pub(crate) kernel: String,
}

impl Machine {
    /// Inspects the machine. Values that cannot be determined are `unknown`.
    pub(crate) fn inspect() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name))?;
            line.split_once(':').map(|(_, value)| value.trim().to_owned())
        };
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        let model = field(&cpuinfo, "model name").unwrap_or_else(unknown);
        let memory = field(&fs::read_to_string("/proc/meminfo").unwrap_or_default(), "MemTotal");
        let kib = memory.and_then(|text| text.split(' ').next()?.parse::<u64>().ok()).unwrap_or(0);
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_else(|_| unknown());
        Self {
            date: first_line(Command::new("date").args(["-u", "+%Y-%m-%d"])),
            time: first_line(Command::new("date").args(["-u", "+%H:%M"])),
            commit: first_line(Command::new("git").args([
                "describe",
                "--always",
                "--abbrev=12",
                "--dirty",
                "--exclude=*",
            ])),
            processor: format!("{model}, {cores} cores"),
            memory_gib: kib >> 20,
            kernel: kernel.trim().to_owned(),
        }
    }
}

fn unknown() -> String {
    "unknown".to_owned()
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}

fn first_line(command: &mut Command) -> String {
    output(command).and_then(|text| text.lines().next().map(str::to_owned)).unwrap_or_else(unknown)
}

/// Returns the rest of the line that starts with `words` in a binary's `--version` output.
pub(crate) fn version(binary: &Path, words: &str) -> String {
    let text = output(Command::new(binary).arg("--version")).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix(words)).map_or_else(unknown, str::to_owned)
}

/// Returns the median time of a 4 KiB write and its sync, in microseconds.
pub(crate) fn sync_time(parent: &Path) -> std::io::Result<u64> {
    let directory = tempfile::tempdir_in(parent)?;
    let path = directory.path().join("sync");
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    let page = [7; 4096];
    // Write the file in advance, so that the measured syncs have no metadata to write.
    for at in 0..SYNCS as u64 {
        file.write_all_at(&page, at * 4096)?;
    }
    file.sync_all()?;
    let mut times = Vec::with_capacity(SYNCS);
    for at in 0..SYNCS as u64 {
        let started = Instant::now();
        file.write_all_at(&page, at * 4096)?;
        file.sync_data()?;
        times.push(started.elapsed().as_micros() as f64);
    }
    Ok(median(&times) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sync_measurement_leaves_no_files() {
        let directory = tempfile::tempdir().unwrap();
        sync_time(directory.path()).unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
