//! A per-thread counter of work done, such as rows visited, bytes copied and queue entries processed.
//!
//! The node ends a slice of work based on this counter, and the simulator charges each event loop iteration
//! time in proportion to it. Unlike a clock, the counter is the same in every run.
//!
//! **Invariant:** all work that grows with a client's request or stored data is counted where it happens.

use std::cell::Cell;

thread_local! {
    static DONE: Cell<u64> = const { Cell::new(0) };
}

/// Counts work in units of roughly 100 ns of processor time.
#[inline]
pub(crate) fn add(units: usize) {
    DONE.set(DONE.get().wrapping_add(units as u64));
}

/// Counts a row or an event that was read, written or copied.
#[inline]
pub(crate) fn row(bytes: usize) {
    add(2 + bytes / 128);
}

/// Returns the units of work that the calling thread has done.
pub fn done() -> u64 {
    DONE.get()
}
