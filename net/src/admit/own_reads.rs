//! The reads that the member performs with its own privileges in order to serve clients.
//!
//! Invariant: no method here writes, or returns v3 keys before the caller's permission was checked.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{AuthRequest, Header, RangeRequest, Request, V2Request};
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;

use super::{Admission, ClientHandle};
use crate::dispatch::handle::MemberStatus;
use crate::respond::reply::{Reply, unexpected_reply};

impl Admission {
    /// Performs the read of a health check, and discards the result.
    pub(crate) async fn probe(&self, serializable: bool, timeout: Duration) -> Result<(), Error> {
        let key = Bytes::from_static(b"health");
        let range = RangeRequest { key, limit: 1, keys_only: true, serializable, ..Default::default() };
        self.0.dispatcher.local().request(Request::Range(range), Some(timeout)).await.map(drop)
    }

    /// Returns a response header with the current revision.
    pub(crate) async fn current_header(&self) -> Result<Header, Error> {
        // The status describes the member itself, however far behind it is.
        let request = match self.with_status(MemberStatus::passes_on) || !self.0.dispatcher.is_current() {
            true => Request::Auth(AuthRequest::Status),
            false => Request::Status,
        };
        Ok(self.0.dispatcher.request(request, None).await?.response.header)
    }

    /// Reads the v2 store, for its users and its statistics.
    pub(crate) async fn read_v2(&self, request: V2Request) -> Result<Reply, Error> {
        if matches!(request, V2Request::Change(_)) {
            return Err(Error::PermissionDenied);
        }
        self.0.dispatcher.request(Request::V2(request), None).await
    }
}

impl ClientHandle {
    /// Like [`Self::view_for`], but the view is as new as all that this endpoint has shown.
    ///
    /// # Errors
    /// As [`Self::view_for`], or no quorum confirms a doubtful state.
    pub async fn current_view_for(&self, key: Bytes, range_end: Bytes) -> Result<StoreView, Error> {
        self.admission.0.dispatcher.await_current(None).await?;
        self.view_for(key, range_end).await
    }

    /// Pins a view of the member's own store, however old, if the caller may read the given range.
    ///
    /// # Errors
    /// The caller may not read the range, or the member has stopped.
    pub async fn view_for(&self, key: Bytes, range_end: Bytes) -> Result<StoreView, Error> {
        // Permissions are checked before the revision, so this request reads nothing.
        let check =
            RangeRequest { key, range_end, revision: i64::MAX, serializable: true, ..Default::default() };
        match self.request_uncounted(Request::Range(check)).await {
            Ok(_) | Err(Error::FutureRevision) => {}
            Err(error) => return Err(error),
        }
        let reply = self.admission.0.dispatcher.local().request(Request::Snapshot, None).await?;
        reply.view.map(|view| *view).ok_or_else(unexpected_reply)
    }
}
