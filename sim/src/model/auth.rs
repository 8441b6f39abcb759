//! A reference implementation of authorization. It stores plain lists of users, roles and permissions, and
//! shares no code with `core/src/auth`.
//!
//! A request, including its nested transactions, is translated to a list of [`Requirement`]s, and each is
//! checked on its own. A range is allowed if its first key is allowed, and so is each key in it at which a
//! permission ends. All past states are kept with their log index, because a reply is checked against the
//! state that its member had.
//!
//! **Invariant:** a decision depends only on the state, the caller and the request.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::api::{
    AuthOp, AuthRequest, AuthResponse, DeleteRangeRequest, Permission, PermissionKind, PutRequest, Request,
    RequestOp, Secret, TxnRequest,
};
use cairn_core::caller::{Caller, User};
use cairn_core::command::Op;
use cairn_core::error::Error;
use cairn_core::types::{Index, KeyRange};

const ROOT: &str = "root";

/// A condition that a caller must meet for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Requirement {
    /// Any authenticated user qualifies.
    Authenticated,
    Root,
    /// Only a member itself qualifies.
    Member,
    /// Reads a user's roles. The user itself and `root` qualify, and likewise a role's holders for `Role`.
    User(String),
    Role(String),
    Read(KeyRange),
    Write(KeyRange),
    /// Accesses the keys that are attached to a lease.
    ReadLease(i64),
    WriteLease(i64),
}

/// A user's password, if any, and the auth revision at which it was set.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Account {
    password: Option<Secret>,
    since: u64,
    /// The oldest auth revision that a log entry may carry. By etcd's rules, every change advances it.
    entry_revision_min: u64,
}

/// The users, roles and permissions at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision, which counts changes.
    pub revision: u64,
    /// Whether members of etcd may belong to the cluster.
    pub is_in_transition: bool,
    accounts: BTreeMap<String, Account>,
    roles: BTreeSet<String>,
    /// Pairs of a user and one of its roles.
    members: BTreeSet<(String, String)>,
    /// The permission of each role on each range.
    permissions: BTreeMap<(String, KeyRange), PermissionKind>,
}

/// All states, each with the index of the entry that created it.
#[derive(Debug)]
pub struct Auth {
    states: Vec<(Index, State)>,
}

impl Default for Auth {
    fn default() -> Self {
        let (accounts, roles, members, permissions) = Default::default();
        let first = State {
            enabled: false,
            revision: 1,
            is_in_transition: false,
            accounts,
            roles,
            members,
            permissions,
        };
        Self { states: vec![(Index::ZERO, first)] }
    }
}

impl Auth {
    /// Returns the newest state.
    pub fn latest(&self) -> &State {
        &self.states[self.states.len() - 1].1
    }

    /// Returns the state after the entry at `index`.
    pub fn at(&self, index: Index) -> &State {
        let count = self.states.partition_point(|(from, _)| *from <= index);
        &self.states[count.max(1) - 1].1
    }

    /// Returns the states that the entries from `after + 1` to `to` created.
    pub fn between(&self, after: Index, to: Index) -> impl Iterator<Item = &State> {
        let first = self.states.partition_point(|(from, _)| *from <= after);
        let end = self.states.partition_point(|(from, _)| *from <= to);
        self.states[first.min(end)..end].iter().map(|(_, state)| state)
    }

    /// Applies the change in the entry at `index`.
    ///
    /// # Errors
    /// Returns the error that the client must receive.
    pub fn apply(&mut self, index: Index, op: &AuthOp) -> Result<AuthResponse, Error> {
        let mut next = self.latest().clone();
        let response = next.change(index, op)?;
        if next != *self.latest() {
            self.states.push((index, next));
        }
        Ok(response)
    }

    /// Outdates the auth revisions of all users, as etcd does in the change at `index`.
    pub fn outdate(&mut self, index: Index) {
        let mut next = self.latest().clone();
        next.accounts.values_mut().for_each(|account| account.entry_revision_min = next.revision);
        self.states.pop_if(|(from, _)| *from == index);
        self.states.push((index, next));
    }

    /// Begins or ends the transition at `index`.
    pub fn set_transition(&mut self, index: Index, is_in_transition: bool) {
        if self.latest().is_in_transition != is_in_transition {
            self.states.push((index, State { is_in_transition, ..self.latest().clone() }));
        }
    }
}

