//! What a caller may do with keys.
//!
//! A request is first turned into the list of what it needs ([`Need`]): every range that it reads,
//! compares, returns or writes, in nested transactions too (etcd CVE-2026-33343, CVE-2026-44283), and every
//! lease that it attaches keys to. Each need is then judged by itself, on the range that the server would
//! really touch (etcd GHSA-xg4h-6gfc-h4m8).

use super::command::Permission;
use super::keys::KeySet;
use super::{Auth, ROOT, User};
use crate::api::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::error::{Error, Fatal};
use crate::planted::{self, Bug};
use crate::types::{KeyRange, LeaseId};

/// Who asks: a user's name, and the auth revision at which the user's identity was proven.
pub type Identity<'a> = (&'a str, u64);

/// What a request needs beside keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Nothing: anybody may ask.
    Public,
    /// To be somebody.
    Authenticated,
    /// The role `root`.
    Root,
    /// To be a member of the cluster.
    Member,
}

/// One thing that a request does with keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// Keys whose existence, metadata or values the caller learns.
    Read(KeyRange),
    /// Keys that change.
    Write(KeyRange),
    /// All keys that are attached to a lease are to be readable.
    ReadAttached(LeaseId),
    /// All keys that are attached to a lease are to be writable, because their fate depends on it.
    WriteAttached(LeaseId),
}

/// Knows which keys are attached to which lease.
pub trait Attached {
    /// Whether a key of `range` is attached to the lease.
    ///
    /// # Errors
    /// The backend cannot be read; the process must stop.
    fn any(&self, lease: LeaseId, range: &KeyRange) -> Result<bool, Fatal>;
}

/// What the roles of a user allow together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Grants {
    read: KeySet,
    write: KeySet,
}

impl Grants {
    pub(super) fn of<'a>(permissions: impl Iterator<Item = &'a Permission> + Clone) -> Self {
        let reads = permissions.clone().filter(|permission| permission.kind.reads());
        let writes = permissions.filter(|permission| permission.kind.writes());
        Self {
            read: KeySet::union(reads.map(|permission| &permission.range)),
            write: KeySet::union(writes.map(|permission| &permission.range)),
        }
    }
}

/// What a known caller may do with keys.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a>(Option<&'a Grants>);

