//! A read that runs on another thread.
//!
//! The cost of a read shows only while it runs. It therefore starts with a bound on its rows, and starts again in another
//! lane if it exceeds that bound. The wasted work is at most that of a small read.

use super::inline::{is_later_page, read_keys};
use crate::api::{Header, RangeRequest, Request, Response, ResponseBody, TxnRequest};
use crate::error::{Error, Fatal};
use crate::mvcc::{Bounded, CompactedHash, HashKv, RangeOutcome, StoreView};
use crate::node::replica::Replica;
use crate::node::v2;
use crate::scheduler::Lane;
use crate::types::Index;

/// A read in [`Lane::Small`] may visit this many times as many rows as a read on the event loop.
const SMALL_ROWS_FACTOR: usize = 4;
const UNBOUNDED: &str = "a read without a bound on rows always finishes";

/// A self-contained read of an immutable view, which any thread can run.
#[derive(Clone, Debug)]
pub struct ReadTask {
    header: Header,
    /// The commit index when the read started.
    committed: Index,
    request: Request,
    view: StoreView,
    /// For a time-to-live request: the lease's granted and remaining seconds.
    ttl: (i64, i64),
    /// Set if the request is for the hash from before the last compaction.
    compacted: Option<CompactedHash>,
    inline_rows_max: usize,
    size: Size,
    tenant: Option<crate::api::Tenant>,
}

/// What is known about the size of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Size {
    /// The event loop would have served the read from memory, as far as it got.
    Inline,
    /// The read has not exceeded the bound of [`Lane::Small`] yet.
    Small,
    Large,
}

/// The result of [`ReadTask::run_within`].
#[derive(Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// The response, or the client's error.
    Done(Result<Response, Error>),
    /// The response has this many bytes of keys and values, which exceeds the limit.
    NeedsBytes(usize),
    /// The read has exceeded its bound on rows. Queue the result of [`ReadTask::enlarge`].
    NeedsRows,
}

impl ReadTask {
    /// Creates the task for a read that is too large for the event loop.
    pub(crate) fn new(replica: &Replica, request: Request, compacted: Option<CompactedHash>) -> Self {
        let ttl = match &request {
            Request::LeaseTimeToLive { id, .. } => replica.state.lessor().time_to_live(*id, replica.now),
            _ => None,
        };
        let inline_rows_max = replica.config.inline_rows_max;
        let size = match &request {
            Request::Range(range) if is_later_page(range, SMALL_ROWS_FACTOR * inline_rows_max) => Size::Large,
            Request::Range(_) | Request::Txn(_) | Request::LeaseTimeToLive { .. } => Size::Small,
            _ => Size::Large,
        };
        Self {
            header: replica.header(),
            committed: replica.consensus.committed(),
            tenant: replica.state.store().tenant_of(&request),
            request,
            view: replica.state.store().view(),
            ttl: ttl.unwrap_or_default(),
            compacted,
            inline_rows_max,
            size,
        }
    }

    /// Creates the task for a read that the node has begun, counted, and abandoned at a block that is not in memory.
    pub(crate) fn cold(replica: &Replica, request: Request) -> Self {
        let task = Self::new(replica, request, None);
        let size = if task.size == Size::Small { Size::Inline } else { task.size };
        Self { view: task.view.uncounted(), size, ..task }
    }

    /// Returns the limited prefix in which the read begins.
    pub fn tenant(&self) -> Option<crate::api::Tenant> {
        self.tenant
    }

    /// Returns the task with the next larger bound on rows.
    #[must_use]
    pub fn enlarge(self) -> Self {
        let size = match self.size {
            Size::Inline => Size::Small,
            Size::Small => Size::Large,
            Size::Large => unreachable!("a large read has no bound on rows"),
        };
        // A range is counted when it begins, and a transaction only after the check of its size.
        let view = if self.as_range().is_some() { self.view.uncounted() } else { self.view };
        Self { view, size, ..self }
    }

    /// Returns the lane in which the read runs.
    pub fn lane(&self) -> Lane {
        match &self.request {
            _ if self.size != Size::Large => Lane::Small,
            Request::Hash | Request::HashKv { .. } => Lane::Hash,
            Request::Range(range)
                if range.is_key_ordered() || range.count_only || range.range_end.is_empty() =>
            {
                Lane::List
            }
            _ => Lane::Whole,
        }
    }

    /// Returns whether the read starts with a wait for the disk. Its response then needs no claim, as on the event loop.
    pub fn is_cold(&self) -> bool {
        self.size == Size::Inline
    }

