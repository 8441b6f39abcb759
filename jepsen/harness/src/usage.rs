//! Reads a process's resource usage from `/proc`.

use std::fs;
use std::io;
use std::time::Duration;

/// Clock ticks per second in `/proc/PID/stat`. Linux fixes this value on all supported platforms, regardless
/// of the kernel's timer frequency.
pub const TICKS: u64 = 100;

/// The resources that a process has used so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// User and system time of all threads.
    pub cpu: Duration,
    /// Current resident memory.
    pub rss_bytes: u64,
    /// Peak resident memory.
    pub rss_peak_bytes: u64,
    /// Bytes of page cache that the process dirtied. The kernel counts whole folios, which can be many times
    /// the bytes written to the disk. Use this value to compare runs of one server, not different servers.
    pub dirtied_bytes: u64,
}

impl std::ops::Add for Usage {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self {
            cpu: self.cpu + other.cpu,
            rss_bytes: self.rss_bytes + other.rss_bytes,
            rss_peak_bytes: self.rss_peak_bytes + other.rss_peak_bytes,
            dirtied_bytes: self.dirtied_bytes + other.dirtied_bytes,
        }
    }
}

/// Reads the resource usage of process `pid`.
///
/// # Errors
/// The process does not exist or cannot be inspected.
pub fn of(pid: u32) -> io::Result<Usage> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    // This file needs extra permissions. Without them, report the other values only.
    let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let cpu = cpu(&stat).ok_or_else(|| io::Error::other(format!("cannot read the times in {stat:?}")))?;
    Ok(Usage {
        cpu,
        rss_bytes: number(&status, "VmRSS:") << 10,
        rss_peak_bytes: number(&status, "VmHWM:") << 10,
        dirtied_bytes: number(&io, "write_bytes:"),
    })
}

/// Returns the peak resident memory of process `pid` since the last call, in bytes.
///
/// # Errors
/// The process does not exist or belongs to another user.
pub fn take_rss_peak(pid: u32) -> io::Result<u64> {
    let peak = of(pid)?.rss_peak_bytes;
    // proc(5) defines this value: it resets the peak to the current size.
    fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    Ok(peak)
}

fn cpu(stat: &str) -> Option<Duration> {
    // The command name may contain spaces and parentheses, so parse from the last parenthesis.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(Duration::from_millis((ticks()? + ticks()?) * (1000 / TICKS)))
}

fn number(text: &str, name: &str) -> u64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_cpu_and_memory() {
        let before = of(std::process::id()).unwrap();
        let mut sum = 0_u64;
        while of(std::process::id()).unwrap().cpu <= before.cpu {
            sum = sum.wrapping_add(1);
        }
        assert!(before.rss_bytes > 0 && before.rss_peak_bytes >= before.rss_bytes, "{before:?} {sum}");
    }

    #[test]
    fn a_command_name_may_contain_parentheses() {
        let stat = "7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 150 25 0 0";
        assert_eq!(cpu(stat), Some(Duration::from_millis(1750)));
    }
}
