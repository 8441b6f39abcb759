//! The budget of what old views pin: blocks and replaced files on the disk, and flushed rows in memory.
//!
//! Above the budget, the member ends its stalled [`Readers`], the oldest first. Far above it, the member also ends readers
//! that advance, because clients could otherwise pin any amount by reading slowly.
//!
//! Invariant: one view pins at most one database, so the only reader is ended only if it stalls.

use std::sync::Arc;
use std::time::Duration;

use super::replica::Replica;
use crate::backend::Backend;
use crate::mvcc::Readers;

/// A reader that has waited for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// The only stalled reader gets more time, because it pins at most one database.
const ONLY_STALLED_AFTER: Duration = Duration::from_secs(30);
/// Above this multiple of the budget, readers are ended whether or not they are stalled.
const LIMIT_FACTOR: u64 = 4;
/// Replaces the quota of a member that has none.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// Starts one eviction at a time.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    is_evicting: bool,
}

/// A job that ends readers. It must not run on the event loop, because it may wait for a commit, and frees much.
#[derive(Debug)]
pub(crate) struct Eviction {
    readers: Readers,
    backend: Arc<dyn Backend>,
    disk_bytes_max: u64,
    has_full_disk: bool,
    memory_excess: Excess,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Excess {
    None,
    AboveBudget,
    AboveLimit,
}

enum Victims {
    Stalled,
    Oldest,
}

impl Pins {
    /// Runs once per tick. Returns an eviction if that may have to end a reader.
    pub(crate) fn tick(&mut self, replica: &Replica, has_full_disk: bool) -> Option<Eviction> {
        let (config, store) = (&replica.config, replica.state.store());
        store.readers().advance_clock(config.heartbeat);
        if self.is_evicting || store.readers().is_empty() {
            return None;
        }
        let eviction = Eviction {
            readers: store.readers().clone(),
            backend: store.backend().clone(),
            disk_bytes_max: config
                .quota_bytes
                .unwrap_or(DEFAULT_QUOTA_BYTES)
                .max(store.backend().size().in_use)
                / 2,
            has_full_disk,
            memory_excess: Excess::of(store.pinned_memory() as u64, config.unflushed_bytes_max as u64),
        };
        self.is_evicting = eviction.victims().is_some();
        self.is_evicting.then_some(eviction)
    }

    pub(crate) fn finish_eviction(&mut self) {
        assert!(std::mem::take(&mut self.is_evicting), "an eviction finishes after its start");
    }
}

impl Eviction {
    /// Ends some readers if the pinned bytes are still too many, and returns their number. The next tick measures again.
    pub(crate) fn run(self) -> usize {
        self.backend.reclaim();
        match self.victims() {
            Some(Victims::Stalled) => self.readers.end_stalled(STALLED_AFTER),
            Some(Victims::Oldest) => self.readers.end_oldest(),
            None => 0,
        }
    }

    fn victims(&self) -> Option<Victims> {
        let pinned = self.backend.pinned_bytes();
        let excess = Excess::of(pinned, self.disk_bytes_max).max(self.memory_excess);
        let [longest, second] = self.readers.longest_waits();
        let has_stalled = second >= Some(STALLED_AFTER) || longest >= Some(ONLY_STALLED_AFTER);
        // A full disk needs every block that a compaction has freed.
        if has_stalled && (excess > Excess::None || self.has_full_disk && pinned > 0) {
            Some(Victims::Stalled)
        } else {
            (excess == Excess::AboveLimit).then_some(Victims::Oldest)
        }
    }
}

impl Excess {
    fn of(bytes: u64, budget: u64) -> Self {
        if bytes > budget.saturating_mul(LIMIT_FACTOR) {
            Self::AboveLimit
        } else if bytes > budget {
            Self::AboveBudget
        } else {
            Self::None
        }
    }
}