    /// Returns the number of rows that the read may visit.
    pub fn rows_max(&self) -> Option<usize> {
        match self.size {
            Size::Inline => Some(self.inline_rows_max),
            Size::Small => Some(SMALL_ROWS_FACTOR * self.inline_rows_max),
            Size::Large => None,
        }
    }

    /// Returns the request and the view if this is a range read.
    pub fn as_range(&self) -> Option<(&RangeRequest, &StoreView)> {
        match &self.request {
            Request::Range(range) => Some((range, &self.view)),
            _ => None,
        }
    }

    /// Returns the request if this is a transaction.
    pub fn as_txn(&self) -> Option<&TxnRequest> {
        match &self.request {
            Request::Txn(txn) => Some(txn),
            _ => None,
        }
    }

    /// Returns the view that the task reads.
    pub fn view(&self) -> &StoreView {
        &self.view
    }

    /// Returns the response header.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Runs the read if it stays within [`Self::rows_max`], and the response's keys and values fit in `bytes_max`. Only
    /// ranges and transactions that are not cold can exceed `bytes_max`.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run_within(&self, bytes_max: usize) -> Result<ReadStep, Fatal> {
        let view = &self.view;
        let result = match (&self.request, self.rows_max()) {
            (Request::Range(_) | Request::Txn(_), Some(rows_max)) if self.is_cold() => {
                read_keys(view, &self.request, rows_max)?.map(|it| it.map(Bounded::Complete))
            }
            (Request::Range(range), Some(rows_max)) => {
                match view.select(range, Some(rows_max))?.transpose() {
                    Some(Ok(selected)) => {
                        Some(Ok(selected.response_within(bytes_max)?.map(ResponseBody::Range)))
                    }
                    Some(Err(error)) => Some(Err(error)),
                    None => None,
                }
            }
            (Request::Range(range), None) => {
                Some(view.range_within(range, bytes_max)?.map(|it| it.map(ResponseBody::Range)))
            }
            (Request::Txn(txn), Some(rows_max)) if view.is_large_txn(txn, rows_max)? => None,
            (Request::Txn(txn), _) => {
                Some(view.txn_within(txn, bytes_max)?.map(|it| it.map(ResponseBody::Txn)))
            }
            (&Request::LeaseTimeToLive { id, .. }, keys_max) => {
                self.time_to_live(id, keys_max)?.map(|body| Ok(Bounded::Complete(body)))
            }
            _ => return self.run().map(ReadStep::Done),
        };
        Ok(match result {
            Some(Ok(Bounded::Complete(body))) => ReadStep::Done(Ok(Response { header: self.header, body })),
            Some(Ok(Bounded::TooLarge(bytes))) => ReadStep::NeedsBytes(bytes),
            Some(Err(error)) => ReadStep::Done(Err(error)),
            None => ReadStep::NeedsRows,
        })
    }

    /// Runs the read without any bound.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run(&self) -> Result<Result<Response, Error>, Fatal> {
        let body = match &self.request {
            Request::Range(range) => self.view.range(range, None)?.map(|ranged| match ranged {
                RangeOutcome::Done(response) => ResponseBody::Range(response),
                RangeOutcome::TooLarge => unreachable!("{UNBOUNDED}"),
            }),
            Request::Txn(txn) => self.view.txn(txn)?.map(ResponseBody::Txn),
            Request::HashKv { revision } => {
                let hash = match &self.compacted {
                    Some(compacted) => Ok(self.view.hash_before(compacted)?),
                    None => self.view.hash_kv(*revision)?,
                };
                hash.map(|HashKv { hash, compact_revision, hash_revision }| ResponseBody::HashKv {
                    hash,
                    compact_revision,
                    hash_revision,
                })
            }
            Request::Hash => Ok(ResponseBody::Hash { hash: self.view.hash()? }),
            Request::LeaseTimeToLive { id, .. } => Ok(self.time_to_live(*id, None)?.expect(UNBOUNDED)),
            Request::V2(get) => Ok(v2::run_get(self.view.tables(), get, self.committed)?),
            other => unreachable!("{other:?} is not a read that runs over a view"),
        };
        Ok(body.map(|body| Response { header: self.header, body }))
    }

    /// Returns `None` if the lease has more than `keys_max` keys.
    fn time_to_live(&self, id: i64, keys_max: Option<usize>) -> Result<Option<ResponseBody>, Fatal> {
        let (granted_ttl, ttl) = self.ttl;
        let keys = self.view.lease_keys(id, keys_max)?;
        Ok(keys.map(|keys| ResponseBody::LeaseTimeToLive { id, ttl, granted_ttl, keys }))
    }
}
