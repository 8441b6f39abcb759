//! Store operation counters for metrics. They count from the start of the process and are neither replicated
//! nor stored, except for the number of live keys.
//!
//! Reads run on many threads, so all views of a store share atomic read counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Operations since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounts {
    /// The number of live keys.
    pub keys: i64,
    /// Puts, including those in transactions.
    pub puts: u64,
    /// The total size of the puts' keys and values.
    pub put_bytes: u64,
    /// Deletions, whether or not they matched a key.
    pub deletes: u64,
    /// Ranges, including those in transactions.
    pub ranges: u64,
    /// Transactions with more than one operation.
    pub txns: u64,
}

/// The counters that readers update.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadCounts {
    totals: Arc<[AtomicU64; 2]>,
    /// This reader repeats or anticipates the work of another, and counts nothing.
    pub(super) is_muted: bool,
}

impl ReadCounts {
    pub(super) fn range(&self) {
        self.totals[0].fetch_add(u64::from(!self.is_muted), Relaxed);
    }

    /// Counts a transaction, unless it has at most one operation.
    pub(super) fn txn(&self, operations: usize) {
        self.totals[1].fetch_add(u64::from(operations > 1 && !self.is_muted), Relaxed);
    }

    pub(super) fn ranges(&self) -> u64 {
        self.totals[0].load(Relaxed)
    }

    pub(super) fn txns(&self) -> u64 {
        self.totals[1].load(Relaxed)
    }
}