impl Access<'_> {
    /// Whether nothing is forbidden, so that a request need not be looked at.
    pub fn is_full(&self) -> bool {
        self.0.is_none()
    }

    /// Whether every key of the range may be read.
    pub fn reads(&self, range: &KeyRange) -> bool {
        self.0.is_none_or(|grants| grants.read.covers(range))
    }

    /// Judges one need.
    ///
    /// # Errors
    /// The attached keys cannot be read; the process must stop.
    pub fn allows(&self, need: &Need, attached: &dyn Attached) -> Result<bool, Fatal> {
        let Some(grants) = self.0 else { return Ok(true) };
        // A lease may have a million keys, so what is looked for is a key where the permissions have a gap.
        let (lease, set) = match need {
            Need::Read(range) => return Ok(grants.read.covers(range)),
            Need::Write(range) => return Ok(grants.write.covers(range)),
            Need::ReadAttached(lease) => (*lease, &grants.read),
            Need::WriteAttached(lease) => (*lease, &grants.write),
        };
        for gap in set.gaps() {
            if attached.any(lease, &gap)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Judges all needs of a request.
    ///
    /// # Errors
    /// As [`Access::allows`].
    pub fn check(&self, needs: &[Need], attached: &dyn Attached) -> Result<Result<(), Error>, Fatal> {
        for need in needs {
            if !self.allows(need, attached)? {
                return Ok(Err(Error::PermissionDenied));
            }
        }
        Ok(Ok(()))
    }
}

impl Auth {
    /// What the caller may do with keys.
    ///
    /// # Errors
    /// The caller is nobody, unknown, or proved its identity before its password changed.
    pub fn access(&self, caller: Option<Identity<'_>>) -> Result<Access<'_>, Error> {
        if !self.enabled {
            return Ok(Access(None));
        }
        let (name, _) = self.require_identity(caller)?;
        let user = self.verified_user(caller)?.ok_or(Error::PermissionDenied)?;
        if user.roles.contains(ROOT) {
            return Ok(Access(None));
        }
        self.grants.get(name).map(|grants| Access(Some(grants))).ok_or(Error::PermissionDenied)
    }

    /// Whether the caller may manage the cluster: only who has the role `root`.
    ///
    /// # Errors
    /// Why not.
    pub fn check_root(&self, caller: Option<Identity<'_>>) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        let user = self.verified_user(caller)?.ok_or(Error::UserNotFound)?;
        if user.roles.contains(ROOT) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Whether the caller is somebody, which is enough to look at the cluster. As in etcd, the holder of
    /// a valid certificate is, even without an entry among the users.
    ///
    /// # Errors
    /// Why not.
    pub fn check_authenticated(&self, caller: Option<Identity<'_>>) -> Result<(), Error> {
        if self.enabled { self.verified_user(caller).map(drop) } else { Ok(()) }
    }

    /// Whether the caller may see a user's roles: its own, or all for `root`.
    ///
    /// # Errors
    /// Why not.
    pub fn check_may_view_user(&self, caller: Option<Identity<'_>>, name: &str) -> Result<(), Error> {
        let own =
            self.enabled && self.verified_user(caller)?.is_some() && self.require_identity(caller)?.0 == name;
        if own { Ok(()) } else { self.check_root(caller) }
    }

    /// Whether the caller may see a role's permissions: those of its own roles, or all for `root`.
    ///
    /// # Errors
    /// Why not.
    pub fn check_may_view_role(&self, caller: Option<Identity<'_>>, role: &str) -> Result<(), Error> {
        let own = self.enabled && self.verified_user(caller)?.is_some_and(|user| user.roles.contains(role));
        if own { Ok(()) } else { self.check_root(caller) }
    }

    fn require_identity<'a>(&self, caller: Option<Identity<'a>>) -> Result<Identity<'a>, Error> {
        caller.filter(|(name, _)| !name.is_empty()).ok_or(Error::UserEmpty)
    }

    /// The caller's user, if there is one; an error if its identity is no longer proven.
    fn verified_user(&self, caller: Option<Identity<'_>>) -> Result<Option<&User>, Error> {
        let (name, revision) = self.require_identity(caller)?;
        let user = self.users.get(name);
        let is_old = user.is_some_and(|user| revision < user.since);
        if is_old && !planted::on(Bug::AuthOldPassword) { Err(Error::AuthOldRevision) } else { Ok(user) }
    }
}

/// What a range needs.
pub fn range_needs(range: &RangeRequest, needs: &mut Vec<Need>) {
    needs.push(Need::Read(range.range()));
}

/// What a put needs.
pub fn put_needs(put: &PutRequest, needs: &mut Vec<Need>) {
    let key = KeyRange::Single(put.key.clone());
    if put.prev_kv && !planted::on(Bug::AuthPrevKv) {
        needs.push(Need::Read(key.clone()));
    }
    needs.push(Need::Write(key));
    // Whoever attaches a key could not revoke the lease if it has keys of others.
    if put.lease != 0 && !planted::on(Bug::AuthLeaseOfPut) {
        needs.push(Need::WriteAttached(put.lease));
    }
}

/// What a deletion needs.
pub fn delete_needs(delete: &DeleteRangeRequest, needs: &mut Vec<Need>) {
    if delete.prev_kv && !planted::on(Bug::AuthPrevKv) {
        needs.push(Need::Read(delete.range()));
    }
    needs.push(Need::Write(delete.range()));
}

/// What a transaction needs: all of it, whichever branch would run.
pub fn txn_needs(txn: &TxnRequest, needs: &mut Vec<Need>) {
    let compared =
        |compare: &Compare| Need::Read(KeyRange::new(compare.key.clone(), compare.range_end.clone()));
    needs.extend(txn.compare.iter().map(compared));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) => range_needs(range, needs),
            RequestOp::Put(put) => put_needs(put, needs),
            RequestOp::DeleteRange(delete) => delete_needs(delete, needs),
            RequestOp::Txn(_) if planted::on(Bug::AuthNestedTxn) => {}
            RequestOp::Txn(txn) => txn_needs(txn, needs),
        }
    }
}
