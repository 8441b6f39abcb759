//! Shares slices between concurrent responses that contain the same rows.
//!
//! Clients that list everything tend to do so at the same time, such as after a restart. They need the same
//! rows even if their revisions differ. A new list therefore joins a list in progress if the range has not
//! changed between their revisions, and reuses the slices that were read recently.
//!
//! Invariant: the cached slices of a range are evicted until they fit into its responses' shares of [`AHEAD_BYTES`], or
//! are fewer than those responses, each of which has claimed the memory for one slice.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::RangeRequest;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Measured, StoreView};
use prost::Message;

use super::pacing::Permits;

/// The responses in progress divide this memory for their read-ahead and their cache. No claim covers it.
const AHEAD_BYTES: usize = 4 << 20;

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
    /// Each response of this range holds a clone, so the reference count counts them.
    responses: Arc<()>,
    /// The same for [`Lists::responses`].
    all_responses: Weak<()>,
    pub(super) permits: Permits,
}

/// Counts a response among those of its range, and among all.
#[derive(Debug)]
pub(super) struct InProgress {
    _of_range: Arc<()>,
    _of_all: Option<Arc<()>>,
}

/// The registry of sliced responses in progress.
#[derive(Debug, Default)]
pub struct Lists {
    rows: Mutex<Vec<Weak<SharedRows>>>,
    /// Each response holds a clone.
    responses: Arc<()>,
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
    pub(super) fn count_response(&self) -> InProgress {
        InProgress { _of_range: self.responses.clone(), _of_all: self.all_responses.upgrade() }
    }

    /// Returns one response's share of [`AHEAD_BYTES`]. A lone response caches only its own read-ahead, and needs no
    /// second share for the cache.
    pub(super) fn ahead_bytes(&self) -> usize {
        let responses = self.all_responses.strong_count().saturating_sub(1).max(1);
        AHEAD_BYTES / (2 * responses - 1)
    }

    /// Returns a slice if it is cached.
    pub(super) fn recent(&self, number: usize) -> Option<Slice> {
        // The requested slice is usually among the newest.
        lock(&self.recent).iter().rev().find(|slice| slice.number == number).cloned()
    }

    /// Evicts the oldest slices before `bytes` are added.
    pub(super) fn make_room(&self, bytes: usize) {
        let responses = Arc::strong_count(&self.responses) - 1;
        let room = (responses * self.ahead_bytes()).saturating_sub(bytes);
        let mut recent = lock(&self.recent);
        let mut cached: usize = recent.iter().map(|slice| slice.bytes.len()).sum();
        while cached > room
            && recent.len() >= responses
            && let Some(oldest) = recent.pop_front()
        {
            cached -= oldest.bytes.len();
        }
    }

    /// Caches the slices that no other response has cached meanwhile.
    pub(super) fn keep(&self, slices: &VecDeque<Slice>) {
        let mut recent = lock(&self.recent);
        for slice in slices {
            if recent.iter().all(|cached| cached.number != slice.number) {
                recent.push_back(slice.clone());
            }
        }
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
            responses: Arc::default(),
            all_responses: Arc::downgrade(&self.responses),
            permits: self.permits.clone(),
        });
        let mut lists = lock(&self.rows);
        lists.retain(|rows| rows.strong_count() > 0);
        lists.push(Arc::downgrade(&rows));
        rows
    }
}
