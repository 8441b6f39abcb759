//! Authorization of commands, requests and watchers.
//!
//! A write is authorized when its command is applied, and a read when it runs. Both happen at a position in
//! the log, so a permission is valid exactly until the entry that revokes it. Watchers are authorized when
//! they are created and again after each auth change. Requests that concern only one member are authorized
//! against that member's applied state.
//!
//! Invariant: [`Replicated::permits_op`] and [`Replicated::permits_request`] match every command and request
//! explicitly, so a new variant does not compile until it has a rule.

use bytes::Bytes;

use super::Replicated;
use crate::api::{AlarmAction, AuthOp, AuthRequest, PrefixRequest, Request, Secret};
use crate::auth::access::{self, Need, Privilege};
use crate::caller::Caller;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::types::KeyRange;

type Verdict = Result<(), Error>;

/// An auth change that the server needs for authenticating requests before they reach the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthUpdate {
    /// The current auth status.
    State {
        /// Whether authentication is enabled.
        enabled: bool,
        /// The auth revision.
        revision: u64,
    },
    /// A simple token was issued.
    Token {
        /// The token's user.
        user: String,
        /// The token.
        token: Secret,
    },
    /// A user's tokens are no longer valid.
    Revoked {
        /// The user.
        user: String,
    },
}

impl Replicated {
    /// Returns the current auth status as an update for the server.
    pub fn auth_state(&self) -> AuthUpdate {
        AuthUpdate::State { enabled: self.auth.is_enabled(), revision: self.auth.revision() }
    }

    /// Checks that the caller may watch a range.
    ///
    /// # Errors
    /// The error for the client.
    pub fn permits_watch(&self, caller: &Caller, range: &KeyRange) -> Result<(), Error> {
        if self.is_migrating() {
            return Err(Error::Migrating);
        }
        if !self.auth.is_enabled() || *caller == Caller::Internal {
            return Ok(());
        }
        let renewed = self.renew_caller(caller);
        let caller = renewed.as_ref().unwrap_or(caller);
        if self.auth.access(caller.identity())?.reads(range) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Returns whether [`Self::permits_entry`] may allow a caller more than [`Self::permits_op`] does.
    pub(crate) fn trusts_entries_more(&self, caller: &Caller) -> bool {
        self.auth.access(caller.identity()).is_ok_and(|access| access.for_entries().is_some())
    }

    /// Checks that the caller may propose a command.
    pub(crate) fn permits_op(&self, caller: &Caller, op: &Op) -> Result<Verdict, Fatal> {
        self.authorize_op(caller, op, false)
    }

    /// Checks that the caller may have a committed command applied.
    pub(super) fn permits_entry(&self, caller: &Caller, op: &Op) -> Result<Verdict, Fatal> {
        self.authorize_op(caller, op, true)
    }

    fn authorize_op(&self, caller: &Caller, op: &Op, is_entry: bool) -> Result<Verdict, Fatal> {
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
                needs.push(Need::WriteAttached(*id));
                Privilege::Authenticated
            }
            Op::LeaseGrant { .. } => Privilege::Authenticated,
            Op::Auth(AuthOp::IssueToken { .. }) => Privilege::Member,
            // Members propose these commands themselves, and clients cannot request them.
            Op::LeaseCheckpoint(_) | Op::Publish { .. } => Privilege::Public,
            // Members set the cluster version themselves. From a client, this command is a downgrade.
            Op::Cluster(_)
            | Op::Compact { .. }
            | Op::Alarm { .. }
            | Op::Member(_)
            | Op::EnableFeature(_)
            | Op::Migrate(_)
            | Op::Prefix(_)
            | Op::Auth(_) => Privilege::Root,
            // The v2 store has its own users.
            Op::V2(_) => Privilege::Public,
        };
        self.authorize(caller, privilege, &needs, is_entry)
    }

    /// Checks that a request may be served from this member's state. Requests that become commands are
    /// authorized when they are applied.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client.
    pub fn permits_request(&self, caller: &Caller, request: &Request) -> Result<Result<(), Error>, Fatal> {
        if let Some(refusal) = self.refuses_request(caller, request) {
            return Ok(Err(refusal));
        }
        if !self.auth.is_enabled() || *caller == Caller::Internal {
            return Ok(Ok(()));
        }
        let renewed = self.renew_caller(caller);
        let caller = renewed.as_ref().unwrap_or(caller);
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
                if *keys {
                    needs.push(Need::ReadAttached(*id));
                }
                Privilege::Authenticated
            }
            Request::LeaseLeases => {
                // Checking the keys of very many leases would block the event loop, so listing that many
                // requires read access to all keys.
                if self.lessor.count() > self.options.leases_checked_max {
                    needs.push(Need::Read(KeyRange::From(Bytes::from_static(&[0]))));
                } else {
                    needs.extend(self.lessor.leases().into_iter().map(Need::ReadAttached));
                }
                Privilege::Authenticated
            }
            Request::MemberList { .. } | Request::Status | Request::Prefix(PrefixRequest::List) => {
                Privilege::Authenticated
            }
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
            | Request::Prefix(PrefixRequest::Change(_))
            | Request::Downgrade { .. } => Privilege::Root,
        };
        self.authorize(caller, privilege, &needs, false)
    }

    /// Checks that the caller may make this auth API request.
    fn permits_auth_request(&self, caller: &Caller, request: &AuthRequest) -> Verdict {
        let user = caller.identity();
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

    fn authorize(
        &self,
        caller: &Caller,
        privilege: Privilege,
        needs: &[Need],
        is_entry: bool,
    ) -> Result<Verdict, Fatal> {
        let user = caller.identity();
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
            Ok(access) => {
                access.for_entries().filter(|_| is_entry).unwrap_or(access).check(needs, &self.store.view())
            }
            Err(refusal) => Ok(Err(refusal)),
        }
    }
}
