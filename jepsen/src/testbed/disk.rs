//! A disk whose syncs or reads can be delayed or blocked while a server runs, and which can have bad blocks.
//!
//! The disk is a FUSE mount of an ordinary directory, so it works for any program. A sync does not reach the
//! host's disk: no scenario cuts the power, and the host's other work must not add to the delay.
//!
//! **Invariant:** this process never accesses the mount itself, so it cannot wait for its own response.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use cairn_harness::fuse::{self, Request};
use cairn_harness::{Result, programs};
use rustix::io::Errno;

use super::fuse::{BadBlocks, Calls, Files};

/// How long a blocked sync takes if the disk is never repaired.
pub(super) const FOREVER: Duration = Duration::MAX;

/// The scheduling priority of a disk's threads.
const NICENESS: i32 = -10;

/// A mounted disk. Dropping it unmounts it.
#[derive(Debug)]
pub(crate) struct Disk {
    pub(super) path: PathBuf,
    delay: Arc<Delay>,
}

/// The slow calls and their duration.
#[derive(Debug, Default)]
struct Delay {
    current: Mutex<(Calls, Duration)>,
    changed: Condvar,
}

impl Delay {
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
        let (files, device, delay) =
            (Files::new(storage, bad_blocks)?, Arc::new(fuse::open_device()?), Arc::<Delay>::default());
        let mounted = device.try_clone()?;
        let served = Arc::downgrade(&delay);
        std::thread::spawn(move || serve(&device, files, &served));
        fuse::mount(mounted, &path)?;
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

/// Responds to the kernel's requests until the disk is unmounted.
fn serve(device: &Arc<File>, mut files: Files, delay: &Weak<Delay>) {
    // A disk does not wait for the CPU. On a busy host, each write would otherwise wait for this thread's turn.
    // The disk also works if the priority is denied.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS);
    let mut buffer = vec![0; fuse::REQUEST_BYTES_MAX];
    while let Some(delay) = delay.upgrade() {
        let request = match (&**device).read(&mut buffer).map_err(|error| Errno::from_io_error(&error)) {
            Ok(length) => Request::parse(&buffer[..length]),
            // The disk is not mounted yet.
            Err(Some(Errno::PERM)) => {
                std::thread::sleep(Duration::from_millis(1));
                continue;
            }
            Err(Some(Errno::INTR | Errno::NOENT)) => continue,
            Err(_) => return,
        };
        let Some(response) = files.handle(&request) else { continue };
        let (calls, duration) = *delay.current.lock().unwrap_or_else(PoisonError::into_inner);
        if !duration.is_zero() && files.is_among(&request, calls) {
            // Each waiting thread of the server occupies one thread here.
            let (device, id) = (device.clone(), request.id);
            std::thread::spawn(move || {
                delay.wait();
                fuse::respond(&device, id, response);
            });
        } else {
            fuse::respond(device, request.id, response);
        }
    }
}
