//! Verdicts about permissions. A command's is that of the model at the command's place in the log, and
//! `linearizability.rs` compares it with the answer. Here are those that no entry carries: of reads, which are judged
//! by what a member had applied when it looked, and of watchers, which end with their permission.

use std::ops::RangeInclusive;

use cairn_core::api::{AuthRequest, AuthResponse, Request, Response, ResponseBody, WatchResponse};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::types::{KeyRange, MemberId};

use crate::history::{Answer, Op};
use crate::model::Model;
use crate::model::auth::{Wish, wishes_to_read};
use crate::simulation::Cluster;

/// Whether an error is a verdict, or tells of users and roles.
pub fn is_verdict(error: &Error) -> bool {
    use Error as E;
    matches!(
        error,
        E::PermissionDenied | E::UserEmpty | E::AuthOldRevision | E::AuthNotEnabled | E::AuthFailed
    ) || matches!(error, E::UserNotFound | E::RoleNotFound)
}

/// A question was answered by a member that went through the indexes `judged` meanwhile; clients had been told of
/// what was done up to `known` when it was asked.
///
/// # Errors
/// No state that the member may have looked at gives that answer.
pub fn answered(
    known: u64,
    judged: RangeInclusive<u64>,
    op: &Op,
    answer: &Answer,
    model: &Model,
) -> Result<(), String> {
    let Some(wishes) = wishes_to_read(&op.request) else { return Ok(()) };
    if answer.as_ref().is_err_and(|error| !is_verdict(error)) {
        return Ok(());
    }
    let (first, last) = match &op.request {
        Request::Txn(txn) if !cairn_core::mvcc::is_read_only(txn) => return Ok(()),
        // The leader looks, and may do so again before the answer arrives.
        Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } => (known, model.index()),
        request if is_recent(request) => (known.max(*judged.start()), *judged.end()),
        _ => judged.into_inner(),
    };
    if (first..=last).any(|index| fits(index, op, &wishes, answer, model)) {
        return Ok(());
    }
    Err(format!(
        "permission: no state from {first} to {last} gives this answer\n  asked: {op:?}\n  answered: {answer:?}"
    ))
}

/// Whether the state that answers is at least as new as what clients knew.
fn is_recent(request: &Request) -> bool {
    match request {
        Request::Range(range) => !range.serializable,
        Request::Txn(txn) => !cairn_core::mvcc::is_serializable(txn),
        Request::MemberList { linearizable } => *linearizable,
        Request::Auth(_) => true,
        _ => false,
    }
}

fn fits(index: u64, op: &Op, wishes: &[Wish], answer: &Answer, model: &Model) -> bool {
    let state = model.auth.at(index);
    let revision = model.at(index).map_or(1, |digest| digest.revision);
    let verdict = state.judge(&op.caller, wishes, &|lease| model.attached_at(lease, revision));
    let told = verdict.and_then(|()| match &op.request {
        Request::Auth(question) => state.answer(question).map(Some),
        _ => Ok(None),
    });
    match (answer, told) {
        (Err(error), Err(expected)) => *error == expected,
        (Ok(response), Ok(None)) => !shows_keys(&op.request) || response.header.revision == revision,
        (Ok(Response { body: ResponseBody::Auth(found), .. }), Ok(Some(expected))) => {
            sorted(found.clone()) == sorted(expected)
        }
        _ => false,
    }
}

/// Whether the header names the revision that was judged.
fn shows_keys(request: &Request) -> bool {
    matches!(request, Request::Range(_) | Request::Txn(_))
}

/// Permissions that begin with the same key have no order.
fn sorted(mut response: AuthResponse) -> AuthResponse {
    if let AuthResponse::Role { permissions } = &mut response {
        permissions.sort_by(|a, b| a.range.cmp(&b.range));
    }
    response
}

/// A watcher on its way through a stream, as far as permissions go.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    /// On whose behalf it watches.
    pub caller: Caller,
    /// What its member had applied when it was asked for.
    pub asked: u64,
    /// What its member had applied when it was there.
    pub made: Option<u64>,
    /// The index of the last snapshot that its member has installed since. What came before was judged there.
    pub restored: Option<u64>,
}

impl Watched {
    fn refusal(&self, state: &crate::model::auth::State, range: &KeyRange) -> Option<Error> {
        state.judge(&self.caller, &[Wish::Read(range.clone())], &|_| Vec::new()).err()
    }

