//! The requests that a member refuses in its condition.

use crate::api::{AlarmAction, AuthRequest, MigrationRequest, Request, V2Request};
use crate::caller::Caller;
use crate::error::Error;
use crate::mvcc;

/// A limit on the requests that a member serves. A request must pass all limits, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Only the status is served, also to the member's own tasks. Reads, streams and probes fail with
    /// [`Error::Diverged`]. Other requests fail as on a learner, because etcd's client repeats a write after no other error.
    Stopped,
    /// Only serializable ranges, the status and snapshots are served. Every other gRPC method, a watch too, fails with
    /// "rpc not supported for learner" before it reaches the node. The check `non_learner` of `/readyz` fails.
    Learner,
    /// Only the operators' services are served. Other requests fail with [`Error::Migrating`].
    Migration,
    /// Requests that change more than users and tokens fail with [`Error::Corrupt`]. So do reads of damaged blocks,
    /// and watchers of past revisions.
    ReadOnly,
    /// Requests fail with [`Error::Repairing`], except that a member without peers lists its alarm. `/health` and
    /// `/readyz` fail too, but `/livez` passes, because a restart would only begin the repair again. A watch stream is
    /// closed at once: a client reopens a closed stream on another member, whereas it gives up on a canceled watcher.
    Repair,
    /// Only the status, the check for `root` and the member's own requests are served. A watch stream is closed at once.
    Shadow,
    /// Writes fail with the error of a full disk.
    NoWrites,
    /// Requests for keys, leases and snapshots, and reads of users and roles, fail with [`Error::Corrupt`], and watch streams are closed.
    NoData,
}

/// A set of limits. The empty set serves every request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits(u8);

impl Limits {
    /// Returns the set of these limits.
    #[inline]
    pub fn of(limits: &[Limit]) -> Self {
        Self(limits.iter().fold(0, |set, limit| set | 1 << *limit as u8))
    }

    /// Returns whether a limit applies.
    #[inline]
    pub fn has(self, limit: Limit) -> bool {
        self.0 & Self::of(&[limit]).0 != 0
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the error for a request that arrives at the node, if the health or the standing forbids the request.
    pub(crate) fn refusal(
        self,
        caller: &Caller,
        request: &Request,
        stop_reason: Option<&str>,
    ) -> Option<Error> {
        let names_stop =
            || *caller == Caller::Internal || matches!(request, Request::Range(_) | Request::V2(_));
        if self.has(Limit::Stopped) && *request != Request::Status && names_stop() {
            Some(Error::Diverged(stop_reason.unwrap_or_default().to_owned()))
        } else if self.has(Limit::ReadOnly) && needs_intact_database(request)
            || self.has(Limit::NoData) && concerns_data(request)
        {
            Some(Error::Corrupt)
        } else if self.has(Limit::Repair) {
            Some(Error::Repairing)
        } else if self.has(Limit::Shadow) && *caller != Caller::Internal && !is_for_shadow(request) {
            Some(Error::NotSupportedForLearner)
        } else {
            None
        }
    }

    /// Returns whether a new watch stream is closed at once.
    pub(crate) fn close_watch_streams(self) -> bool {
        self.has(Limit::Repair) || self.has(Limit::Shadow) || self.has(Limit::NoData)
    }

    /// Returns the error for a new watcher, which may start at a past revision.
    pub(crate) fn watcher_refusal(self, reads_history: bool) -> Option<Error> {
        if self.has(Limit::Shadow) {
            return Some(Error::NotSupportedForLearner);
        }
        // Watchers share their reads of the history, so one of them cannot fail alone.
        (self.has(Limit::ReadOnly) && reads_history).then_some(Error::Corrupt)
    }
}

/// Returns whether a shadow serves a client's request. An alarm without a type changes nothing, and only checks for `root`.
fn is_for_shadow(request: &Request) -> bool {
    match request {
        Request::Alarm(alarm) => alarm.action == AlarmAction::Deactivate && alarm.alarm.is_none(),
        request => *request == Request::Status,
    }
}

/// Returns whether a request concerns the clients' data, and not only the operation of the cluster.
fn concerns_data(request: &Request) -> bool {
    !matches!(
        request,
        Request::Status
            | Request::Alarm(_)
            | Request::Auth(AuthRequest::Status | AuthRequest::Credentials { .. } | AuthRequest::Change(_))
            | Request::MemberList { .. }
            | Request::MemberAdd { .. }
            | Request::MemberRemove { .. }
            | Request::MemberUpdate { .. }
            | Request::MemberPromote { .. }
            | Request::MoveLeader { .. }
            | Request::Hash
            | Request::HashKv { .. }
    )
}

/// Returns whether a request changes more than the users and tokens, or reads the whole database on the node.
fn needs_intact_database(request: &Request) -> bool {
    match request {
        Request::Range(_)
        | Request::LeaseKeepAlive { .. }
        | Request::LeaseTimeToLive { .. }
        | Request::LeaseLeases
        | Request::MemberList { .. }
        | Request::Status
        | Request::Snapshot
        | Request::Auth(_)
        | Request::Prefix(crate::api::PrefixRequest::List)
        | Request::Migrate(MigrationRequest::Status) => false,
        Request::Txn(txn) => !mvcc::is_read_only(txn),
        Request::Alarm(alarm) => alarm.action != AlarmAction::Get && alarm.alarm.is_some(),
        Request::V2(request) => matches!(request, V2Request::Change(_)),
        _ => true,
    }
}
