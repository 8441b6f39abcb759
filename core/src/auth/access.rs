//! Permission checks for key access.
//!
//! A request is first turned into a list of [`Need`]s: every range that it reads, compares, returns or
//! writes, including in nested transactions (etcd CVE-2026-33343, CVE-2026-44283), and every lease that it
//! attaches keys to. Each need is then checked separately, against the range that the server would really
//! touch (etcd GHSA-xg4h-6gfc-h4m8).

use super::keys::{KeySet, is_degenerate};
use super::{Auth, ROOT, User};
use crate::api::{Compare, DeleteRangeRequest, Permission, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::error::{Error, Fatal};
use crate::types::{KeyRange, LeaseId};

/// A caller's identity: the user name and the auth revision at which the user authenticated.
pub type Identity<'a> = (&'a str, u64);

/// The privilege that a request requires in addition to key permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Any caller is allowed.
    Public,
    /// The caller must be authenticated.
    Authenticated,
    /// The caller must have the `root` role.
    Root,
    /// The caller must be a cluster member.
    Member,
}

/// One key access that a request needs permission for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// The caller learns the existence, metadata or values of these keys.
    Read(KeyRange),
    /// The request changes these keys.
    Write(KeyRange),
    /// All keys attached to the lease must be readable.
    ReadAttached(LeaseId),
    /// All keys attached to the lease must be writable, because the request affects their lifetime.
    WriteAttached(LeaseId),
}

/// Looks up the keys that are attached to a lease.
pub trait Attached {
    /// Returns whether any key in `range` is attached to the lease.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    fn any(&self, lease: LeaseId, range: &KeyRange) -> Result<bool, Fatal>;
}

/// The combined permissions of a user's roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Grants {
    read: KeySet,
    write: KeySet,
    /// Set if a permission has no start or no keys, which only old releases of etcd store. It grants nothing in etcd, but Cairn 0.2.0
    /// counts one without a start from the first key on, and all releases must apply an entry alike.
    for_entries: Option<Box<Self>>,
}

impl Grants {
    pub(super) fn allows(&self, need: &Need, attached: &dyn Attached) -> Result<bool, Fatal> {
        Access(Some(self)).allows(need, attached)
    }

    pub(super) fn of<'a>(permissions: impl Iterator<Item = &'a Permission> + Clone) -> Self {
        let is_regular = |permission: &Permission| !is_degenerate(&permission.range);
        let for_entries =
            (!permissions.clone().all(is_regular)).then(|| Box::new(Self::union(permissions.clone())));
        Self { for_entries, ..Self::union(permissions.filter(|permission| is_regular(permission))) }
    }

    fn union<'a>(permissions: impl Iterator<Item = &'a Permission> + Clone) -> Self {
        let reads = permissions.clone().filter(|permission| permission.kind.reads());
        let writes = permissions.filter(|permission| permission.kind.writes());
        Self {
            read: KeySet::union(reads.map(|permission| &permission.range)),
            write: KeySet::union(writes.map(|permission| &permission.range)),
            for_entries: None,
        }
    }
}

/// An authenticated caller's key permissions.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a>(Option<&'a Grants>);

