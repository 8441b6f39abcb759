//! Checks the authorization of requests that have no log entry.
//!
//! A read is authorized against the state that its member had applied at the time. A watcher must end when it
//! loses its permission. A write is authorized at its position in the log, which `linearizability` checks.

use std::ops::RangeInclusive;

use cairn_checkers::Violation;
use cairn_core::api::{AuthResponse, Request, Response, ResponseBody, WatchResponse};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::types::{Index, KeyRange};

use crate::history::{Op, Reply};
use crate::model::auth::{Requirement, State, read_requirements};
use crate::model::{Model, requests};
use crate::rule::Rule;

/// Returns whether an error results from the state of users, roles and permissions.
pub(crate) fn is_auth_error(error: &Error) -> bool {
    matches!(
        error,
        Error::PermissionDenied
            | Error::UserEmpty
            | Error::AuthOldRevision
            | Error::AuthNotEnabled
            | Error::AuthFailed
            | Error::UserNotFound
            | Error::RoleNotFound
    )
}

/// Checks that some state that the member may have used explains the reply to a read. The member applied the
/// indexes in `applied` while it authorized the read.
pub(super) fn check_reply(
    applied: RangeInclusive<Index>,
    op: &Op,
    reply: &Reply,
    model: &Model,
) -> Result<(), Violation> {
    let Some(requirements) = read_requirements(&op.request) else { return Ok(()) };
    if reply.as_ref().is_err_and(|error| !is_auth_error(error)) {
        return Ok(());
    }
    let known = op.known.log_index;
    let (first, last) = match &op.request {
        Request::Txn(txn) if !requests::is_read_only(txn) => return Ok(()),
        // The leader authorizes these requests, possibly more than once before the reply arrives.
        // In a transition, a follower does so too.
        Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } => {
            let is_local = model.auth.at(op.applied).is_in_transition;
            (if is_local { known.min(op.applied) } else { known }, model.index())
        }
        request if is_linearizable(request) => (known.max(*applied.start()), *applied.end()),
        _ => applied.into_inner(),
    };
    if first > last {
        return Rule::Linearizability
            .fail(format!("a stale read at index {last}, although index {first} was acknowledged"));
    }
    // A member renews the caller on arrival and when the read runs. `credentials` checks whether it must.
    let is_explained = |index| {
        let arrivals = [model.auth.at(op.applied)].into_iter().chain(model.auth.between(op.applied, index));
        let renewed = arrivals
            .map(|state| model.auth.at(index).renew(&state.renew(&op.caller, &op.request), &op.request));
        [op.caller.clone()]
            .into_iter()
            .chain(renewed)
            .any(|caller| explains(index, op, &caller, &requirements, reply, model))
    };
    if first.through(last).any(is_explained) {
        return Ok(());
    }
    Rule::Permission.fail(format!("no state from index {first} to {last} explains this reply"))
}

fn is_linearizable(request: &Request) -> bool {
    match request {
        Request::Range(range) => !range.serializable,
        Request::Txn(txn) => !requests::is_serializable(txn),
        Request::MemberList { linearizable } => *linearizable,
        Request::Auth(_) => true,
        _ => false,
    }
}

/// Returns whether the state at `index` produces `reply`.
fn explains(
    index: Index,
    op: &Op,
    caller: &Caller,
    requirements: &[Requirement],
    reply: &Reply,
    model: &Model,
) -> bool {
    let state = model.auth.at(index);
    let revision = model.at(index).map_or(1, |digest| digest.revision);
    let authorized = state.authorize(caller, requirements, &|lease| model.attached_at(lease, revision));
    let expected = authorized.and_then(|()| match &op.request {
        Request::Auth(request) => state.respond(request).map(Some),
        _ => Ok(None),
    });
    // A response with keys must show the same revision that was authorized.
    let has_keys = matches!(op.request, Request::Range(_) | Request::Txn(_));
    match (reply, expected) {
        (Err(error), Err(expected)) => *error == expected,
        (Ok(response), Ok(None)) => !has_keys || response.header.revision == revision,
        (Ok(Response { body: ResponseBody::Auth(found), .. }), Ok(Some(expected))) => {
            sorted(found.clone()) == sorted(expected)
        }
        _ => false,
    }
}

/// Sorts a role's permissions, because permissions with the same first key have no defined order.
fn sorted(mut response: AuthResponse) -> AuthResponse {
    if let AuthResponse::Role { permissions } = &mut response {
        permissions.sort_by(|a, b| a.range.cmp(&b.range));
    }
    response
}

/// Tracks the permission of a watcher on one stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchPermission {
    pub(crate) caller: Caller,
    /// The member's applied index when the watcher was requested.
    pub(crate) requested_at: Index,
    /// The member's applied index when the watcher was created. `None` while the watcher does not exist.
    pub(crate) created_at: Option<Index>,
    /// The index of the last snapshot that the member installed since. Earlier events are authorized at that
    /// index.
    pub(crate) snapshot_at: Option<Index>,
}

impl WatchPermission {
    fn expected_denial(&self, state: &State, range: &KeyRange) -> Option<Error> {
        state.authorize(&self.caller, &[Requirement::Read(range.clone())], &|_| Vec::new()).err()
    }

    /// Returns whether the latest state allows the watcher.
    pub(crate) fn is_allowed(&self, range: &KeyRange, model: &Model) -> bool {
        self.expected_denial(model.auth.latest(), range).is_none()
    }

    /// Checks that a response neither cancels the watcher without a cause nor outlives the watcher's
    /// permission. `applied` is the applied index of the member that sent the response.
    pub(crate) fn check_response(
        &mut self,
        range: &KeyRange,
        response: &WatchResponse,
        applied: Index,
        model: &Model,
    ) -> Result<(), Violation> {
        let (auth, requested) = (&model.auth, self.requested_at);
        let states = || [auth.at(requested)].into_iter().chain(auth.between(requested, applied));
        if response.canceled {
            let is_reason = |error: Error| error.as_status() == response.cancel_reason;
            let denials =
                [Error::PermissionDenied, Error::UserEmpty, Error::AuthOldRevision, Error::UserNotFound];
            if denials.into_iter().any(is_reason)
                && !states().filter_map(|state| self.expected_denial(state, range)).any(is_reason)
            {
                return Rule::Permission.fail(format!("{self:?} of {range:?} was canceled without a cause"));
            }
            self.created_at = None;
            return Ok(());
        }
        if response.created {
            if states().all(|state| self.expected_denial(state, range).is_some()) {
                return Rule::Permission.fail(format!("{self:?} watches {range:?} without permission"));
            }
            self.created_at = Some(applied);
            // A password change does not end a watcher.
            self.caller = self.caller.without_expiry();
        }
        let Some(created) = self.created_at else { return Ok(()) };
        let snapshot = self.snapshot_at.unwrap_or(Index::ZERO);
        for event in &response.events {
            let index = model.index_of(event.kv.mod_revision);
            let denial = match index {
                _ if index <= created => None,
                _ if index <= snapshot => self.expected_denial(auth.at(snapshot), range),
                _ => auth
                    .between(created.max(snapshot), index)
                    .find_map(|state| self.expected_denial(state, range)),
            };
            if let Some(denial) = denial {
                let problem =
                    format!("{self:?} of {range:?} received {event:?} of index {index} after {denial:?}");
                return Rule::Permission.fail(problem);
            }
        }
        Ok(())
    }
}