    /// Whether it may go on for ever.
    pub fn is_allowed(&self, range: &KeyRange, model: &Model) -> bool {
        self.refusal(model.auth.now(), range).is_none()
    }

    /// A member that has applied `applied` sent something.
    ///
    /// # Errors
    /// The watcher was refused without a reason, or it outlived its permission.
    pub fn received(
        &mut self,
        range: &KeyRange,
        response: &WatchResponse,
        applied: u64,
        model: &Model,
    ) -> Result<(), String> {
        let seen = || [model.auth.at(self.asked)].into_iter().chain(model.auth.made(self.asked, applied));
        if response.canceled {
            let reason = &response.cancel_reason;
            let verdicts =
                [Error::PermissionDenied, Error::UserEmpty, Error::AuthOldRevision, Error::UserNotFound];
            let told = verdicts.iter().any(|error| error.as_status() == *reason);
            let mut given = seen().filter_map(|state| self.refusal(state, range));
            if told && !given.any(|error| error.as_status() == *reason) {
                return Err(format!(
                    "permission: {self:?} of {range:?} ended without a reason: {response:?}"
                ));
            }
            self.made = None;
            return Ok(());
        }
        if response.created {
            if seen().all(|state| self.refusal(state, range).is_some()) {
                return Err(format!("permission: {self:?} may not watch {range:?}, and does"));
            }
            self.made = Some(applied);
            // A new password does not end a watcher.
            self.caller = self.caller.without_expiry();
        }
        let Some(made) = self.made else { return Ok(()) };
        for event in &response.events {
            let at = model.index_of(event.kv.mod_revision);
            let restored = self.restored.unwrap_or(0);
            let refusal = match at {
                at if at <= made => None,
                at if at <= restored => self.refusal(model.auth.at(restored), range),
                at => model.auth.made(made.max(restored), at).find_map(|state| self.refusal(state, range)),
            };
            if let Some(refusal) = refusal {
                return Err(format!(
                    "permission: {self:?} of {range:?} was sent {event:?} of index {at} after it was refused with \
                     {refusal:?}"
                ));
            }
        }
        Ok(())
    }
}

impl Cluster {
    /// What each member says of users and roles is compared when it answers.
    pub(crate) fn ask_about_users(&mut self, ids: &[MemberId]) {
        if self.options.auth_clients == 0 {
            return;
        }
        let now = self.model.auth.now();
        let (users, roles) = match (now.answer(&AuthRequest::UserList), now.answer(&AuthRequest::RoleList)) {
            (Ok(AuthResponse::Users(users)), Ok(AuthResponse::Roles(roles))) => (users, roles),
            lists => unreachable!("the model lists {lists:?}"),
        };
        let questions = [AuthRequest::Status, AuthRequest::UserList, AuthRequest::RoleList].into_iter();
        let users = users.into_iter().map(|name| AuthRequest::UserGet { name });
        let roles = roles.into_iter().map(|role| AuthRequest::RoleGet { role });
        for question in questions.chain(users).chain(roles) {
            for id in ids {
                self.ask(*id, Request::Auth(question.clone()), None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{Options, SECOND};
    use crate::world::runtime::Runtime;

    /// Without faults, every kind of verdict is met, and both ways to be somebody.
    #[test]
    fn users_are_allowed_and_refused_while_an_administrator_changes_what_they_may() {
        let mut refused = std::collections::BTreeMap::new();
        let (mut allowed, mut ended) = (0, 0);
        for seed in 1..5 {
            Runtime::run(seed, |runtime| {
                let options = Options { auth_clients: 4, ..Options::steady(seed, 20, 50) };
                let mut cluster = Cluster::new(options, runtime);
                cluster.run();
                assert_eq!(cluster.violation, None, "seed {seed}");
                assert!(cluster.now > 20 * SECOND);
                for applied in cluster.model.results.values() {
                    match &applied.result {
                        Some(Err(error)) if is_verdict(error) => {
                            *refused.entry(format!("{error:?}")).or_insert(0) += 1;
                        }
                        Some(Ok(_)) => allowed += 1,
                        _ => {}
                    }
                }
                ended += cluster.stats.revoked;
            });
        }
        assert!(allowed > 1000 && ended > 10, "{allowed} {ended}");
        for error in ["PermissionDenied", "UserEmpty", "AuthOldRevision"] {
            assert!(refused.get(error).is_some_and(|count| *count > 5), "{error}: {refused:?}");
        }
    }
}
