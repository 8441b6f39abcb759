//! Previous values that are not in memory when their events are built.
//!
//! The length of such a value is known, so its event gets the same response, credit and place in the queue as any other
//! event. Only the stream's output waits until a task has read the value. The watcher stays synced, and the task's view
//! keeps the value through later compactions.
//!
//! Invariant: the hub alone publishes the values, when it receives the task's result.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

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

/// The place of a missing value among the values of a task.
#[derive(Clone, Debug)]
pub(super) struct Gap {
    values: Arc<Values>,
    position: usize,
    bytes: usize,
}

impl Gap {
    /// Returns the value if its task has finished.
    pub(super) fn value(&self) -> Option<&Option<KeyValue>> {
        self.values.read.get().map(|values| &values[self.position])
    }

    /// Registers a stream that must be checked again when the task has finished.
    pub(super) fn block(&self, stream: u64) {
        self.values.blocked().insert(stream);
    }
}

#[derive(Debug, Default)]
struct Values {
    read: OnceLock<Vec<Option<KeyValue>>>,
    blocked: Mutex<BTreeSet<u64>>,
}

impl Values {
    fn blocked(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.blocked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Collects the missing values of one group's events.
#[derive(Debug)]
pub(super) struct Gaps<'a> {
    lengths: &'a RecentLengths,
    task: Option<PreviousTask>,
}

impl<'a> Gaps<'a> {
    pub(super) fn new(lengths: &'a RecentLengths) -> Self {
        Self { lengths, task: None }
    }

    /// Reads the value before `change` from memory, or else leaves a gap. A value of unknown length is read in the
    /// thread's own mode.
    pub(super) fn read(
        &mut self,
        change: &Change,
        store: &dyn HistoryReader,
    ) -> Result<Result<Option<KeyValue>, Gap>, Fatal> {
        let Some(len) = self.lengths.get(change.revision) else { return store.prev_kv(change).map(Ok) };
        // Each miss starts a read, and the event loop must not fill the device's queue.
        if self.task.is_none()
            && let Some(value) = no_wait::attempt(|| store.prev_kv(change))?
        {
            return Ok(Ok(value));
        }
        let task = self.task.get_or_insert_default();
        let bytes = change.kv.key.len() + len + KEY_VALUE_OVERHEAD_BYTES;
        let gap = Gap { values: task.values.clone(), position: task.changes.len(), bytes };
        task.changes.push(change.clone());
        Ok(Err(gap))
    }

    /// Returns the task that fills the gaps, if there are any.
    pub(super) fn into_task(self) -> Option<PreviousTask> {
        self.task
    }
}

/// The values before some changes, to be read on another thread.
#[derive(Debug, Default)]
pub(super) struct PreviousTask {
    changes: Vec<Change>,
    values: Arc<Values>,
}

impl PreviousTask {
    pub(super) fn run(self, store: &dyn HistoryReader) -> Result<PreviousResult, Fatal> {
        let mut read = Vec::with_capacity(self.changes.len());
        for changes in self.changes.chunks(no_wait::OVERLAP_MAX) {
            request_values(changes, store)?;
            for change in changes {
                read.push(store.prev_kv(change)?);
            }
        }
        Ok(PreviousResult { read, values: self.values })
    }
}

/// Lets the disk load the values before `changes` together. Each miss starts a read.
pub(super) fn request_values<'a>(
    changes: impl IntoIterator<Item = &'a Change>,
    store: &dyn HistoryReader,
) -> Result<(), Fatal> {
    changes.into_iter().try_for_each(|change| no_wait::attempt(|| store.prev_kv(change)).map(drop))
}

/// The result of a [`PreviousTask`].
#[derive(Debug)]
pub(super) struct PreviousResult {
    read: Vec<Option<KeyValue>>,
    values: Arc<Values>,
}

impl PreviousResult {
    /// Fills the gaps, and returns the streams that they have blocked.
    pub(super) fn publish(self) -> BTreeSet<u64> {
        self.values.read.set(self.read).expect("each task ends once");
        std::mem::take(&mut self.values.blocked())
    }
}
