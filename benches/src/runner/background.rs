//! Measures background activity during a run: the CPU time of all processes except this process and its
//! servers.
//!
//! When a process exits, its CPU time is added to the parent that waits for it. Summing each process's own
//! time and its children's time therefore includes short-lived processes. Kernel threads are excluded because
//! they work on behalf of the servers. In a virtual machine, the time that the host gave to other guests counts too.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use cairn_harness::usage::TICKS;

/// A run counts as disturbed if other processes used more than this fraction of a core.
pub(super) const SHARE_MAX: f64 = 0.15;
/// The pid of `kthreadd`, the parent of all other kernel threads.
const KTHREADD: u32 = 2;

/// A reading of the CPU time of all other processes.
#[derive(Debug)]
pub(super) struct BackgroundCpu {
    since: Instant,
    cpu: Duration,
}

impl BackgroundCpu {
    /// Takes the initial reading.
    pub(super) fn start() -> Self {
        Self { since: Instant::now(), cpu: cpu_of_others() }
    }

    /// Returns the average number of cores that other processes have used since the initial reading.
    pub(super) fn share(&self) -> f64 {
        let cpu = cpu_of_others().saturating_sub(self.cpu);
        cpu.as_secs_f64() / self.since.elapsed().as_secs_f64().max(1e-3)
    }
}

fn cpu_of_others() -> Duration {
    let processes: BTreeMap<u32, Process> = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .filter_map(|entry| {
            let pid = entry.ok()?.file_name().to_str()?.parse().ok()?;
            // The process may exit meanwhile. Its time is then added to its parent's.
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            Some((pid, Process::parse(&stat)?))
        })
        .collect();
    let stolen = fs::read_to_string("/proc/stat").ok().and_then(|stat| stolen_ticks(&stat));
    let ticks = others(&processes, std::process::id()) + stolen.unwrap_or(0);
    Duration::from_millis(ticks * (1000 / TICKS))
}

/// Returns the column `steal` of the first line of `/proc/stat`, which sums all cores.
fn stolen_ticks(stat: &str) -> Option<u64> {
    stat.lines().next()?.split_whitespace().nth(8)?.parse().ok()
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Process {
    parent: u32,
    /// User and system time of the process and of the children that it has waited for.
    ticks: u64,
}

impl Process {
    fn parse(stat: &str) -> Option<Self> {
        // The command name may contain spaces and parentheses, so parse from the last parenthesis.
        let (_, fields) = stat.rsplit_once(')')?;
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let ticks = fields.get(11..15)?.iter().map(|field| field.parse::<u64>().unwrap_or(0)).sum();
        Some(Self { parent: fields.get(1)?.parse().ok()?, ticks })
    }
}

/// Sums the ticks of all processes except `own`, its descendants and kernel threads.
fn others(processes: &BTreeMap<u32, Process>, own: u32) -> u64 {
    let excluded = |pid: u32| {
        let mut pid = pid;
        // The process table is not read atomically, so it may contain a cycle. Bound the walk.
        for _ in 0..processes.len() {
            if pid == own || pid == KTHREADD {
                return true;
            }
            match processes.get(&pid) {
                Some(process) => pid = process.parent,
                None => return false,
            }
        }
        false
    };
    processes.iter().filter(|(pid, _)| !excluded(**pid)).map(|(_, process)| process.ticks).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stolen_time_is_that_of_all_cores() {
        assert_eq!(stolen_ticks("cpu  1 2 3 4 5 6 7 80 9 10\ncpu0 1 2 3 4 5 6 7 30 9 10\n"), Some(80));
        assert_eq!(stolen_ticks("cpu  1 2 3 4\ncpu0 1 2 3 4\n"), None);
    }

    #[test]
    fn this_process_its_descendants_and_kernel_threads_are_excluded() {
        let stat =
            |parent: u32, ticks: u64| format!("7 (a) b) S {parent} 2 3 4 5 6 7 8 9 10 {ticks} 1 1 1 0");
        let process = |parent, ticks| Process::parse(&stat(parent, ticks)).unwrap();
        let processes = BTreeMap::from([
            (1, process(0, 10)),
            (2, process(0, 20)),
            (3, process(2, 40)),
            (50, process(1, 80)),
            (51, process(50, 160)),
            (52, process(51, 320)),
            (60, process(1, 640)),
        ]);
        // Each process has three ticks in addition to its user time.
        assert_eq!(others(&processes, 50), 10 + 640 + 2 * 3);
        assert_eq!(others(&processes, 99), 10 + 80 + 160 + 320 + 640 + 5 * 3);
    }
}
