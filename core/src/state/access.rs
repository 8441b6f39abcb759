//! Who may do what.
//!
//! A write is judged when its command is applied, a read when it runs: both at a place in the log, so that a
//! permission counts exactly until the entry that revokes it. Watchers are judged when they are made and again
//! after each change. What concerns one member alone is judged by what that one has applied.
//!
//! Invariant: [`Replicated::permits_op`] and [`Replicated::permits_request`] name every command and every request;
//! a new one does not compile before somebody has decided about it.

use bytes::Bytes;

use super::Replicated;
use crate::api::{AlarmAction, AuthOp, AuthRequest, Request, Secret};
use crate::auth::access::{self, Identity, Need, Privilege};
use crate::caller::Caller;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::planted::{self, Bug};
use crate::types::KeyRange;

type Verdict = Result<(), Error>;

/// What changed for those who tell users apart before their requests reach the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthUpdate {
    /// Whether authentication is on, and the revision of users and roles.
    State {
        /// Whether requests need permissions.
        enabled: bool,
        /// Counts the changes.
        revision: u64,
    },
    /// A simple token is valid from now on.
    Token {
        /// Whose it is.
        user: String,
        /// The token.
        token: Secret,
    },
    /// The tokens of a user are no longer valid.
    Revoked {
        /// The user.
        user: String,
    },
}

impl Replicated {
    /// The present state of authentication, for those who tell users apart.
    pub fn auth_state(&self) -> AuthUpdate {
        AuthUpdate::State { enabled: self.auth.is_enabled(), revision: self.auth.revision() }
    }

