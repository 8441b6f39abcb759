//! Users, roles and permissions as replicated state.
//!
//! [`Auth::apply`] applies a change deterministically and returns the rows to store. The server hashes a
//! password before it proposes a change, and verifies a password before it proposes a token, so nothing here
//! is slow and the only secrets are hashes. [`access`] checks a caller's key permissions, and [`keys`]
//! computes the keys that a set of permissions covers.
//!
//! Invariants:
//! - An authorization decision depends only on the state, the caller and the request. All members therefore
//!   agree on it, even after a restart (etcd PR14409) or a snapshot (etcd #14571).
//! - While authentication is enabled, the user `root` exists and has the role `root`.

pub mod access;
mod etcd;
pub mod keys;
mod rows;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::api::{AuthOp, Permission, Secret};
pub use crate::api::{Role, User};
use crate::error::Error;
use crate::types::KeyRange;
use access::Grants;
pub use rows::AuthRow;

/// The name of the administrator user and role.
pub const ROOT: &str = "root";

/// A cluster's users and roles, and whether authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    enabled: bool,
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    /// Each user's combined permissions; derived from the other fields.
    grants: BTreeMap<String, Grants>,
}

impl Default for Auth {
    fn default() -> Self {
        let (users, roles, grants) = Default::default();
        Self { enabled: false, revision: 1, users, roles, grants }
    }
}

