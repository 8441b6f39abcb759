//! Previous values that are not in memory when their events are built.
//!
//! The length of such a value is known, so its event gets the same response, credit and place in the queue as any other
//! event. Only the stream's output waits until a task has read the value, and the watcher stays synced.
//!
//! Invariant: an event is complete only after the hub has received its value in the result of a task.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::{Change, HistoryReader, KEY_VALUE_OVERHEAD_BYTES, event_size};
use crate::backend::no_wait;
use crate::error::Fatal;
use crate::types::{Event, KeyValue, Revision};

/// The lengths of the values that the latest changes have replaced. The history does not store these lengths.
#[derive(Debug, Default)]
pub(super) struct RecentLengths(VecDeque<(Revision, u32)>);

impl RecentLengths {
    /// Adds all changes of one revision, and keeps at most `earlier_max` earlier changes.
    pub(super) fn record(&mut self, changes: &[Change], earlier_max: usize) {
        self.0.drain(..self.0.len().saturating_sub(earlier_max));
        self.0.extend(changes.iter().filter_map(|change| Some((change.revision, change.prev_len?))));
    }

    fn get(&self, at: Revision) -> Option<usize> {
        let position = self.0.binary_search_by_key(&at, |&(revision, _)| revision).ok()?;
        Some(self.0[position].1 as usize)
    }
}

/// An event whose previous value may be missing.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    pub(super) event: Event,
    pub(super) gap: Option<Gap>,
}

impl Draft {
    /// Estimates the size of the complete event.
    pub(super) fn size(&self) -> usize {
        event_size(&self.event) + self.gap.as_ref().map_or(0, |gap| gap.bytes)
    }
}

/// A missing value of one event.
#[derive(Clone, Debug)]
pub(super) struct Gap {
    pub(super) value: Arc<ColdValue>,
    pub(super) bytes: usize,
}

/// The value before one change. All events of that change share it.
#[derive(Debug)]
pub(super) struct ColdValue {
    change: Change,
    /// The compact revision of the view that has the value.
    pub(super) compact_revision: i64,
    /// Whether a task has asked the disk for the value.
    is_requested: AtomicBool,
    /// The first reader sets the value.
    read: OnceLock<Option<KeyValue>>,
    /// Only the hub sets and reads this flag, so that its responses do not depend on the speed of other threads.
    is_published: AtomicBool,
}

impl ColdValue {
    pub(super) fn new(change: &Change, store: &dyn HistoryReader) -> Arc<Self> {
        let (is_requested, read, is_published) = Default::default();
        let (change, compact_revision) = (change.clone(), store.compact_revision());
        Arc::new(Self { change, compact_revision, is_requested, read, is_published })
    }

    /// Returns the value if the hub has received it.
    pub(super) fn get(&self) -> Option<&Option<KeyValue>> {
        self.is_published.load(Relaxed).then(|| self.read.get().expect("a published value has been read"))
    }

    /// Fills the gaps after [`read_values`].
    pub(super) fn publish(&self) {
        self.is_published.store(true, Relaxed);
    }
}

/// Finds the missing values of one group's events.
#[derive(Debug)]
pub(super) struct Gaps<'a> {
    lengths: &'a RecentLengths,
    /// Whether an earlier value of the group is missing. Each miss starts a read, which would fill the device's queue.
    is_behind: bool,
}

impl<'a> Gaps<'a> {
    pub(super) fn new(lengths: &'a RecentLengths, is_behind: bool) -> Self {
        Self { lengths, is_behind }
    }

    /// Returns the value before `change`, or `None` if it needs a gap. A value of unknown length is read in the thread's
    /// own mode.
    pub(super) fn try_read(
        &self,
        change: &Change,
        store: &dyn HistoryReader,
    ) -> Result<Option<Option<KeyValue>>, Fatal> {
        if self.lengths.get(change.revision).is_none() {
            return store.prev_kv(change).map(Some);
        }
        if self.is_behind {
            return Ok(None);
        }
        no_wait::attempt(|| store.prev_kv(change))
    }

    /// Leaves a gap for a value that [`Self::try_read`] has not returned.
    pub(super) fn leave(&mut self, value: Arc<ColdValue>) -> Gap {
        self.is_behind = true;
        let len = self.lengths.get(value.change.revision).expect("a gap has a known length");
        Gap { bytes: value.change.kv.key.len() + len + KEY_VALUE_OVERHEAD_BYTES, value }
    }
}

/// Reads the first values, until it has asked the disk for `overlap` of them. Returns the number of values that it has read.
pub(super) fn read_values(
    values: &[Arc<ColdValue>],
    overlap: usize,
    store: &dyn HistoryReader,
) -> Result<usize, Fatal> {
    let (mut count, mut misses) = (0, 0);
    // Each miss starts a read, so the disk loads these values together. Streams with the same values add up their shares.
    while misses < overlap
        && let Some(value) = values.get(count)
    {
        count += 1;
        if !value.is_requested.swap(true, Relaxed) {
            match no_wait::attempt(|| store.prev_kv(&value.change))? {
                Some(read) => _ = value.read.set(read),
                None => misses += 1,
            }
        }
    }
    for value in values[..count].iter().filter(|value| value.read.get().is_none()) {
        _ = value.read.set(store.prev_kv(&value.change)?);
    }
    Ok(count)
}
