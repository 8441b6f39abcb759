//! Reads that fail instead of waiting for the disk, so that the event loop can pass them to another thread.
//!
//! The mode belongs to the calling thread, so the same views and the same code serve both kinds of reads.
//!
//! Linux starts to load a block that an attempt has missed. A thread that needs many scattered blocks therefore attempts
//! several of them before it waits for the first, and the disk reads them in parallel.
//!
//! A read that may wait can have a [`Supervisor`], which learns of each wait and can end the read.
//!
//! **Invariant:** a miss changes when and where a read runs, but never its result.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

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
    static SUPERVISOR: RefCell<Option<Rc<dyn Supervisor>>> = const { RefCell::new(None) };
}

/// Observes one thread's reads of the database file.
pub trait Supervisor {
    /// Returns whether the result is no longer needed. Once true, it must stay true.
    fn is_abandoned(&self) -> bool;
    /// Called before the thread waits for the disk.
    fn begin_wait(&self);
    /// Called after that wait.
    fn end_wait(&self);
}

/// Runs `read`, which may wait for the disk. Returns `None` if `supervisor` has abandoned it.
///
/// # Errors
/// The error of `read`.
pub fn supervise<T, E>(
    supervisor: Rc<dyn Supervisor>,
    read: impl FnOnce() -> Result<T, E>,
) -> Result<Option<T>, E> {
    assert!(SUPERVISOR.replace(Some(supervisor)).is_none(), "a read has one supervisor");
    let result = run_in(Mode::Waiting, read);
    SUPERVISOR.set(None);
    result
}

/// Runs `read`, and returns `None` if it needs a block that is not in memory. `read` must be safe to abandon at any error.
pub(crate) fn attempt<T, E>(read: impl FnOnce() -> Result<T, E>) -> Result<Option<T>, E> {
    run_in(Mode::Attempting, read)
}

fn run_in<T, E>(mode: Mode, read: impl FnOnce() -> Result<T, E>) -> Result<Option<T>, E> {
    let _restore = Restore(MODE.replace(mode));
    match read() {
        Err(_) if has_missed() => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether this thread is outside an attempt.
pub(crate) fn may_wait() -> bool {
    MODE.get() == Mode::Waiting
}

/// Returns whether this thread's attempt has missed, or its read was abandoned. Its errors then say nothing about the file.
pub(super) fn has_missed() -> bool {
    MODE.get() == Mode::Missed
}

/// Reads from a file in this thread's mode.
pub(super) fn read_at(file: &dyn DiskFile, offset: u64, out: &mut [u8]) -> io::Result<usize> {
    let supervisor = SUPERVISOR.with_borrow(Clone::clone);
    if supervisor.as_ref().is_some_and(|supervisor| supervisor.is_abandoned()) {
        MODE.set(Mode::Missed);
        return Err(io::ErrorKind::WouldBlock.into());
    }
    if (MODE.get() != Mode::Waiting || supervisor.is_some())
        && let Some(len) = file.read_cached_at(offset, out)?
    {
        return Ok(len);
    }
    permit_wait()?;
    let Some(supervisor) = supervisor else { return file.read_at(offset, out) };
    supervisor.begin_wait();
    let result = file.read_at(offset, out);
    supervisor.end_wait();
    result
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
