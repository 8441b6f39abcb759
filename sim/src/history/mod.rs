//! Pending requests, their replies, and what clients have learned from earlier replies.
//!
//! A client knows an outcome only from a reply. After a timeout, a crash or a lost connection the outcome is
//! unknown.

pub mod convert;

use cairn_core::api::{Request, Response, ResponseBody};
use cairn_core::caller::Caller;
use cairn_core::command::CommandId;
use cairn_core::error::Error;
use cairn_core::types::Index;

/// A member's reply to a request.
pub type Reply = Result<Response, Error>;

/// A request that waits for its reply.
#[derive(Clone, Debug)]
pub struct Op {
    /// The client, or `None` for the operator.
    pub client: Option<usize>,
    /// The operation's position in the history, counted from 1.
    pub number: u64,
    /// The member, its boot number and the request ID. A write has this ID in the log.
    pub id: CommandId,
    /// The request.
    pub request: Request,
    /// The identity that the member was given with the request.
    pub caller: Caller,
    /// When the request was sent.
    pub invoked: u64,
    /// The state that had been acknowledged to any client when the request was sent.
    pub known: Acknowledged,
    /// The member's applied index when the request was sent.
    pub applied: Index,
    /// For a background read: the member's applied index before and after the iteration that authorized it.
    pub authorized_at: Option<(Index, Index)>,
}

/// The newest state that has been acknowledged to any client. A later linearizable reply must not be older.
#[derive(Clone, Copy, Debug, Default)]
pub struct Acknowledged {
    /// The store's revision.
    pub revision: i64,
    /// The revision of the last compaction.
    pub compact_revision: i64,
    /// The v2 store's index.
    pub v2_index: u64,
    /// The log index of the last write.
    pub log_index: Index,
}

impl Acknowledged {
    /// Accounts for a successful response. `log_index` is the request's position in the log, if it has one.
    pub fn advance(&mut self, request: &Request, response: &Response, log_index: Option<Index>) {
        self.log_index = self.log_index.max(log_index.unwrap_or(Index::ZERO));
        match (request, &response.body) {
            (Request::Range(range), _) if range.serializable => {}
            (
                Request::Range(_)
                | Request::Put(_)
                | Request::DeleteRange(_)
                | Request::Txn(_)
                | Request::LeaseGrant { .. }
                | Request::LeaseRevoke { .. },
                _,
            ) => self.revision = self.revision.max(response.header.revision),
            (Request::Compact { revision, .. }, _) => {
                self.compact_revision = self.compact_revision.max(*revision)
            }
            (Request::V2(_), ResponseBody::V2(response)) => self.v2_index = self.v2_index.max(response.index),
            _ => {}
        }
    }
}

/// Returns whether a request that failed with `error` may still have taken effect.
pub fn is_unknown(error: &Error) -> bool {
    matches!(
        error,
        Error::Timeout
            | Error::NoLeader
            | Error::TimeoutLeaderFail
            | Error::TimeoutConnectionLost
            | Error::TimeoutLeaderTransfer
            | Error::TimeoutWaitAppliedIndex
            | Error::Stopped
            | Error::LeaderChanged
            | Error::CompactedButFull
    ) || matches!(error, Error::Other(text) if text.starts_with("the transaction was applied"))
}
