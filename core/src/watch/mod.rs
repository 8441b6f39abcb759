//! Watches: ordered streams of changes without gaps or duplicates.
//!
//! A [`WatchHub`] is notified of every applied revision and produces responses for the transport. A watcher
//! is *synced* when it has received everything up to the current revision; it then receives each change as it
//! is applied.
//!
//! Each stream has a limited *credit* of responses in flight. When the credit is used up, the stream's
//! watchers become unsynced, and catch up from the store once credit returns. A stalled reader therefore
//! delays no other client, and holds only positions and a bounded number of responses (etcd #16839, #17529).
//!
//! A previous value that is not in memory is read by a task, and only the streams that need it wait.
//!
//! This module does not write to the store, read a clock or know the wire format.
//!
//! Invariant: each watcher has been sent exactly the filtered history from its start revision to its
//! position. It then receives either the rest or a cancellation because of a compaction. Only the events of
//! its start revision can lack their previous values, and only if that is the compact revision.

mod catch_up;
mod hub;
mod interval;
mod part;
mod previous;
mod stream;
mod task;
#[cfg(test)]
mod tests;
mod watcher;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::error::Fatal;
use crate::mvcc::{Readers, StoreView};
use crate::types::{Event, KeyRange, KeyValue, Revision};

pub use hub::{LargeRevision, WatchHub};

pub use crate::mvcc::{Change, Changes, HistoryLimits};

pub use interval::RangeIndex;
pub use task::{RetiredWindows, Task, TaskResult};

/// Revisions share a response only up to this size, which is well below the 4 MiB that gRPC clients accept by default. A
/// client that can receive each revision can therefore receive every response (etcd #19441).
const JOINED_BYTES_MAX: usize = 2 << 20;

/// The tags, lengths and five varints of an encoded key rarely take more than this.
const KEY_VALUE_OVERHEAD_BYTES: usize = 40;

/// The part of the store that the hub reads.
pub trait HistoryReader: std::fmt::Debug {
    /// Returns the current main revision.
    fn revision(&self) -> i64;

    /// Returns the compact revision. Older history is unavailable.
    fn compact_revision(&self) -> i64;

    /// Returns changes in ascending order from `from`, like [`StoreView::changes`].
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    fn changes(&self, from: Revision, limits: HistoryLimits) -> Result<Option<Changes>, Fatal>;

    /// Returns the changes of a few keys, like [`StoreView::range_changes`]. By default, no range is small enough.
    ///
    /// # Errors
    /// As [`HistoryReader::changes`].
    fn range_changes(
        &self,
        _: &KeyRange,
        _from: i64,
        _rows_max: usize,
    ) -> Result<Option<Vec<Change>>, Fatal> {
        Ok(None)
    }

    /// Returns the key before `change`, or `None` if it did not exist or that version is compacted.
    ///
    /// # Errors
    /// As [`HistoryReader::changes`].
    fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, Fatal>;

    /// Returns a reader of the present history, which later changes and compactions do not affect.
    fn pin(&self) -> Box<dyn HistoryReader + Send>;

    /// Returns the register in which such a reader waits. By default, nobody ends it.
    fn readers(&self) -> Readers {
        Readers::default()
    }
}

impl HistoryReader for StoreView {
    fn revision(&self) -> i64 {
        StoreView::revision(self)
    }

    fn compact_revision(&self) -> i64 {
        StoreView::compact_revision(self)
    }

    fn changes(&self, from: Revision, limits: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        StoreView::changes(self, from, limits)
    }

    fn range_changes(
        &self,
        range: &KeyRange,
        from: i64,
        rows_max: usize,
    ) -> Result<Option<Vec<Change>>, Fatal> {
        StoreView::range_changes(self, range, from, rows_max)
    }

    fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, Fatal> {
        StoreView::prev_kv(self, change)
    }

    fn pin(&self) -> Box<dyn HistoryReader + Send> {
        Box::new(self.clone())
    }

    fn readers(&self) -> Readers {
        StoreView::readers(self).clone()
    }
}

/// The limits of a hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchOptions {
    /// The idle time after which a watcher with `progress_notify` is notified, plus up to 10% jitter.
    pub progress_interval: Duration,
    /// Responses with a larger estimated size are fragmented, for watchers that allow it.
    pub fragment_bytes_max: usize,
    /// The maximum number of responses in flight per stream.
    pub stream_credit: u32,
    /// The maximum bytes in flight per stream. The last response may exceed it.
    pub stream_bytes_max: usize,
    /// The maximum bytes in flight on all streams, counting shared events once. Above it, only streams with
    /// nothing in flight receive events.
    pub total_bytes_max: usize,
    /// The number of history rows that one catch-up slice reads. It stops earlier at `fragment_bytes_max`.
    pub catch_up_rows_max: usize,
    /// A revision with more changes than this is read on another thread.
    pub revision_rows_max: usize,
    /// The maximum number of watchers that one catch-up slice advances.
    pub catch_up_watchers_max: usize,
    /// The maximum number of tasks that read a window on other threads at once, and of those that read previous values.
    pub tasks_max: usize,
    /// The number of unread responses at which a stream's further create requests are rejected.
    pub control_max: usize,
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self {
            progress_interval: Duration::from_secs(600),
            fragment_bytes_max: 2 << 20,
            stream_credit: 4096,
            stream_bytes_max: 16 << 20,
            total_bytes_max: 256 << 20,
            catch_up_rows_max: 1000,
            revision_rows_max: 4000,
            catch_up_watchers_max: 512,
            tasks_max: 16,
            control_max: 1 << 17,
        }
    }
}

/// Counts for metrics and tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStats {
    /// Open streams.
    pub streams: usize,
    /// Watchers on all streams.
    pub watchers: usize,
    /// Watchers that are not synced.
    pub slow_watchers: usize,
    /// Events that the transport has not sent to the client yet.
    pub pending_events: usize,
    /// Events that the transport has sent.
    pub sent_events: u64,
}

/// The revisions below which the streams have all their events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Positions {
    /// The position of each stream that `behind` lacks.
    pub current: i64,
    /// The other streams, with their positions as far as they are known.
    pub behind: BTreeMap<u64, Option<i64>>,
}

/// Estimates the event's size in a protobuf message. The estimate is never less than the payload.
fn event_size(event: &Event) -> usize {
    let kv = |kv: &KeyValue| kv.key.len() + kv.value.len() + KEY_VALUE_OVERHEAD_BYTES;
    kv(&event.kv) + event.prev_kv.as_ref().map_or(0, kv)
}
