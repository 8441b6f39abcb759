//! Process metrics, read from `/proc` at each scrape.
//!
//! If a file cannot be read, its metrics are omitted instead of being reported with wrong values.

use std::fs;

use tokio::runtime::Handle;

use super::text::{Kind, Page};

/// The unit of times in `/proc`. Linux reports 100 ticks per second to user space on every architecture.
const TICKS_PER_SECOND: f64 = 100.0;

/// Adds the `process_*` and `os_fd_*` families, and the tasks of `runtimes`.
pub(super) fn encode(page: &mut Page, runtimes: &[Handle]) {
    encode_panics(page, "cairn_connection_panics_total");
    let read = |path: &str| fs::read_to_string(path).ok();
    let mut gauge = |name, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            page.sample(name, Kind::Gauge, help, &[], value);
        }
    };
    let open = fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as f64);
    let limits = read("/proc/self/limits");
    let limit = |name| limits.as_deref().and_then(|limits| soft_limit(limits, name));
    gauge("os_fd_used", "The number of used file descriptors.", open);
    gauge("process_open_fds", "Number of open file descriptors.", open);
    gauge("os_fd_limit", "The file descriptor limit.", limit("Max open files"));
    gauge("process_max_fds", "Maximum number of open file descriptors.", limit("Max open files"));
    let address_space = limit("Max address space");
    gauge("process_virtual_memory_max_bytes", "Maximum amount of virtual memory in bytes.", address_space);

    let status = read("/proc/self/status");
    let bytes = |name| status.as_deref().and_then(|status| field_bytes(status, name));
    gauge("process_resident_memory_bytes", "Resident memory size in bytes.", bytes("VmRSS:"));
    let threads = status.as_deref().and_then(|status| field(status, "Threads:"));
    // Dashboards expect these two Go metrics. Tokio tasks are reported as goroutines.
    gauge("go_threads", "Number of OS threads.", threads);
    let tasks: usize = runtimes.iter().map(|runtime| runtime.metrics().num_alive_tasks()).sum();
    gauge("go_goroutines", "Number of live tokio tasks.", Some(tasks as f64));
    gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", bytes("VmSize:"));

    let Some(stat) = read("/proc/self/stat").as_deref().and_then(Stat::parse) else { return };
    if let Some(boot) = read("/proc/stat").as_deref().and_then(boot_seconds) {
        let start = boot + stat.start_ticks / TICKS_PER_SECOND;
        gauge(
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
            Some(start),
        );
    }
    let cpu = stat.cpu_ticks / TICKS_PER_SECOND;
    let help = "Total user and system CPU time spent in seconds.";
    page.sample("process_cpu_seconds_total", Kind::Counter, help, &[], cpu);

    // These counters cover the whole network namespace, as in Go's collector.
    let netstat = read("/proc/self/net/netstat");
    let mut octets = |name, help: &str, field| {
        if let Some(octets) = netstat.as_deref().and_then(|netstat| octets_of(netstat, field)) {
            page.sample(name, Kind::Counter, help, &[], octets);
        }
    };
    let help = "Number of bytes received by the process over the network.";
    octets("process_network_receive_bytes_total", help, "InOctets");
    let help = "Number of bytes sent by the process over the network.";
    octets("process_network_transmit_bytes_total", help, "OutOctets");
}

/// Adds the counter of the panics that this process has survived.
pub(super) fn encode_panics(page: &mut Page, name: &'static str) {
    let help = "Panics that ended a connection.";
    page.sample(name, Kind::Counter, help, &[], cairn_net::panics::contained() as f64);
}

/// Reads a value from the `IpExt` table of `/proc/self/net/netstat`, which has one line of names and one of
/// values.
fn octets_of(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let (names, numbers) = (lines.next()?, lines.next()?);
    let at = names.split(' ').position(|found| found == name)?;
    numbers.split(' ').nth(at)?.parse().ok()
}

/// Reads a soft limit from `/proc/self/limits`. As in Go's collector, -1 means unlimited.
fn soft_limit(limits: &str, name: &str) -> Option<f64> {
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    match line.split_whitespace().next()? {
        "unlimited" => Some(-1.0),
        number => number.parse().ok(),
    }
}

/// Reads a size from `/proc/self/status`, in bytes.
fn field_bytes(status: &str, name: &str) -> Option<f64> {
    field(status, name).map(|kilobytes| kilobytes * 1024.0)
}

/// Reads a number from `/proc/self/status`.
fn field(status: &str, name: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Reads the machine's boot time, in Unix seconds.
fn boot_seconds(stat: &str) -> Option<f64> {
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// The fields of `/proc/self/stat` that are needed.
#[derive(Debug, PartialEq)]
struct Stat {
    cpu_ticks: f64,
    start_ticks: f64,
}

impl Stat {
    fn parse(stat: &str) -> Option<Self> {
        // The process name, in parentheses, may contain any character.
        let (_, rest) = stat.rsplit_once(") ")?;
        let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<f64>().ok();
        Some(Self { cpu_ticks: field(14)? + field(15)?, start_ticks: field(22)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_fields_are_counted_after_the_process_name() {
        let stat = "7 (a b) c) S 1 7 7 0 -1 4 5 0 0 0 30 12 0 0 20 0 9 0 4711 1 2";
        assert_eq!(Stat::parse(stat), Some(Stat { cpu_ticks: 42.0, start_ticks: 4711.0 }));
        assert_eq!(Stat::parse("7 (a) S 1"), None);
    }

    #[test]
    fn limits_and_sizes_are_read() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax open files            1024   4096  files\n\
            Max address space  unlimited  unlimited bytes\n";
        assert_eq!(soft_limit(limits, "Max open files"), Some(1024.0));
        assert_eq!(soft_limit(limits, "Max address space"), Some(-1.0));
        assert_eq!(field_bytes("Name:\tx\nVmRSS:\t  12 kB\n", "VmRSS:"), Some(12_288.0));
        assert_eq!(boot_seconds("cpu 1\nbtime 99\n"), Some(99.0));
        let netstat = "TcpExt: InOctets\nTcpExt: 1\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 22 333\n";
        assert_eq!(octets_of(netstat, "OutOctets"), Some(333));
        assert_eq!(octets_of(netstat, "InNothing"), None);
    }
}
