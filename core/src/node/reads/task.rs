//! A read that runs on another thread.

use super::inline::read_keys;
use crate::api::{Header, RangeRequest, Request, Response, ResponseBody};
use crate::error::{Error, Fatal};
use crate::mvcc::{Bounded, CompactedHash, HashKv, RangeOutcome, StoreView};
use crate::node::replica::Replica;
use crate::node::v2;
use crate::types::Index;

const UNBOUNDED: &str = "a range without a bound on rows always finishes";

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
    /// For a cold read: the number of rows up to which the read is small.
    cold_rows_max: Option<usize>,
}

impl ReadTask {
    pub(crate) fn new(replica: &Replica, request: Request, compacted: Option<CompactedHash>) -> Self {
        let ttl = match &request {
            Request::LeaseTimeToLive { id, .. } => replica.state.lessor().time_to_live(*id, replica.now),
            _ => None,
        };
        let (committed, view) = (replica.consensus.committed(), replica.state.store().view());
        Self {
            header: replica.header(),
            committed,
            request,
            view,
            ttl: ttl.unwrap_or_default(),
            compacted,
            cold_rows_max: None,
        }
    }

    /// Creates the task for a get that is expected to wait for the disk.
    pub(crate) fn unattempted(replica: &Replica, request: Request) -> Self {
        Self { cold_rows_max: Some(replica.config.inline_rows_max), ..Self::new(replica, request, None) }
    }

    /// Creates the task for a read that the node has begun, counted, and abandoned at a block that is not in memory.
    pub(crate) fn cold(replica: &Replica, request: Request) -> Self {
        let task = Self::unattempted(replica, request);
        Self { view: task.view.uncounted(), ..task }
    }

    /// Returns whether the read computes a hash, for which it may read the whole database.
    pub fn is_hash(&self) -> bool {
        matches!(self.request, Request::Hash | Request::HashKv { .. })
    }

    /// Returns whether the read waits for the disk, and is small as far as the node knows.
    pub fn is_cold(&self) -> bool {
        self.cold_rows_max.is_some()
    }

    /// Runs a cold range or transaction. Returns `None` for another read, and for a read that proves to be large.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run_cold(&self) -> Result<Option<Result<Response, Error>>, Fatal> {
        let Some(rows_max) = self.cold_rows_max else { return Ok(None) };
        let result = read_keys(&self.view, &self.request, rows_max)?;
        Ok(result.map(|result| result.map(|body| Response { header: self.header, body })))
    }

    /// Returns the request and the view if this is a range read.
    pub fn as_range(&self) -> Option<(&RangeRequest, &StoreView)> {
        match &self.request {
            Request::Range(range) => Some((range, &self.view)),
            _ => None,
        }
    }

    /// Returns the response header.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Runs the read if the response's keys and values fit in `bytes_max`. Otherwise it returns only their
    /// size. Only ranges and transactions can exceed the limit.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run_within(&self, bytes_max: usize) -> Result<Result<Bounded<Response>, Error>, Fatal> {
        let result = match &self.request {
            Request::Range(range) => {
                self.view.range_within(range, bytes_max)?.map(|it| it.map(ResponseBody::Range))
            }
            Request::Txn(txn) => self.view.txn_within(txn, bytes_max)?.map(|it| it.map(ResponseBody::Txn)),
            _ => return Ok(self.run()?.map(Bounded::Complete)),
        };
        Ok(result.map(|result| result.map(|body| Response { header: self.header, body })))
    }

    /// Runs the read.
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
            Request::LeaseTimeToLive { id, .. } => {
                let (granted_ttl, ttl) = self.ttl;
                let keys = self.view.lease_keys(*id, None)?.unwrap_or_default();
                Ok(ResponseBody::LeaseTimeToLive { id: *id, ttl, granted_ttl, keys })
            }
            Request::V2(get) => Ok(v2::run_get(self.view.tables(), get, self.committed)?),
            other => unreachable!("{other:?} is not a read that runs over a view"),
        };
        Ok(body.map(|body| Response { header: self.header, body }))
    }
}
