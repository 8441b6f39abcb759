//! Finds damage in a running member's database, and restarts the member to repair it.
//!
//! Every read of the database records damage in the backend. The scrub thread reads the blocks that nothing else
//! reads, and stops the node as soon as any reader has found damage. The process then executes itself again, which
//! ends all threads and connections at once. `startup::database` decides how the member continues.
//!
//! Invariant: the restart is indistinguishable from a crash, except that it needs no supervisor.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use cairn_core::backend::Backend as _;
use cairn_core::backend::tree::{Scrub, TreeBackend};
use cairn_core::error::Fatal;
use cairn_datadir::data_dir::DataDir;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use crate::driver::{Event, Inbox};
use crate::metrics::Metrics;

/// The variable that marks a process which has restarted itself.
const RESTARTED: &str = "CAIRN_RESTARTED_FOR_REPAIR";
/// How often the scrub thread checks whether another reader has found damage.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The latest start of the first pass, so that a member which restarts often is scrubbed too.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(60);
/// The size of one step of a pass.
const STEP_BYTES: u64 = 128 << 10;
/// The size of one step of a reload. Linux drops only whole groups of pages, which have up to this size.
const RELOAD_BYTES: NonZeroU64 = NonZeroU64::new(2 << 20).expect("the size is not zero");
/// The bounds of a pass's speed, in bytes per second.
const RATE_MIN: f64 = (1 << 20) as f64;
const RATE_MAX: f64 = (64 << 20) as f64;

/// Returns whether this process has restarted itself, so that the flags for one start no longer apply.
pub(crate) fn has_restarted() -> bool {
    std::env::var_os(RESTARTED).is_some()
}

/// Records the damage durably and executes this program again. Returns only the reason why that failed.
pub(crate) fn restart(dir: &DataDir, damage: &Fatal) -> String {
    let path = dir.backend();
    tracing::error!(path = %path.display(), error = damage.message, "found damage in the database; restarting the member");
    if let Err(error) = dir.set_suspect(true) {
        return format!("{}: {damage}; cannot record the damage: {error}", path.display());
    }
    // An upgrade may have replaced the program's file. Linux still has the running program.
    let program = std::env::current_exe().ok().filter(|program| program.exists());
    let mut command = Command::new(program.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    let error = command.args(arguments).env(RESTARTED, "1").exec();
    format!("{}: {damage}; cannot restart the member: {error}", path.display())
}

/// The scrub thread's inputs.
pub(crate) struct Scrubber {
    pub(crate) backend: Arc<TreeBackend>,
    /// The backend's file.
    pub(crate) path: PathBuf,
    /// The time between the starts of two passes; zero for no passes.
    pub(crate) interval: Duration,
    pub(crate) metrics: Arc<Metrics>,
}

/// Why the scrub thread ends.
enum End {
    Stopped,
    Failed(Fatal),
}

impl Scrubber {
    /// Starts the thread, which exits when the returned sender is dropped.
    pub(crate) fn spawn(self, events: Inbox) -> std::io::Result<(Sender<()>, JoinHandle<()>)> {
        let (running, stop) = crossbeam_channel::bounded(0);
        let thread = cairn_platform::background::spawn("scrub", move || {
            if let Err(End::Failed(fatal)) = self.run(&stop) {
                // A send error means that the node has stopped.
                let _ = events.send_without_running(Event::Fatal(fatal));
            }
        })?;
        Ok((running, thread))
    }

    fn run(&self, stop: &Receiver<()>) -> Result<(), End> {
        let first = if self.interval.is_zero() { Duration::MAX } else { self.interval.min(FIRST_PASS_DELAY) };
        self.wait(stop, first)?;
        let mut reloaded = 0;
        loop {
            let (started, mut pass) = (Instant::now(), Scrub::default());
            while !pass.is_done() {
                let before = pass.bytes();
                self.backend.scrub(&mut pass, STEP_BYTES).map_err(End::Failed)?;
                let bytes = pass.bytes() - before;
                self.metrics.damage().scrubbed(bytes);
                self.wait(stop, pause(bytes, self.backend.size().in_use, self.interval))?;
            }
            self.metrics.damage().scrub_finished(SystemTime::now());
            reloaded = self.reload(stop, reloaded, started)?;
            self.wait(stop, self.interval.saturating_sub(started.elapsed()))?;
        }
    }

    /// Replaces the cached pages of the file from `offset` on, because an intact page hides damage on the disk from the next
    /// pass. Stops when that pass is due, and returns the offset to continue at.
    ///
    /// Direct reads would cost one disk operation for each node, and the start after a finding would still verify the cache.
    fn reload(&self, stop: &Receiver<()>, mut offset: u64, pass_started: Instant) -> Result<u64, End> {
        loop {
            // A defragmentation or a snapshot may have replaced the file since the last step.
            match File::open(&self.path) {
                Ok(file) => cairn_platform::reload_pages(&file, offset, RELOAD_BYTES),
                Err(error) => {
                    tracing::warn!(%error, "cannot open the database; the next scrub may read cached blocks");
                    return Ok(offset);
                }
            }
            offset += RELOAD_BYTES.get();
            let file_bytes = self.backend.size().total;
            if offset >= file_bytes {
                return Ok(0);
            }
            let delay = pause(RELOAD_BYTES.get(), file_bytes, self.interval / 2);
            if pass_started.elapsed() + delay > self.interval {
                return Ok(offset);
            }
            self.wait(stop, delay)?;
        }
    }

    /// Waits for `duration`, unless the member stops or a reader finds damage.
    fn wait(&self, stop: &Receiver<()>, duration: Duration) -> Result<(), End> {
        let started = Instant::now();
        loop {
            let left = duration.saturating_sub(started.elapsed());
            if stop.recv_timeout(left.min(POLL_INTERVAL)) != Err(RecvTimeoutError::Timeout) {
                return Err(End::Stopped);
            }
            if let Some(damage) = self.backend.damage() {
                return Err(End::Failed(damage));
            }
            if left <= POLL_INTERVAL {
                return Ok(());
            }
        }
    }
}

/// Returns the pause after a step of `bytes`, which spreads a pass over half of the interval.
fn pause(bytes: u64, database_bytes: u64, interval: Duration) -> Duration {
    let rate = 2.0 * database_bytes as f64 / interval.as_secs_f64();
    Duration::from_secs_f64(bytes as f64 / rate.clamp(RATE_MIN, RATE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_takes_half_of_the_interval_within_the_speed_limits() {
        let pass = |bytes, seconds| pause(bytes, bytes, Duration::from_secs(seconds)).as_secs_f64().round();
        assert_eq!([pass(8 << 30, 3600), pass(10 << 20, 3600), pass(8 << 30, 1)], [1800.0, 10.0, 128.0]);
    }
}
