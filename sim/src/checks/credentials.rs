//! Checks that credentials last exactly until a change revokes them, however long ago they were verified.
//!
//! The other checks judge a write by the caller in its log entry. These checks judge the caller that the client
//! presented.

use cairn_checkers::Violation;
use cairn_core::api::Request;
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::types::Index;

use crate::history::{Op, Reply};
use crate::model::Model;
use crate::rule::Rule;

/// Checks the reply of a member that has applied every entry after `witnessed_after` itself.
pub(super) fn check_reply(
    witnessed_after: Index,
    op: &Op,
    reply: &Reply,
    model: &Model,
) -> Result<(), Violation> {
    let Caller::User(user) = &op.caller else { return Ok(()) };
    let (arrival, latest) = (model.auth.at(op.applied), model.auth.latest());
    match (reply, model.results.get(&op.id)) {
        // As in etcd, a request may fail if it races with a change.
        (Err(Error::AuthOldRevision), _) if arrival.revision == latest.revision => {
            // A snapshot does not say whose password has changed.
            let is_known = user.auth_revision >= model.auth.at(witnessed_after).revision;
            if is_known && !latest.has_revoked(user) {
                return Rule::Permission.fail("valid credentials were refused as outdated");
            }
        }
        // The entry of a renewal is a checkpoint, which follows the authorization.
        (Ok(_), Some(applied)) if !matches!(op.request, Request::LeaseKeepAlive { .. }) => {
            let before = model.auth.at(applied.index - 1);
            let mut states = [arrival].into_iter().chain(model.auth.between(op.applied, applied.index));
            // etcd checks no credentials when it revokes a lease without keys.
            let is_ignored = arrival.is_in_transition && matches!(op.request, Request::LeaseRevoke { .. })
                || states.any(|state| state.ignores_age(user, &op.request));
            // etcd's entries leave those checks to the member that receives the request.
            let is_ignored = is_ignored && !(arrival.enabled && arrival.has_revoked(user));
            if before.enabled && before.has_revoked(user) && !is_ignored {
                return Rule::Permission.fail("revoked credentials were accepted");
            }
        }
        _ => {}
    }
    Ok(())
}
