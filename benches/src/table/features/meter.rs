//! Measures the CPU time and the peak memory of processes, and the bytes that a device receives.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_harness::usage::take_rss_peak;
use cairn_harness::{Deadline, TIMEOUT, programs};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use nix::time::ClockId;
use nix::unistd::Pid;

use crate::disk::synced_disk_bytes;
use crate::error::BenchError;

/// Both servers begin their deferred writes within this time after a request.
const FLUSH_DELAY: Duration = Duration::from_millis(600);
/// Processes are quiet if they use less than a fifth of a core for this time. Some loads keep thousands of clients.
const QUIET_TIME: Duration = Duration::from_millis(100);

/// The costs of a whole load. Those of several members are summed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Used {
    pub(super) cpu: Duration,
    pub(super) peak_bytes: u64,
    pub(super) written: Option<u64>,
}

/// A measurement in progress.
pub(super) struct Meter<'a> {
    processes: Vec<u32>,
    cpu_before: Duration,
    /// A directory on the measured device, and that device's count.
    device: Option<(&'a Path, u64)>,
    /// The costs of the tools that have ended.
    tools: Used,
}

impl<'a> Meter<'a> {
    /// Starts when the processes have finished their earlier work. `device` is a directory whose device is measured too.
    pub(super) async fn start(
        processes: Vec<u32>,
        device: Option<&'a Path>,
        has_written: bool,
    ) -> Result<Self, BenchError> {
        settle(&processes, has_written).await?;
        let device = device.map(|path| written(path).map(|bytes| (path, bytes))).transpose()?;
        take_peak(&processes)?;
        Ok(Self { cpu_before: cpu_time(&processes)?, processes, device, tools: Used::default() })
    }

    /// Measures a new process from its start, instead of the others.
    pub(super) fn follow(&mut self, process: u32) {
        (self.processes, self.cpu_before) = (vec![process], Duration::ZERO);
    }

    /// Runs a tool, and measures it instead of the processes.
    pub(super) async fn run_tool(&mut self, tool: Command) -> Result<(), BenchError> {
        (self.processes, self.cpu_before) = (Vec::new(), Duration::ZERO);
        // A child of this process would inherit its peak. GNU time is small.
        let mut timed = tokio::process::Command::from(programs::command("time"));
        timed.args(["-f", "%M"]).arg(tool.get_program()).args(tool.get_args());
        timed.current_dir(tool.get_current_dir().unwrap_or(Path::new(".")));
        timed.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let before = cpu_time_of_children()?;
        let output = async { timed.spawn()?.wait_with_output().await };
        let output = output.await.map_err(BenchError::io("running GNU time"))?;
        self.tools.cpu += cpu_time_of_children()? - before;
        let errors = String::from_utf8_lossy(&output.stderr);
        let kib = errors.lines().last().and_then(|line| line.parse::<u64>().ok());
        let kib =
            kib.filter(|_| output.status.success()).ok_or_else(|| BenchError::Failed(errors.to_string()))?;
        self.tools.peak_bytes = self.tools.peak_bytes.max(kib << 10);
        Ok(())
    }

    /// Ends the measurement. That of a device first waits for the deferred writes.
    pub(super) async fn finish(self) -> Result<Used, BenchError> {
        if self.device.is_some() {
            settle(&self.processes, true).await?;
        }
        Ok(Used {
            cpu: self.tools.cpu + (cpu_time(&self.processes)? - self.cpu_before),
            peak_bytes: self.tools.peak_bytes + take_peak(&self.processes)?,
            written: self
                .device
                .map(|(path, before)| written(path).map(|bytes| bytes - before))
                .transpose()?,
        })
    }
}

async fn settle(processes: &[u32], has_written: bool) -> Result<(), BenchError> {
    if has_written {
        tokio::time::sleep(FLUSH_DELAY).await;
    }
    let deadline = Deadline::after(TIMEOUT);
    loop {
        let before = cpu_time(processes)?;
        tokio::time::sleep(QUIET_TIME).await;
        if cpu_time(processes)? - before < QUIET_TIME / 5 {
            return Ok(());
        }
        deadline.pause_async("the servers to become idle").await?;
    }
}

/// Reads the processes' clocks. The ticks of `/proc` are too coarse for an idle cluster.
fn cpu_time(processes: &[u32]) -> Result<Duration, BenchError> {
    let read =
        |pid: &u32| ClockId::pid_cpu_clock_id(Pid::from_raw(pid.cast_signed()))?.now().map(Duration::from);
    let sum = processes.iter().map(read).sum::<nix::Result<_>>();
    sum.map_err(|error| BenchError::io("reading a server's CPU time")(error.into()))
}

fn cpu_time_of_children() -> Result<Duration, BenchError> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN);
    let usage = usage.map_err(|error| BenchError::io("reading a tool's CPU time")(error.into()))?;
    Ok(Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds().unsigned_abs()))
}

fn take_peak(processes: &[u32]) -> Result<u64, BenchError> {
    let sum = processes.iter().copied().map(take_rss_peak).sum::<std::io::Result<_>>();
    sum.map_err(BenchError::io("reading a server's memory"))
}

pub(super) fn written(directory: &Path) -> Result<u64, BenchError> {
    let missing = || BenchError::Options(format!("--dir {} is not on a block device", directory.display()));
    synced_disk_bytes(directory).ok_or_else(missing)
}