impl State {
    fn change(&mut self, index: Index, op: &AuthOp) -> Result<AuthResponse, Error> {
        let before = self.revision;
        self.revision += 1;
        let since = self.revision;
        match op {
            AuthOp::Enable => {
                self.revision = before;
                if !self.enabled && !self.accounts.contains_key(ROOT) {
                    return Err(Error::RootUserNotExist);
                }
                if !self.enabled && !self.is_root(ROOT) {
                    return Err(Error::RootRoleNotExist);
                }
                self.enabled = true;
            }
            AuthOp::Disable if !self.enabled => self.revision = before,
            AuthOp::Disable => self.enabled = false,
            AuthOp::UserAdd { name, .. } if name.is_empty() => return Err(Error::UserEmpty),
            AuthOp::UserAdd { name, .. } if self.accounts.contains_key(name) => {
                return Err(Error::UserExists);
            }
            AuthOp::UserAdd { name, password } => {
                self.accounts.insert(
                    name.clone(),
                    Account { password: password.clone(), since, entry_revision_min: since },
                );
            }
            AuthOp::UserDelete { name } if self.enabled && name == ROOT => {
                return Err(Error::InvalidAuthManagement);
            }
            AuthOp::UserDelete { name } => {
                self.accounts.remove(name).ok_or(Error::UserNotFound)?;
                self.members.retain(|(user, _)| user != name);
            }
            AuthOp::UserChangePassword { name, password } => {
                let account = self.accounts.get_mut(name).ok_or(Error::UserNotFound)?;
                let password = account.password.is_some().then(|| password.clone());
                *account = Account { password, since, entry_revision_min: since };
            }
            AuthOp::UserGrantRole { user, role } => {
                self.user(user)?;
                if role != ROOT {
                    self.role(role)?;
                }
                if !self.members.insert((user.clone(), role.clone())) {
                    self.revision = before;
                }
            }
            AuthOp::UserRevokeRole { user, role } => {
                if self.enabled && user == ROOT && role == ROOT {
                    return Err(Error::InvalidAuthManagement);
                }
                self.user(user)?;
                if !self.members.remove(&(user.clone(), role.clone())) {
                    return Err(Error::RoleNotGranted);
                }
            }
            AuthOp::RoleAdd { name } if name.is_empty() => return Err(Error::RoleEmpty),
            AuthOp::RoleAdd { name } => {
                if !self.roles.insert(name.clone()) {
                    return Err(Error::RoleExists);
                }
            }
            AuthOp::RoleDelete { name } if self.enabled && name == ROOT => {
                return Err(Error::InvalidAuthManagement);
            }
            AuthOp::RoleDelete { name } => {
                self.role(name)?;
                self.roles.remove(name);
                self.members.retain(|(_, role)| role != name);
                self.permissions.retain(|(role, _), _| role != name);
            }
            AuthOp::RoleGrantPermission { role, permission } => {
                if permission.range.is_empty() || permission.range.start().is_empty() {
                    return Err(Error::InvalidAuthManagement);
                }
                self.role(role)?;
                self.permissions.insert((role.clone(), permission.range.clone()), permission.kind);
            }
            AuthOp::RoleRevokePermission { role, range } => {
                self.role(role)?;
                let granted = self.permissions.remove(&(role.clone(), range.clone()));
                granted.ok_or(Error::PermissionNotGranted)?;
            }
            AuthOp::IssueToken { user, prefix, checked } => {
                self.revision = before;
                return self.issue(index, user, prefix, *checked);
            }
        }
        Ok(AuthResponse::Changed)
    }

    /// Issues a token if the password that was verified at revision `checked` is still current.
    fn issue(
        &self,
        index: Index,
        user: &str,
        password: &Secret,
        checked: u64,
    ) -> Result<AuthResponse, Error> {
        if !self.enabled {
            return Err(Error::AuthNotEnabled);
        }
        let account = self.user(user).map_err(|_| Error::AuthFailed)?;
        let current = account.password.as_ref().ok_or(Error::AuthFailed)?;
        if checked < account.entry_revision_min {
            return Err(Error::AuthOldRevision);
        }
        // The workload passes the verified password as the token's prefix.
        assert_eq!(current, password, "the password of {user} changed without a new revision");
        Ok(AuthResponse::Token(Secret(format!("{}.{index}", password.0))))
    }

