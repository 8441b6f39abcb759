//! Tracks the unfinished reads of database files, so that a member notices a read that hangs on any thread.
//!
//! Reads are counted by generation, which needs no clock. A new generation starts only when the one before the current one
//! has finished, so two counters suffice.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The reads of this process.
pub static OPEN_READS: OpenReads = OpenReads::new();
/// Those of them for which a request, a command or a watcher waits.
pub static OPEN_FETCHES: OpenReads = OpenReads::new();

/// A list or a commit has at most this many blocks on their way.
const MISSES_MAX: usize = 32;

thread_local! {
    static IS_FETCHING: Cell<bool> = const { Cell::new(false) };
    /// The blocks that the kernel loads because this thread has missed them.
    static MISSES: Cell<usize> = const { Cell::new(0) };
}

/// Counts all further reads of this thread in [`OPEN_FETCHES`] too.
pub fn mark_thread_as_fetching() {
    IS_FETCHING.set(true);
}

pub(crate) fn record_miss() {
    MISSES.set(MISSES_MAX.min(MISSES.get() + 1));
}

/// Records that other threads wait for the blocks that this thread has missed.
pub fn hand_over_misses() {
    MISSES.set(0);
}

/// Runs and counts a read that may wait. The thread's other missed blocks count too, because they fill the device's queue.
pub(crate) fn track_wait<T>(read: impl FnOnce() -> T) -> T {
    MISSES.set(MISSES.get().saturating_sub(1));
    OPEN_READS.track_many(MISSES.get(), || track(read))
}

/// Runs and counts a read.
pub(crate) fn track<T>(read: impl FnOnce() -> T) -> T {
    OPEN_READS.track(|| if IS_FETCHING.get() { OPEN_FETCHES.track(read) } else { read() })
}

/// Counts unfinished reads.
#[derive(Debug)]
pub struct OpenReads {
    generation: AtomicU64,
    open: [AtomicUsize; 2],
}

impl OpenReads {
    const fn new() -> Self {
        Self { generation: AtomicU64::new(0), open: [AtomicUsize::new(0), AtomicUsize::new(0)] }
    }

    /// Returns a number that stays the same between calls only while one read remains unfinished.
    pub fn advance(&self) -> u64 {
        let next = self.generation.load(Ordering::Relaxed) + 1;
        if self.count(next).load(Ordering::Relaxed) == 0 {
            self.generation.store(next, Ordering::Relaxed);
        }
        self.generation.load(Ordering::Relaxed)
    }

    pub(crate) fn in_progress(&self) -> usize {
        self.open.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    fn track<T>(&self, read: impl FnOnce() -> T) -> T {
        self.track_many(1, read)
    }

    fn track_many<T>(&self, reads: usize, read: impl FnOnce() -> T) -> T {
        let count = self.count(self.generation.load(Ordering::Relaxed));
        count.fetch_add(reads, Ordering::Relaxed);
        let result = read();
        count.fetch_sub(reads, Ordering::Relaxed);
        result
    }

    fn count(&self, generation: u64) -> &AtomicUsize {
        &self.open[(generation % 2) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_thread_counts_for_all_blocks_that_it_has_missed() {
        (0..MISSES_MAX).for_each(|_| record_miss());
        assert!(track_wait(|| OPEN_READS.in_progress()) >= MISSES_MAX);
        assert_eq!(MISSES.get(), MISSES_MAX - 1);
    }

    #[test]
    fn a_hung_read_holds_the_generation_while_other_reads_finish() {
        let reads = OpenReads::new();
        assert_eq!([reads.track(|| reads.advance()), reads.track(|| reads.advance())], [1, 2]);
        reads.track(|| {
            assert_eq!([reads.advance(), reads.track(|| reads.advance()), reads.advance()], [3; 3])
        });
        assert_eq!(reads.advance(), 4);
    }
}
