//! The key counts that a store remembers, from which `key_count` derives new counts.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// The number of remembered counts. Each list in progress needs one.
const COUNTS_MAX: usize = 512;

/// The recent counts of a store, shared by its views.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyCounts(Arc<Mutex<VecDeque<KeyCount>>>);

/// The number of keys in `start..end` at a revision.
#[derive(Clone, Debug)]
pub(super) struct KeyCount {
    pub(super) start: Bytes,
    pub(super) end: Option<Bytes>,
    pub(super) revision: i64,
    pub(super) keys: i64,
}

impl KeyCounts {
    pub(super) fn lock(&self) -> MutexGuard<'_, VecDeque<KeyCount>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn remember(&self, count: KeyCount) {
        let mut counts = self.lock();
        if counts.len() == COUNTS_MAX {
            counts.pop_front();
        }
        counts.push_back(count);
    }
}
