//! What a unary call has submitted, for the log of slow calls.
//!
//! The layer that times a call sees only its headers, and the call may be cancelled at any point. The call's handle
//! therefore leaves the user and the request here.

use std::sync::{Arc, Mutex, MutexGuard};

use cairn_core::api::Request;
use cairn_core::caller::User;

use crate::panics;

/// The note of one call. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallNote(Arc<Mutex<Noted>>);

#[derive(Debug, Default)]
pub(crate) struct Noted {
    pub(crate) user: Option<Arc<User>>,
    /// The call's first request for keys, or else its last request for a lease or a compaction.
    pub(crate) request: Option<Request>,
    pub(crate) response: NotedResponse,
}

/// What the log says about a response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NotedResponse {
    pub(crate) bytes: usize,
    /// The number of keys found or deleted.
    pub(crate) count: i64,
    /// Whether a transaction's comparisons held.
    pub(crate) succeeded: bool,
}

impl CallNote {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Noted> {
        panics::lock(&self.0)
    }

    pub(super) fn add(&self, request: &Request) {
        let has_id = matches!(
            request,
            Request::Compact { .. }
                | Request::LeaseGrant { .. }
                | Request::LeaseRevoke { .. }
                | Request::LeaseTimeToLive { .. }
        );
        let noted = &mut self.lock().request;
        if (has_id || has_keys(request)) && !noted.as_ref().is_some_and(has_keys) {
            *noted = Some(request.clone());
        }
    }
}

fn has_keys(request: &Request) -> bool {
    matches!(request, Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_))
}
