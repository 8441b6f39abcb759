//! Loads a database that fits in memory into the page cache, in the background after the start.
//!
//! After a reboot, clients list everything at once. The values lie in the order of their writes, so those lists would
//! need one small read for each value, and a disk delivers the whole file sooner than that.
//!
//! Invariant: the warm-up only fills the kernel's cache, so it may end at any point.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::driver::ReadPool;

/// The size of one request to the kernel, which is the default read-ahead of a device.
const STEP_BYTES: NonZeroU64 = NonZeroU64::new(128 << 10).expect("the size is not zero");
/// The number of steps in flight. With few of them, the log's syncs and cold gets hardly wait behind the warm-up.
const STEPS_AHEAD: u64 = 2;
/// That number while lists wait for the disk. Their many small reads would otherwise leave the warm-up almost no share.
const STEPS_AHEAD_OF_LISTS: u64 = 128;

/// Starts the thread. A failure only makes the first reads slower.
pub(super) fn spawn(database: PathBuf, reads: ReadPool) {
    let report = |error: io::Error| tracing::debug!(%error, "cannot load the database into the page cache");
    let run = move || warm_up(&database, &reads).unwrap_or_else(report);
    if let Err(error) = cairn_platform::background::spawn("warm-up", run) {
        report(error);
    }
}

fn warm_up(database: &Path, reads: &ReadPool) -> io::Result<()> {
    let Some(memory) = available_memory(|path| fs::read_to_string(path).ok()) else { return Ok(()) };
    let file = File::open(database)?;
    let len = file.metadata()?.len();
    // The other half is left to the member's own memory, and to other processes.
    if len > memory / 2 {
        return Ok(());
    }
    let (step_bytes, mut requested) = (STEP_BYTES.get(), 0);
    let steps = len.div_ceil(step_bytes);
    for step in 0..steps {
        let ahead = if reads.has_cold_lists() { STEPS_AHEAD_OF_LISTS } else { STEPS_AHEAD };
        while requested < steps.min(step + ahead) {
            cairn_platform::load_pages(&file, requested * step_bytes, STEP_BYTES);
            requested += 1;
        }
        // This waits for the step, without copying it.
        file.read_at(&mut [0], step * step_bytes)?;
        cairn_platform::background::pause();
    }
    Ok(())
}

/// Returns the memory that Linux has available, within the limits of this process's control groups.
fn available_memory(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let summary = read(Path::new("/proc/meminfo"))?;
    let available =
        summary.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.strip_suffix("kB"))?;
    let mut bytes = available.trim().parse::<u64>().ok()? << 10;
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, limit_files, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group),
            _ => continue,
        };
        // A container may see its own group as the root, which is among the ancestors.
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            let limits =
                limit_files.iter().filter_map(|file| read(&Path::new(root).join(ancestor).join(file)));
            bytes = limits.filter_map(|limit| limit.trim().parse().ok()).fold(bytes, u64::min);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory(files: &[(&str, &str)]) -> Option<u64> {
        available_memory(|path| {
            files.iter().find(|(name, _)| path == *name).map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_smallest_limit_of_the_host_and_the_control_groups_applies() {
        let host = ("/proc/meminfo", "MemTotal:  900 kB\nMemAvailable:     100 kB\n");
        assert_eq!(memory(&[]), None);
        assert_eq!(memory(&[host]), Some(102_400));

        let unified = ("/proc/self/cgroup", "0::/pods/one\n");
        let unlimited = ("/sys/fs/cgroup/pods/one/memory.max", "max\n");
        assert_eq!(memory(&[host, unified, unlimited]), Some(102_400));
        assert_eq!(
            memory(&[host, unified, unlimited, ("/sys/fs/cgroup/pods/memory.max", "5000\n")]),
            Some(5000)
        );

        let throttled = ("/sys/fs/cgroup/pods/one/memory.high", "6000\n");
        assert_eq!(memory(&[host, unified, unlimited, throttled]), Some(6000));

        let legacy = ("/proc/self/cgroup", "5:cpu,cpuacct:/docker/one\n4:memory:/docker/one\n");
        assert_eq!(
            memory(&[host, legacy, ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "7000\n")]),
            Some(7000)
        );
    }
}
