//! The cases in which etcd changes or checks permissions differently from Cairn, for the entries of a transition.
//!
//! The results depend on details of etcd's data structures. Any user can reach these cases, so Cairn must reproduce them,
//! or that user could make it differ from etcd.

mod index;
mod sort;

use super::access::{Attached, Need};
use super::keys::is_degenerate;
use super::{Auth, AuthRow};
use crate::api::{AuthOp, Permission};
use crate::bolt::text;
use crate::error::{Error, Fatal};
use crate::etcd_release::EtcdRelease;
use index::Index;

impl Auth {
    /// Like [`Auth::apply`], by the rules of a release of etcd.
    ///
    /// # Errors
    /// That release refuses the change.
    pub fn apply_as_etcd(&mut self, op: &AuthOp, release: EtcdRelease) -> Result<Vec<AuthRow>, Error> {
        let (role, permission) = match op {
            AuthOp::RoleGrantPermission { role, permission } => (role, permission),
            AuthOp::RoleDelete { name } if !release.visits_all_users() => {
                return self.delete_role(name, |user| !text::bytes(user).starts_with(&[0xff]));
            }
            _ => return self.apply(op),
        };
        if release.checks_permission_ranges() && is_degenerate(&permission.range) {
            return Err(Error::InvalidAuthManagement);
        }
        let permissions = &mut self.roles.get_mut(role).ok_or(Error::RoleNotFound)?.permissions;
        // etcd looks only at the first permission with the same start, and may therefore add a range twice.
        let first = permissions.iter_mut().find(|found| found.range.start() == permission.range.start());
        match first.filter(|first| first.range == permission.range) {
            Some(first) => first.kind = permission.kind,
            None => sort::insert(permissions, permission.clone(), |it: &Permission| it.range.start()),
        }
        Ok(self.changed_role(role))
    }

    /// Returns whether a release of etcd lets a user without the role `root` have what a request needs.
    ///
    /// # Errors
    /// The keys of a lease cannot be read.
    pub fn allows_as_etcd(
        &self,
        name: &str,
        needs: &[Need],
        release: EtcdRelease,
        attached: &dyn Attached,
    ) -> Result<bool, Fatal> {
        let (Some(user), Some(grants)) = (self.users.get(name), self.grants.get(name)) else {
            return Ok(false);
        };
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        let permissions = roles.flat_map(|role| &role.permissions);
        let is_irregular = permissions.clone().any(|permission| is_degenerate(&permission.range));
        let index = |writes: bool| {
            let applies = |it: &&Permission| if writes { it.kind.writes() } else { it.kind.reads() };
            Index::of(
                permissions.clone().filter(applies).map(|it| &it.range),
                release.orders_permissions_by_end(),
            )
        };
        let (mut reads, mut writes) = (None, None);
        for need in needs {
            let is_allowed = match need {
                Need::Read(range) if is_irregular || range.is_empty() => {
                    reads.get_or_insert_with(|| index(false)).covers(range)
                }
                Need::Write(range) if is_irregular || range.is_empty() => {
                    writes.get_or_insert_with(|| index(true)).covers(range)
                }
                _ => grants.allows(need, attached)?,
            };
            if !is_allowed {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