impl Access<'_> {
    /// Returns whether the caller has full access, so that requests need no checking.
    pub fn is_full(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the access by which a committed command is applied, if it differs from this access.
    pub fn for_entries(self) -> Option<Self> {
        self.0?.for_entries.as_deref().map(|grants| Self(Some(grants)))
    }

    /// Returns whether the caller may read every key in the range.
    pub fn reads(&self, range: &KeyRange) -> bool {
        self.0.is_none_or(|grants| grants.read.covers(range))
    }

    /// Checks one need.
    ///
    /// # Errors
    /// The attached keys could not be read; the process must stop.
    pub fn allows(&self, need: &Need, attached: &dyn Attached) -> Result<bool, Fatal> {
        let Some(grants) = self.0 else { return Ok(true) };
        // A lease may have a million keys, so search the gaps between the permissions instead of checking
        // each key.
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

    /// Checks all needs of a request.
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
    /// Returns the caller's key permissions.
    ///
    /// # Errors
    /// The caller is anonymous, is not a user, or authenticated before the last password change.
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

    /// Checks that the caller has the `root` role, which cluster administration requires.
    ///
    /// # Errors
    /// The error for the client.
    pub fn check_root(&self, caller: Option<Identity<'_>>) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        let user = self.verified_user(caller)?.ok_or(Error::UserNotFound)?;
        if user.roles.contains(ROOT) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks that the caller is authenticated, which is enough to read the cluster's status. As in etcd, a
    /// valid client certificate suffices even if no user of that name exists.
    ///
    /// # Errors
    /// The error for the client.
    pub fn check_authenticated(&self, caller: Option<Identity<'_>>) -> Result<(), Error> {
        if self.enabled { self.verified_user(caller).map(drop) } else { Ok(()) }
    }

    /// Checks that the caller may view a user's roles. Users may view their own, and `root` may view all.
    ///
    /// # Errors
    /// The error for the client.
    pub fn check_may_view_user(&self, caller: Option<Identity<'_>>, name: &str) -> Result<(), Error> {
        let own =
            self.enabled && self.verified_user(caller)?.is_some() && self.require_identity(caller)?.0 == name;
        if own { Ok(()) } else { self.check_root(caller) }
    }

    /// Checks that the caller may view a role's permissions. Users may view their own roles, and `root` may
    /// view all.
    ///
    /// # Errors
    /// The error for the client.
    pub fn check_may_view_role(&self, caller: Option<Identity<'_>>, role: &str) -> Result<(), Error> {
        let own = self.enabled && self.verified_user(caller)?.is_some_and(|user| user.roles.contains(role));
        if own { Ok(()) } else { self.check_root(caller) }
    }

    fn require_identity<'a>(&self, caller: Option<Identity<'a>>) -> Result<Identity<'a>, Error> {
        caller.filter(|(name, _)| !name.is_empty()).ok_or(Error::UserEmpty)
    }

    /// Returns the caller's user, if it exists. Fails if the caller's credentials are outdated.
    fn verified_user(&self, caller: Option<Identity<'_>>) -> Result<Option<&User>, Error> {
        let (name, revision) = self.require_identity(caller)?;
        let user = self.users.get(name);
        let is_old = user.is_some_and(|user| revision < user.since);
        if is_old { Err(Error::AuthOldRevision) } else { Ok(user) }
    }
}

/// Adds the needs of a range request.
pub fn range_needs(range: &RangeRequest, needs: &mut Vec<Need>) {
    needs.push(Need::Read(range.range()));
}

/// Adds the needs of a put.
pub fn put_needs(put: &PutRequest, needs: &mut Vec<Need>) {
    let key = KeyRange::Single(put.key.clone());
    if put.prev_kv {
        needs.push(Need::Read(key.clone()));
    }
    needs.push(Need::Write(key));
    // Attaching a key requires the same permission as revoking the lease: write access to all its keys.
    if put.lease != 0 {
        needs.push(Need::WriteAttached(put.lease));
    }
}

/// Adds the needs of a deletion.
pub fn delete_needs(delete: &DeleteRangeRequest, needs: &mut Vec<Need>) {
    if delete.prev_kv {
        needs.push(Need::Read(delete.range()));
    }
    needs.push(Need::Write(delete.range()));
}

/// Adds the needs of a transaction, for both branches.
pub fn txn_needs(txn: &TxnRequest, needs: &mut Vec<Need>) {
    let compared =
        |compare: &Compare| Need::Read(KeyRange::new(compare.key.clone(), compare.range_end.clone()));
    needs.extend(txn.compare.iter().map(compared));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) => range_needs(range, needs),
            RequestOp::Put(put) => put_needs(put, needs),
            RequestOp::DeleteRange(delete) => delete_needs(delete, needs),
            RequestOp::Txn(txn) => txn_needs(txn, needs),
        }
    }
}
