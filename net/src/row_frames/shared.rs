//! Shares slices between concurrent responses that contain the same rows.
//!
//! Clients that list everything tend to do so at the same time, such as after a restart. They need the same
//! rows even if their revisions differ. A new list therefore joins a list in progress if the range has not
//! changed between their revisions, and reuses the slices that were read recently.
//!
//! Invariant: no more slices are cached than there are responses in progress, because each response has
//! claimed the memory for one slice.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::RangeRequest;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Measured, StoreView};
use prost::Message;

use super::pacing::Permits;

/// A run of encoded rows.
#[derive(Clone, Debug)]
pub struct Slice {
    pub(super) number: usize,
    pub(super) rows: usize,
    pub(super) bytes: Bytes,
    /// The key at which the next slice starts.
    pub(super) next: Bytes,
}

/// The rows of a range, and a cache of their recently read slices.
#[derive(Debug)]
pub struct SharedRows {
    pub(super) request: RangeRequest,
    pub(super) view: StoreView,
    pub(super) measured: Measured,
    /// The encoded fields that follow the rows.
    pub(super) tail: Bytes,
    /// The cached slices, oldest first.
    recent: Mutex<VecDeque<Slice>>,
    /// Each response in progress holds a clone, so the reference count counts them.
    pub(super) in_progress: Arc<()>,
    /// The rows of each range in progress hold a clone of [`Lists::ranges`].
    ranges: Arc<()>,
    pub(super) permits: Permits,
}

/// The registry of sliced responses in progress.
#[derive(Debug, Default)]
pub struct Lists {
    rows: Mutex<Vec<Weak<SharedRows>>>,
    ranges: Arc<()>,
    permits: Permits,
}

/// Poisoning is ignored, because no code in this module panics while it holds a lock.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Encodes the fields that follow the rows.
fn tail(measured: &Measured) -> Bytes {
    let Measured { more, count, .. } = *measured;
    pb::RangeResponse { more, count, ..pb::RangeResponse::default() }.encode_to_vec().into()
}

impl SharedRows {
    /// Returns whether the member has only one sliced response in progress.
    pub(super) fn is_alone(&self) -> bool {
        // Each count includes the original.
        Arc::strong_count(&self.ranges) <= 2 && Arc::strong_count(&self.in_progress) <= 2
    }

    /// Returns a slice if it is cached.
    pub(super) fn recent(&self, number: usize) -> Option<Slice> {
        // The requested slice is usually among the newest.
        lock(&self.recent).iter().rev().find(|slice| slice.number == number).cloned()
    }

    /// Caches a slice, and evicts the oldest slices if the cache is full.
    pub(super) fn keep(&self, slice: &Slice) {
        let responses = Arc::strong_count(&self.in_progress) - 1;
        let mut recent = lock(&self.recent);
        while recent.len() >= responses.max(1) {
            recent.pop_front();
        }
        recent.push_back(slice.clone());
    }
}

impl Lists {
    /// Finds a response in progress that has the same rows as `request` has in `view`.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn find(&self, request: &RangeRequest, view: &StoreView) -> Result<Option<Arc<SharedRows>>, Fatal> {
        let same = |rows: &Arc<SharedRows>| rows.request == *request;
        let lists: Vec<_> = lock(&self.rows).iter().rev().filter_map(Weak::upgrade).filter(same).collect();
        for rows in lists {
            if rows.view.agrees_with(view, request)? {
                return Ok(Some(rows));
            }
        }
        Ok(None)
    }

    /// Registers the rows of a new response.
    pub fn add(&self, request: &RangeRequest, view: &StoreView, measured: Measured) -> Arc<SharedRows> {
        let rows = Arc::new(SharedRows {
            request: request.clone(),
            view: view.clone(),
            measured,
            tail: tail(&measured),
            recent: Mutex::default(),
            in_progress: Arc::default(),
            ranges: self.ranges.clone(),
            permits: self.permits.clone(),
        });
        let mut lists = lock(&self.rows);
        lists.retain(|rows| rows.strong_count() > 0);
        lists.push(Arc::downgrade(&rows));
        rows
    }
}