    fn user(&self, name: &str) -> Result<&Account, Error> {
        self.accounts.get(name).ok_or(Error::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<(), Error> {
        if self.roles.contains(name) { Ok(()) } else { Err(Error::RoleNotFound) }
    }

    fn has(&self, user: &str, role: &str) -> bool {
        self.accounts.contains_key(user) && self.members.contains(&(user.to_owned(), role.to_owned()))
    }

    /// Returns whether a user has the role `root`.
    pub fn is_root(&self, user: &str) -> bool {
        self.has(user, ROOT)
    }

    /// Returns whether a user's password was set, or the user was created, after its credentials were verified.
    pub fn has_revoked(&self, user: &User) -> bool {
        self.user(&user.name).is_ok_and(|account| user.auth_revision < account.since)
    }

    /// Returns whether a transition is in progress, and etcd would serve a request whatever the age of its JWT.
    pub fn ignores_age(&self, user: &User, request: &Request) -> bool {
        let requirements = match request {
            Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => return false,
            Request::LeaseRevoke { id } => vec![Requirement::WriteLease(*id)],
            request => read_requirements(request).unwrap_or_default(),
        };
        let has_keys =
            |it: &Requirement| matches!(it, Requirement::ReadLease(_) | Requirement::WriteLease(_));
        self.is_in_transition && (self.is_root(&user.name) || !requirements.iter().any(has_keys))
    }

    /// Returns the caller at this state's revision, if its credentials suffice for a request.
    pub fn renew(&self, caller: &Caller, request: &Request) -> Caller {
        match caller {
            Caller::User(user) if !self.has_revoked(user) || self.ignores_age(user, request) => {
                Caller::user(&user.name, user.auth_revision.max(self.revision))
            }
            _ => caller.clone(),
        }
    }

    /// Checks that the caller meets all requirements. `attached` returns the keys of a lease.
    ///
    /// # Errors
    /// Returns the error that the client must receive.
    pub fn authorize(
        &self,
        caller: &Caller,
        requirements: &[Requirement],
        attached: &dyn Fn(i64) -> Vec<Bytes>,
    ) -> Result<(), Error> {
        if !self.enabled || *caller == Caller::Internal || requirements.is_empty() {
            return Ok(());
        }
        if requirements.contains(&Requirement::Member) {
            return Err(Error::PermissionDenied);
        }
        let Caller::User(user) = caller else { return Err(Error::UserEmpty) };
        let (name, account) = (user.name.as_str(), self.user(&user.name));
        if account.as_ref().is_ok_and(|account| user.auth_revision < account.entry_revision_min) {
            return Err(Error::AuthOldRevision);
        }
        let all = |lease: i64, writes| {
            attached(lease).into_iter().all(|key| self.covers(name, &KeyRange::Single(key), writes))
        };
        for requirement in requirements {
            let granted = self.is_root(name)
                || match requirement {
                    Requirement::Authenticated => true,
                    Requirement::Root | Requirement::Member => false,
                    Requirement::User(other) => account.is_ok() && name == other,
                    Requirement::Role(role) => self.has(name, role),
                    Requirement::Read(range) => account.is_ok() && self.covers(name, range, false),
                    Requirement::Write(range) => account.is_ok() && self.covers(name, range, true),
                    Requirement::ReadLease(lease) => account.is_ok() && all(*lease, false),
                    Requirement::WriteLease(lease) => account.is_ok() && all(*lease, true),
                };
            if !granted {
                let manages =
                    matches!(requirement, Requirement::Root | Requirement::User(_) | Requirement::Role(_));
                return Err(if manages && account.is_err() {
                    Error::UserNotFound
                } else {
                    Error::PermissionDenied
                });
            }
        }
        Ok(())
    }

    fn covers(&self, user: &str, range: &KeyRange, writes: bool) -> bool {
        let allows = |kind: PermissionKind| {
            kind == PermissionKind::ReadWrite || (kind == PermissionKind::Write) == writes
        };
        let granted =
            self.permissions.iter().filter(|((role, _), kind)| allows(**kind) && self.has(user, role));
        let granted: Vec<&KeyRange> = granted.map(|((_, range), _)| range).collect();
        let ends = granted.iter().filter_map(|range| match range {
            KeyRange::Single(key) => Some([key.as_ref(), b"\0"].concat()),
            KeyRange::HalfOpen(_, end) => Some(end.to_vec()),
            KeyRange::From(_) => None,
        });
        let mut keys = ends.filter(|end| range.contains(end)).chain([range.start().to_vec()]);
        keys.all(|key| granted.iter().any(|range| range.contains(&key)))
    }

    /// Returns the response to a read of users and roles.
    ///
    /// # Errors
    /// The user or role does not exist.
    pub fn respond(&self, request: &AuthRequest) -> Result<AuthResponse, Error> {
        Ok(match request {
            AuthRequest::Status => AuthResponse::Status { enabled: self.enabled, revision: self.revision },
            AuthRequest::UserGet { name } => {
                self.user(name)?;
                let roles = self.members.iter().filter(|(user, _)| user == name);
                AuthResponse::User { roles: roles.map(|(_, role)| role.clone()).collect() }
            }
            AuthRequest::UserList => AuthResponse::Users(self.accounts.keys().cloned().collect()),
            AuthRequest::RoleGet { role } => {
                self.role(role)?;
                let granted = self.permissions.iter().filter(|((of, _), _)| of == role);
                let permission = |((_, range), kind): (&(String, KeyRange), &PermissionKind)| Permission {
                    kind: *kind,
                    range: range.clone(),
                };
                AuthResponse::Role { permissions: granted.map(permission).collect() }
            }
            AuthRequest::RoleList => AuthResponse::Roles(self.roles.iter().cloned().collect()),
            AuthRequest::Credentials { .. } if !self.enabled => return Err(Error::AuthNotEnabled),
            AuthRequest::Credentials { user } => {
                let account = self.user(user).map_err(|_| Error::AuthFailed)?;
                AuthResponse::Credentials { hash: account.password.clone(), revision: self.revision }
            }
            AuthRequest::Change(_) => AuthResponse::Changed,
        })
    }
}

/// Returns the requirements of a command.
pub fn requirements_of(op: &Op) -> Vec<Requirement> {
    match op {
        Op::Put(request) => put(request),
        Op::DeleteRange(request) => delete(request),
        Op::Txn(request) => txn(request),
        Op::LeaseGrant { .. } => vec![Requirement::Authenticated],
        Op::LeaseRevoke { id } => vec![Requirement::Authenticated, Requirement::WriteLease(*id)],
        Op::Auth(AuthOp::IssueToken { .. }) => vec![Requirement::Member],
        Op::LeaseCheckpoint(_) | Op::Publish { .. } | Op::V2(_) => Vec::new(),
        Op::Compact { .. }
        | Op::Alarm { .. }
        | Op::Member(_)
        | Op::Cluster(_)
        | Op::EnableFeature(_)
        | Op::Migrate(_)
        | Op::Prefix(_)
        | Op::Auth(_) => vec![Requirement::Root],
    }
}

/// Returns the requirements of a request that has no log entry, or `None` if the model does not check the
/// request.
pub fn read_requirements(request: &Request) -> Option<Vec<Requirement>> {
    Some(match request {
        Request::Range(range) => vec![Requirement::Read(range.range())],
        Request::Txn(request) => txn(request),
        Request::LeaseKeepAlive { id } => vec![Requirement::Authenticated, Requirement::WriteLease(*id)],
        Request::LeaseTimeToLive { id, keys: true } => {
            vec![Requirement::Authenticated, Requirement::ReadLease(*id)]
        }
        Request::LeaseTimeToLive { .. } | Request::MemberList { .. } | Request::Status => {
            vec![Requirement::Authenticated]
        }
        Request::HashKv { .. } | Request::Hash => vec![Requirement::Root],
        Request::Auth(request) => match request {
            AuthRequest::Status => Vec::new(),
            AuthRequest::UserGet { name } => vec![Requirement::User(name.clone())],
            AuthRequest::RoleGet { role } => vec![Requirement::Role(role.clone())],
            AuthRequest::UserList | AuthRequest::RoleList => vec![Requirement::Root],
            AuthRequest::Credentials { .. } => vec![Requirement::Member],
            AuthRequest::Change(_) => return None,
        },
        _ => return None,
    })
}

fn put(request: &PutRequest) -> Vec<Requirement> {
    let key = || KeyRange::Single(request.key.clone());
    let mut requirements = vec![Requirement::Write(key())];
    requirements.extend(request.prev_kv.then(|| Requirement::Read(key())));
    requirements.extend((request.lease != 0).then_some(Requirement::WriteLease(request.lease)));
    requirements
}

fn delete(request: &DeleteRangeRequest) -> Vec<Requirement> {
    let mut requirements = vec![Requirement::Write(request.range())];
    requirements.extend(request.prev_kv.then(|| Requirement::Read(request.range())));
    requirements
}

/// Both branches need permission, whichever of them runs.
fn txn(request: &TxnRequest) -> Vec<Requirement> {
    let compared = request.compare.iter();
    let compared =
        compared.map(|one| Requirement::Read(KeyRange::new(one.key.clone(), one.range_end.clone())));
    let ops = request.success.iter().chain(&request.failure).flat_map(|op| match op {
        RequestOp::Range(range) => vec![Requirement::Read(range.range())],
        RequestOp::Put(request) => put(request),
        RequestOp::DeleteRange(request) => delete(request),
        RequestOp::Txn(request) => txn(request),
    });
    [Requirement::Authenticated].into_iter().chain(compared).chain(ops).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(key.into(), end.into())
    }

    fn applied(ops: Vec<AuthOp>) -> Auth {
        let mut auth = Auth::default();
        for (index, op) in ops.into_iter().enumerate() {
            auth.apply(Index(index as u64 + 1), &op).unwrap();
        }
        auth
    }

    fn grant(kind: PermissionKind, range: KeyRange) -> AuthOp {
        AuthOp::RoleGrantPermission { role: "r".into(), permission: Permission { kind, range } }
    }

    fn with_ann(grants: Vec<AuthOp>) -> Auth {
        let add = |name: &str| AuthOp::UserAdd { name: name.into(), password: Some(Secret("p".into())) };
        let give = |user: &str, role: &str| AuthOp::UserGrantRole { user: user.into(), role: role.into() };
        let role = AuthOp::RoleAdd { name: "r".into() };
        let first = vec![add(ROOT), give(ROOT, ROOT), add("ann"), role, give("ann", "r"), AuthOp::Enable];
        applied(first.into_iter().chain(grants).collect())
    }

    #[test]
    fn adjacent_permissions_cover_a_range_unless_there_is_a_gap() {
        let read = |range| grant(PermissionKind::Read, range);
        let auth = with_ann(vec![read(range("a", "b")), read(range("b", "")), read(range("b\0", "c"))]);
        let requirement = |range| [Requirement::Read(range)];
        let authorize = |requirements: &[Requirement]| {
            auth.latest().authorize(&Caller::user("ann", 99), requirements, &|_| Vec::new())
        };
        assert_eq!(authorize(&requirement(range("a", "c"))), Ok(()));
        assert_eq!(authorize(&requirement(range("b", "b\0"))), Ok(()));
        for denied in [range("a", "c\0"), range("a", "\0"), range("A", "b"), range("c", "")] {
            assert_eq!(authorize(&requirement(denied)), Err(Error::PermissionDenied));
        }
        assert_eq!(authorize(&[Requirement::Write(range("a", ""))]), Err(Error::PermissionDenied));
    }

    #[test]
    fn a_password_change_invalidates_older_tokens() {
        let mut auth = with_ann(vec![grant(PermissionKind::Write, range("a", "\0"))]);
        let old = auth.latest().revision;
        let authorize = |auth: &Auth, revision| {
            auth.latest().authorize(
                &Caller::user("ann", revision),
                &[Requirement::Write(range("a", ""))],
                &|_| Vec::new(),
            )
        };
        assert_eq!(authorize(&auth, old), Ok(()));
        let change = AuthOp::UserChangePassword { name: "ann".into(), password: Secret("q".into()) };
        auth.apply(Index(50), &change).unwrap();
        assert_eq!(authorize(&auth, old), Err(Error::AuthOldRevision));
        assert_eq!(authorize(&auth, auth.latest().revision), Ok(()));
        assert_eq!((auth.at(Index(49)).revision, auth.at(Index(50)).revision), (old, old + 1));
        assert_eq!(auth.between(Index(49), Index(50)).count(), 1);
        assert_eq!(auth.between(Index(50), Index(90)).count(), 0);
    }
}
