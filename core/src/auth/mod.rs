//! Users, roles and permissions as replicated state.
//!
//! [`Auth::apply`] makes a change, on every member alike, and returns the rows to store. Passwords are
//! hashed before a change is proposed and compared before a token is, so nothing here is slow or secret
//! but the hashes. [`access`] judges what a caller may do with keys; [`keys`] knows which keys a set of
//! permissions covers.
//!
//! Invariants: a verdict depends on the state, the caller and the request alone, so members agree on it,
//! also after a restart (etcd PR14409) or a snapshot (etcd #14571); the user `root` with the role `root`
//! exists while authentication is on.

pub mod access;
pub mod command;
pub mod keys;
mod rows;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::planted::{self, Bug};
use crate::types::KeyRange;
use access::Grants;
use command::{AuthOp, Permission, Secret};
pub use rows::AuthRow;

/// The name of the user and of the role that may do everything.
pub const ROOT: &str = "root";

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// `None`: only a certificate proves who this is.
    pub password: Option<Secret>,
    /// The names of the roles.
    pub roles: BTreeSet<String>,
    /// The auth revision at which the user or the password was made. Who proved to be the user at an
    /// earlier revision did so with something that is no longer valid.
    pub since: u64,
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// By key; no range twice.
    pub permissions: Vec<Permission>,
}

/// The users and roles of a cluster, and whether they matter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    enabled: bool,
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    /// What each user's roles allow together; derived from the other fields.
    grants: BTreeMap<String, Grants>,
}

impl Default for Auth {
    fn default() -> Self {
        let (users, roles, grants) = Default::default();
        Self { enabled: false, revision: 1, users, roles, grants }
    }
}

impl Auth {
    /// Whether requests need permissions.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Counts the changes, from 1.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// A user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// All users, in order of name.
    pub fn users(&self) -> impl Iterator<Item = (&String, &User)> {
        self.users.iter()
    }

    /// All roles, in order of name.
    pub fn roles(&self) -> impl Iterator<Item = (&String, &Role)> {
        self.roles.iter()
    }

    /// What was granted to a role. The role `root` allows everything without it.
    ///
    /// # Errors
    /// There is no such role.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        self.roles.get(role).map(|role| role.permissions.clone()).ok_or(Error::RoleNotFound)
    }

    /// Makes a committed change; returns the rows to store. An error changes nothing, and every member
    /// comes to the same one.
    ///
    /// # Errors
    /// The error for the client that asked, in etcd's order of checks.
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
            AuthOp::RoleDelete { name } => self.delete_role(name),
            AuthOp::RoleGrantPermission { role, permission } => self.grant_permission(role, permission),
            AuthOp::RoleRevokePermission { role, range } => self.revoke_permission(role, range),
            AuthOp::IssueToken { user, checked, .. } => self.check_password_current(user, *checked),
        }
    }

    /// Ends what every user has proved so far, as each change does in etcd; returns the rows to store.
    pub fn revoke_tokens(&mut self) -> Vec<AuthRow> {
        self.users.values_mut().for_each(|user| user.since = self.revision);
        self.users.keys().map(|name| self.user_row(name)).collect()
    }

    /// Whether the password that was compared at the revision `checked` is still the user's.
    fn check_password_current(&self, user: &str, checked: u64) -> Result<Vec<AuthRow>, Error> {
        if !self.enabled {
            return Err(Error::AuthNotEnabled);
        }
        let user = self.users.get(user).filter(|user| user.password.is_some()).ok_or(Error::AuthFailed)?;
        let is_old = checked < user.since && !planted::on(Bug::AuthTokenUnchecked);
        if is_old { Err(Error::AuthOldRevision) } else { Ok(Vec::new()) }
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
        // A user without a password stays one, as in etcd.
        if let Some(current) = &mut user.password {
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

    fn delete_role(&mut self, name: &str) -> Result<Vec<AuthRow>, Error> {
        if self.enabled && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        self.roles.remove(name).ok_or(Error::RoleNotFound)?;
        let had = |(user, state): (&String, &mut User)| state.roles.remove(name).then(|| user.clone());
        let users: Vec<String> = self.users.iter_mut().filter_map(had).collect();
        let mut rows = self.changed(users.iter().map(String::as_str));
        rows.push(self.role_row(name));
        Ok(rows)
    }

    fn grant_permission(&mut self, role: &str, permission: &Permission) -> Result<Vec<AuthRow>, Error> {
        let range = &permission.range;
        if range.start().is_empty() || range.is_empty() {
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

    /// Counts a change of these users and returns their rows.
    fn changed<'a>(&mut self, users: impl IntoIterator<Item = &'a str>) -> Vec<AuthRow> {
        self.revision += 1;
        let mut rows = vec![self.status_row()];
        for name in users {
            self.derive_grants(name);
            rows.push(self.user_row(name));
        }
        rows
    }

    /// Counts a change of a role and returns its row.
    fn changed_role(&mut self, role: &str) -> Vec<AuthRow> {
        self.revision += 1;
        let holders = self.users.iter().filter(|(_, user)| user.roles.contains(role));
        let users: Vec<String> = holders.map(|(name, _)| name.clone()).collect();
        if !planted::on(Bug::AuthRolesCached) {
            users.iter().for_each(|name| self.derive_grants(name));
        }
        vec![self.status_row(), self.role_row(role)]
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