impl Auth {
    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the auth revision, which starts at 1 and counts changes.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the user with this name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&String, &User)> {
        self.users.iter()
    }

    /// Returns all roles, sorted by name.
    pub fn roles(&self) -> impl Iterator<Item = (&String, &Role)> {
        self.roles.iter()
    }

    /// Returns the permissions granted to a role. The `root` role has full access regardless.
    ///
    /// # Errors
    /// The role does not exist.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        self.roles.get(role).map(|role| role.permissions.clone()).ok_or(Error::RoleNotFound)
    }

    /// Applies a committed change and returns the rows to store. A failed change has no effect, and fails in
    /// the same way on every member.
    ///
    /// # Errors
    /// The error for the client, in etcd's order of checks.
    pub fn apply(&mut self, op: &AuthOp) -> Result<Vec<AuthRow>, Error> {
        match op {
            AuthOp::Enable => self.enable(),
            AuthOp::Disable => Ok(self.disable()),
            AuthOp::UserAdd { name, password } => self.add_user(name, password.clone()),
            AuthOp::UserDelete { name } => self.delete_user(name),
            AuthOp::UserChangePassword { name, password } => self.change_password(name, password),
            AuthOp::UserGrantRole { user, role } => self.grant_role(user, role),
            AuthOp::UserRevokeRole { user, role } => self.revoke_role(user, role),
            AuthOp::RoleAdd { name } => self.add_role(name),
            AuthOp::RoleDelete { name } => self.delete_role(name, |_| true),
            AuthOp::RoleGrantPermission { role, permission } => self.grant_permission(role, permission),
            AuthOp::RoleRevokePermission { role, range } => self.revoke_permission(role, range),
            AuthOp::IssueToken { user, checked, .. } => self.check_password_current(user, *checked),
        }
    }

    /// Returns the users who may lose a permission if `op` is applied next, or `None` if any caller may.
    pub fn users_at_risk(&self, op: &AuthOp) -> Option<BTreeSet<String>> {
        match op {
            AuthOp::Enable => None,
            AuthOp::UserDelete { name: user } | AuthOp::UserRevokeRole { user, .. } => {
                Some(BTreeSet::from([user.clone()]))
            }
            // A grant replaces the kind of an existing permission, for example reading by writing.
            AuthOp::RoleDelete { name: role }
            | AuthOp::RoleGrantPermission { role, .. }
            | AuthOp::RoleRevokePermission { role, .. } => Some(self.holders(role).collect()),
            AuthOp::Disable
            | AuthOp::UserAdd { .. }
            | AuthOp::UserChangePassword { .. }
            | AuthOp::UserGrantRole { .. }
            | AuthOp::RoleAdd { .. }
            | AuthOp::IssueToken { .. } => Some(BTreeSet::new()),
        }
    }

    /// Invalidates all credentials verified so far, as every auth change does in etcd. Returns the rows to
    /// store.
    pub fn revoke_tokens(&mut self) -> Vec<AuthRow> {
        self.users.values_mut().for_each(|user| user.since = self.revision);
        self.users.keys().map(|name| self.user_row(name)).collect()
    }

    /// Checks that the password verified at revision `checked` is still the user's password.
    fn check_password_current(&self, user: &str, checked: u64) -> Result<Vec<AuthRow>, Error> {
        if !self.enabled {
            return Err(Error::AuthNotEnabled);
        }
        let user = self.users.get(user).filter(|user| user.password.is_some()).ok_or(Error::AuthFailed)?;
        if checked < user.since { Err(Error::AuthOldRevision) } else { Ok(Vec::new()) }
    }

    fn enable(&mut self) -> Result<Vec<AuthRow>, Error> {
        if self.enabled {
            return Ok(Vec::new());
        }
        let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
        if !root.roles.contains(ROOT) {
            return Err(Error::RootRoleNotExist);
        }
        self.enabled = true;
        Ok(vec![self.status_row()])
    }

    fn disable(&mut self) -> Vec<AuthRow> {
        if !self.enabled {
            return Vec::new();
        }
        self.enabled = false;
        self.revision += 1;
        vec![self.status_row()]
    }

    fn add_user(&mut self, name: &str, password: Option<Secret>) -> Result<Vec<AuthRow>, Error> {
        if name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(Error::UserExists);
        }
        let user = User { password, roles: BTreeSet::new(), since: self.revision + 1 };
        self.users.insert(name.to_owned(), user);
        Ok(self.changed([name]))
    }

    fn delete_user(&mut self, name: &str) -> Result<Vec<AuthRow>, Error> {
        if self.enabled && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        self.users.remove(name).ok_or(Error::UserNotFound)?;
        Ok(self.changed([name]))
    }

    fn change_password(&mut self, name: &str, password: &Secret) -> Result<Vec<AuthRow>, Error> {
        let user = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
        // As in etcd, a user without a password does not gain one.
        if let Some(current) = &mut user.password {
            // etcd has logged a hash that it cannot decode.
            if password.0 == crate::bolt::text::IMPOSSIBLE {
                return Err(Error::AuthFailed);
            }
            current.clone_from(password);
        }
        user.since = self.revision + 1;
        Ok(self.changed([name]))
    }

    fn grant_role(&mut self, name: &str, role: &str) -> Result<Vec<AuthRow>, Error> {
        let user = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
        // The role `root` may be granted before it exists.
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(Error::RoleNotFound);
        }
        let added = user.roles.insert(role.to_owned());
        Ok(if added { self.changed([name]) } else { Vec::new() })
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<Vec<AuthRow>, Error> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        let user = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
        if !user.roles.remove(role) {
            return Err(Error::RoleNotGranted);
        }
        Ok(self.changed([name]))
    }

    fn add_role(&mut self, name: &str) -> Result<Vec<AuthRow>, Error> {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(Error::RoleExists);
        }
        self.roles.insert(name.to_owned(), Role::default());
        Ok(self.changed_role(name))
    }

    fn delete_role(&mut self, name: &str, affects: impl Fn(&str) -> bool) -> Result<Vec<AuthRow>, Error> {
        if self.enabled && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        self.roles.remove(name).ok_or(Error::RoleNotFound)?;
        let had = |(user, state): (&String, &mut User)| state.roles.remove(name).then(|| user.clone());
        let users: Vec<String> =
            self.users.iter_mut().filter(|(user, _)| affects(user)).filter_map(had).collect();
        let mut rows = self.changed(users.iter().map(String::as_str));
        rows.push(self.role_row(name));
        Ok(rows)
    }

    fn grant_permission(&mut self, role: &str, permission: &Permission) -> Result<Vec<AuthRow>, Error> {
        let range = &permission.range;
        if keys::is_degenerate(range) {
            return Err(Error::InvalidAuthManagement);
        }
        let permissions = &mut self.roles.get_mut(role).ok_or(Error::RoleNotFound)?.permissions;
        match permissions.iter_mut().find(|found| found.range == *range) {
            Some(found) => found.kind = permission.kind,
            None => {
                let position = permissions.partition_point(|found| found.range.start() <= range.start());
                permissions.insert(position, permission.clone());
            }
        }
        Ok(self.changed_role(role))
    }

    fn revoke_permission(&mut self, role: &str, range: &KeyRange) -> Result<Vec<AuthRow>, Error> {
        let permissions = &mut self.roles.get_mut(role).ok_or(Error::RoleNotFound)?.permissions;
        let before = permissions.len();
        permissions.retain(|permission| permission.range != *range);
        if permissions.len() == before {
            return Err(Error::PermissionNotGranted);
        }
        Ok(self.changed_role(role))
    }

    /// Advances the revision after these users changed, and returns the rows to store.
    fn changed<'a>(&mut self, users: impl IntoIterator<Item = &'a str>) -> Vec<AuthRow> {
        self.revision += 1;
        let mut rows = vec![self.status_row()];
        for name in users {
            self.derive_grants(name);
            rows.push(self.user_row(name));
        }
        rows
    }

    /// Advances the revision after a role changed, and returns the rows to store.
    fn changed_role(&mut self, role: &str) -> Vec<AuthRow> {
        self.revision += 1;
        let users: Vec<String> = self.holders(role).collect();
        users.iter().for_each(|name| self.derive_grants(name));
        vec![self.status_row(), self.role_row(role)]
    }

    /// Returns the names of the users who have a role.
    fn holders(&self, role: &str) -> impl Iterator<Item = String> {
        self.users.iter().filter(move |(_, user)| user.roles.contains(role)).map(|(name, _)| name.clone())
    }

    fn derive_grants(&mut self, name: &str) {
        match self.users.get(name) {
            Some(user) => {
                let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
                let grants = Grants::of(roles.flat_map(|role| &role.permissions));
                self.grants.insert(name.to_owned(), grants);
            }
            None => drop(self.grants.remove(name)),
        }
    }
}
