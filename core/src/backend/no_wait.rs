//! Reads that fail instead of waiting for the disk, so that the event loop can pass them to another thread.
//!
//! The mode belongs to the calling thread, so the same views and the same code serve both kinds of reads.
//!
//! Linux starts to load a block that an attempt has missed. A thread that needs many scattered blocks therefore attempts
//! several of them before it waits for the first, and the disk reads them in parallel.
//!
//! **Invariant:** a miss changes when and where a read runs, but never its result.

use std::cell::Cell;
use std::io;

use crate::disk::DiskFile;

/// The number of blocks that one thread requests ahead. A device's queue must keep room for other readers.
pub(crate) const OVERLAP_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Waiting,
    Attempting,
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Waiting) };
}

/// Runs `read`, and returns `None` if it needs a block that is not in memory. `read` must be safe to abandon at any error.
pub(crate) fn attempt<T, E>(read: impl FnOnce() -> Result<T, E>) -> Result<Option<T>, E> {
    let _restore = Restore(MODE.replace(Mode::Attempting));
    match read() {
        Err(_) if has_missed() => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether this thread is outside an attempt.
pub(crate) fn may_wait() -> bool {
    MODE.get() == Mode::Waiting
}

/// Returns whether this thread's attempt has missed. Its errors then say nothing about the file.
pub(super) fn has_missed() -> bool {
    MODE.get() == Mode::Missed
}

/// Reads from a file in this thread's mode.
pub(super) fn read_at(file: &dyn DiskFile, offset: u64, out: &mut [u8]) -> io::Result<usize> {
    if MODE.get() != Mode::Waiting
        && let Some(len) = file.read_cached_at(offset, out)?
    {
        return Ok(len);
    }
    permit_wait()?;
    file.read_at(offset, out)
}

/// A backend calls this before it waits for its disk.
///
/// # Errors
/// The thread must not wait. The backend must return that error.
pub fn permit_wait() -> io::Result<()> {
    if MODE.get() == Mode::Waiting {
        return Ok(());
    }
    MODE.set(Mode::Missed);
    Err(io::ErrorKind::WouldBlock.into())
}

/// Ends an attempt, also in a panic, after which a simulator uses the thread for its next run.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}
