//! A disk whose syncs or reads can be delayed or blocked while a server runs, and which can have bad blocks.
//!
//! The disk is a FUSE mount of an ordinary directory, so it works for any program. A sync does not reach the
//! host's disk: no scenario cuts the power, and the host's other work must not add to the delay.
//!
//! **Invariant:** this process never accesses the mount itself, so it cannot wait for its own response.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_harness::{Result, fuse, programs};

use super::fuse::{BadBlocks, Calls, PassThrough};

/// How long a blocked sync takes if the disk is never repaired.
pub(super) const FOREVER: Duration = Duration::MAX;

/// A mounted disk. Dropping it unmounts it.
#[derive(Debug)]
pub(crate) struct Disk {
    pub(super) path: PathBuf,
    delay: Arc<Delay>,
}

/// The slow calls and their duration.
#[derive(Debug, Default)]
pub(super) struct Delay {
    current: Mutex<(Calls, Duration)>,
    changed: Condvar,
}

impl Delay {
    /// Calls `respond`, after the delay if `is_slow` holds for the slow calls. Each waiting call occupies a thread.
    pub(super) fn respond(
        self: &Arc<Self>,
        is_slow: impl FnOnce(Calls) -> bool,
        respond: impl FnOnce() + Send + 'static,
    ) {
        let (calls, duration) = *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if duration.is_zero() || !is_slow(calls) {
            return respond();
        }
        let delay = self.clone();
        std::thread::spawn(move || {
            delay.wait();
            respond();
        });
    }

    /// Blocks for the duration, which may change meanwhile.
    fn wait(&self) {
        let start = Instant::now();
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(rest) = current.1.checked_sub(start.elapsed()) {
            current = self.changed.wait_timeout(current, rest).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl Disk {
    /// Mounts a disk at `path`, which keeps its files in `storage`. Creates `path`, and `storage` if necessary.
    pub(crate) fn mount(path: PathBuf, storage: &Path, bad_blocks: BadBlocks) -> Result<Self> {
        fs::create_dir(&path)?;
        fs::create_dir_all(storage)?;
        let delay = Arc::<Delay>::default();
        fuse::mount(PassThrough::new(storage, bad_blocks, delay.clone())?, &path)?;
        Ok(Self { path, delay })
    }

    /// Makes every sync take `delay`. A delay of zero also completes the pending calls.
    pub(super) fn delay_syncs(&self, delay: Duration) {
        self.delay_calls(Calls::Syncs, delay);
    }

    /// Makes only these calls take `delay`, and those that are pending.
    pub(super) fn delay_calls(&self, calls: Calls, delay: Duration) {
        *self.delay.current.lock().unwrap_or_else(PoisonError::into_inner) = (calls, delay);
        self.delay.changed.notify_all();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.delay_syncs(Duration::ZERO);
        // After a failure, the mount ends with its namespace.
        let mut unmount = programs::command("umount");
        let _ = programs::run(unmount.args(["--lazy", "--no-mtab", "--no-canonicalize"]).arg(&self.path));
    }
}