    /// Whether the caller may watch a range.
    ///
    /// # Errors
    /// Why not.
    pub fn permits_watch(&self, caller: &Caller, range: &KeyRange) -> Result<(), Error> {
        if self.is_migrating() {
            return Err(Error::Migrating);
        }
        if !self.auth.is_enabled() || *caller == Caller::Internal {
            return Ok(());
        }
        let first = KeyRange::Single(range.start().clone());
        let range = if planted::on(Bug::AuthWatchFromKey) { &first } else { range };
        if self.auth.access(identity(caller))?.reads(range) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Whether a committed command may be applied on the caller's behalf.
    pub(crate) fn permits_op(&self, caller: &Caller, op: &Op) -> Result<Verdict, Fatal> {
        if !self.auth.is_enabled() || *caller == Caller::Internal {
            return Ok(Ok(()));
        }
        let mut needs = Vec::new();
        let privilege = match op {
            Op::Put(put) => {
                access::put_needs(put, &mut needs);
                Privilege::Authenticated
            }
            Op::DeleteRange(delete) => {
                access::delete_needs(delete, &mut needs);
                Privilege::Authenticated
            }
            Op::Txn(txn) => {
                access::txn_needs(txn, &mut needs);
                Privilege::Authenticated
            }
            Op::LeaseRevoke { id } => {
                needs.extend((!planted::on(Bug::AuthLeaseRevoke)).then_some(Need::WriteAttached(*id)));
                Privilege::Authenticated
            }
            Op::LeaseGrant { .. } => Privilege::Authenticated,
            Op::Auth(AuthOp::IssueToken { .. }) => Privilege::Member,
            // Members propose these by themselves, and no client can ask for them.
            Op::LeaseCheckpoint(_) | Op::Publish { .. } => Privilege::Public,
            // The version is set by a member; what a client asks for is a downgrade.
            Op::ClusterVersion(_)
            | Op::Compact { .. }
            | Op::Alarm { .. }
            | Op::Member(_)
            | Op::EnableFeature(_)
            | Op::Migrate(_)
            | Op::Auth(_) => Privilege::Root,
            // The v2 store has users of its own.
            Op::V2(_) => Privilege::Public,
        };
        self.authorize(caller, privilege, &needs)
    }

    /// Whether a request may be answered from this member's state. Those that become commands are judged when
    /// they are applied.
    ///
    /// # Errors
    /// The backend cannot be read; the process must stop. Inside, why the caller may not.
    pub fn permits_request(&self, caller: &Caller, request: &Request) -> Result<Result<(), Error>, Fatal> {
        if let Some(refusal) = self.refuses_request(caller, request) {
            return Ok(Err(refusal));
        }
        if !self.auth.is_enabled() || *caller == Caller::Internal {
            return Ok(Ok(()));
        }
        let mut needs = Vec::new();
        let privilege = match request {
            Request::Range(range) => {
                access::range_needs(range, &mut needs);
                Privilege::Authenticated
            }
            Request::Txn(txn) => {
                access::txn_needs(txn, &mut needs);
                Privilege::Authenticated
            }
            Request::LeaseKeepAlive { id } => {
                needs.push(Need::WriteAttached(*id));
                Privilege::Authenticated
            }
            Request::LeaseTimeToLive { id, keys } => {
                let lists_keys = *keys && !planted::on(Bug::AuthLeaseKeys);
                needs.extend(lists_keys.then_some(Need::ReadAttached(*id)));
                Privilege::Authenticated
            }
            Request::LeaseLeases => {
                // To look at the keys of very many leases would hold up everybody else: those are listed for who
                // may read everything.
                if self.lessor.count() > self.options.leases_checked_max {
                    needs.push(Need::Read(KeyRange::From(Bytes::from_static(&[0]))));
                } else {
                    needs.extend(self.lessor.leases().into_iter().map(Need::ReadAttached));
                }
                Privilege::Authenticated
            }
            Request::MemberList { .. } | Request::Status => Privilege::Authenticated,
            Request::Alarm(alarm) if alarm.action == AlarmAction::Get => Privilege::Authenticated,
            Request::Auth(auth) => return Ok(self.permits_auth_request(caller, auth)),
            Request::Put(_)
            | Request::DeleteRange(_)
            | Request::LeaseGrant { .. }
            | Request::LeaseRevoke { .. }
            | Request::V2(_) => Privilege::Public,
            Request::Compact { .. }
            | Request::MemberAdd { .. }
            | Request::MemberRemove { .. }
            | Request::MemberUpdate { .. }
            | Request::MemberPromote { .. }
            | Request::Alarm(_)
            | Request::Defragment
            | Request::HashKv { .. }
            | Request::Hash
            | Request::MoveLeader { .. }
            | Request::Snapshot
            | Request::EnableFeature(_)
            | Request::Migrate(_)
            | Request::Downgrade { .. } => Privilege::Root,
        };
        self.authorize(caller, privilege, &needs)
    }

    /// Whether the caller may know this of the users and roles.
    fn permits_auth_request(&self, caller: &Caller, request: &AuthRequest) -> Verdict {
        let user = identity(caller);
        match request {
            AuthRequest::Status => Ok(()),
            AuthRequest::UserGet { name } => self.auth.check_may_view_user(user, name),
            AuthRequest::RoleGet { role } => self.auth.check_may_view_role(user, role),
            AuthRequest::UserList | AuthRequest::RoleList | AuthRequest::Change(_) => {
                self.auth.check_root(user)
            }
            AuthRequest::Credentials { .. } => Err(Error::PermissionDenied),
        }
    }

    fn authorize(&self, caller: &Caller, privilege: Privilege, needs: &[Need]) -> Result<Verdict, Fatal> {
        let user = identity(caller);
        let granted = match privilege {
            Privilege::Public => Ok(()),
            Privilege::Authenticated => self.auth.check_authenticated(user),
            Privilege::Root => self.auth.check_root(user),
            Privilege::Member => Err(Error::PermissionDenied),
        };
        if granted.is_err() || needs.is_empty() {
            return Ok(granted);
        }
        match self.auth.access(user) {
            Ok(access) if access.is_full() => Ok(Ok(())),
            Ok(access) => access.check(needs, &self.store.view()),
            Err(refusal) => Ok(Err(refusal)),
        }
    }
}

fn identity(caller: &Caller) -> Option<Identity<'_>> {
    match caller {
        Caller::User(user) => Some((&user.name, user.auth_revision)),
        Caller::Anonymous | Caller::Internal => None,
    }
}
