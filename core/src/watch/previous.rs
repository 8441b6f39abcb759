//! Previous values that are not in memory when their events are built.
//!
//! The length of such a value is known, so its event gets the same response, credit and place in the queue as any other
//! event. Only the stream's output waits until a task has read the value, and the watcher stays synced.
//!
//! Invariant: an event is complete only after the hub has received the result of its own group's task.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use super::{Change, HistoryReader, KEY_VALUE_OVERHEAD_BYTES, event_size};
use crate::backend::no_wait;
use crate::error::Fatal;
use crate::types::{Event, KeyValue, Revision};

/// The value before one change. All groups share it, and the first reader sets it.
pub(super) type SharedValue = Arc<OnceLock<Option<KeyValue>>>;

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
    value: SharedValue,
    waiters: Arc<Waiters>,
    pub(super) bytes: usize,
}

impl Gap {
    /// Returns the value if its task has finished.
    pub(super) fn value(&self) -> Option<&Option<KeyValue>> {
        let has_finished = self.waiters.lock().is_none();
        has_finished.then(|| self.value.get().expect("a task reads all its values"))
    }

    /// Registers a stream that must be checked again when the task has finished.
    pub(super) fn block(&self, stream: u64) {
        self.waiters.lock().as_mut().expect("only an open gap blocks a stream").insert(stream);
    }
}

/// The streams that wait for some gaps; `None` once the gaps are filled. Only the hub takes the lock.
#[derive(Debug)]
struct Waiters(Mutex<Option<BTreeSet<u64>>>);

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Option<BTreeSet<u64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Finds the missing values of one group's events.
#[derive(Debug)]
pub(super) struct Gaps<'a> {
    lengths: &'a RecentLengths,
    /// Whether values of the group wait for their turn. Each miss starts a read, which would fill the device's queue.
    has_backlog: bool,
    missing: Option<MissingValues>,
}

impl<'a> Gaps<'a> {
    pub(super) fn new(lengths: &'a RecentLengths, has_backlog: bool) -> Self {
        Self { lengths, has_backlog, missing: None }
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
        if self.has_backlog || self.missing.is_some() {
            return Ok(None);
        }
        no_wait::attempt(|| store.prev_kv(change))
    }

    /// Leaves a gap for a value that [`Self::try_read`] has not returned.
    pub(super) fn leave(&mut self, change: &Change, value: SharedValue) -> Gap {
        let len = self.lengths.get(change.revision).expect("a gap has a known length");
        let missing = self.missing.get_or_insert_with(|| MissingValues {
            values: Vec::new(),
            waiters: Arc::new(Waiters(Mutex::new(Some(BTreeSet::new())))),
        });
        missing.values.push((change.clone(), value.clone()));
        let bytes = change.kv.key.len() + len + KEY_VALUE_OVERHEAD_BYTES;
        Gap { value, waiters: missing.waiters.clone(), bytes }
    }

    pub(super) fn into_missing(self) -> Option<MissingValues> {
        self.missing
    }
}

/// The values that one revision or one batch of a group lacks.
#[derive(Debug)]
pub(super) struct MissingValues {
    values: Vec<(Change, SharedValue)>,
    waiters: Arc<Waiters>,
}

impl MissingValues {
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns whether an event still has one of these gaps.
    pub(super) fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1
    }

    /// Fills the gaps after [`read_values`], and returns the streams that they have blocked.
    pub(super) fn publish(self) -> BTreeSet<u64> {
        self.waiters.lock().take().expect("each task ends once")
    }
}

/// Reads the values that no other task has read.
pub(super) fn read_values(missing: &[MissingValues], store: &dyn HistoryReader) -> Result<(), Fatal> {
    let values: Vec<_> = missing.iter().flat_map(|missing| &missing.values).collect();
    for values in values.chunks(no_wait::OVERLAP_MAX) {
        // Each miss starts a read, so the disk loads these values together.
        for (change, value) in values.iter().filter(|(_, value)| value.get().is_none()) {
            if let Some(read) = no_wait::attempt(|| store.prev_kv(change))? {
                value.get_or_init(|| read);
            }
        }
        for (change, value) in values.iter().filter(|(_, value)| value.get().is_none()) {
            let read = store.prev_kv(change)?;
            value.get_or_init(|| read);
        }
    }
    Ok(())
}
