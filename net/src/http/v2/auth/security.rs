//! The rules for the v2 API's users, roles and permissions. `store` persists the records, and the parent
//! module handles HTTP.
//!
//! As in etcd, a list is `null` in responses until its record has been changed once, so lists are optional
//! here.

use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use serde::{Deserialize, Serialize};

/// The name of the user and of the role that have all permissions.
pub(super) const ROOT: &str = "root";
/// The role of unauthenticated requests.
pub(super) const GUEST: &str = "guest";

/// The HTTP status and etcd's message for a rejected request.
pub(super) type Refusal = (StatusCode, String);

fn refuse<T>(status: StatusCode, text: String) -> Result<T, Refusal> {
    Err((status, format!("auth: {text}")))
}

/// A user, as stored and (without the password) as returned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct User {
    pub(super) user: String,
    /// The hash in a stored record, or the plain password in a request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) password: String,
    #[serde(default)]
    pub(super) roles: Option<Vec<String>>,
    #[serde(default, skip_serializing)]
    pub(super) grant: Option<Vec<String>>,
    #[serde(default, skip_serializing)]
    pub(super) revoke: Option<Vec<String>>,
}

/// A role with its permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Role {
    pub(super) role: String,
    #[serde(default)]
    pub(super) permissions: Permissions,
    #[serde(default, skip_serializing)]
    pub(super) grant: Option<Permissions>,
    #[serde(default, skip_serializing)]
    pub(super) revoke: Option<Permissions>,
}

/// A role's permissions, by API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Permissions {
    #[serde(default)]
    pub(super) kv: Patterns,
}

/// Key patterns for reading and writing. A trailing `*` matches any suffix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Patterns {
    #[serde(default)]
    read: Option<Vec<String>>,
    #[serde(default)]
    write: Option<Vec<String>>,
}

/// A requested access to a key.
#[derive(Clone, Copy, Debug)]
pub(in crate::http::v2) struct Access<'a> {
    pub(in crate::http::v2) key: &'a str,
    pub(in crate::http::v2) writes: bool,
    /// Whether the access includes everything below the key.
    pub(in crate::http::v2) recursive: bool,
}

/// The complete v2 auth state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Security {
    pub(super) enabled: bool,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Role>,
}

fn is_empty(list: &Option<Vec<String>>) -> bool {
    list.as_ref().is_none_or(Vec::is_empty)
}

impl Patterns {
    fn is_empty(&self) -> bool {
        is_empty(&self.read) && is_empty(&self.write)
    }

    fn everything() -> Self {
        let all = || Some(vec!["/*".to_owned()]);
        Self { read: all(), write: all() }
    }

    fn allows(&self, access: Access<'_>) -> bool {
        let patterns = if access.writes { &self.write } else { &self.read };
        patterns.iter().flatten().any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => access.key.starts_with(start),
            None => !access.recursive && pattern == access.key,
        })
    }
}

impl Role {
    fn is_change(&self) -> bool {
        let given = |permissions: &Option<Permissions>| {
            permissions.as_ref().is_some_and(|permissions| !permissions.kv.is_empty())
        };
        given(&self.grant) || given(&self.revoke)
    }

    fn root() -> Self {
        Self {
            role: ROOT.to_owned(),
            permissions: Permissions { kv: Patterns::everything() },
            ..Self::default()
        }
    }

    /// Returns the initial guest role, which allows everything.
    pub(super) fn guest() -> Self {
        Self { role: GUEST.to_owned(), ..Self::root() }
    }

    fn allows(&self, access: Access<'_>) -> bool {
        self.role == ROOT || self.permissions.kv.allows(access)
    }
}

/// Applies a grant and a revocation to a list of patterns. Revoking an absent pattern is not an error.
fn patterns(
    old: &Option<Vec<String>>,
    grant: Option<&Vec<String>>,
    revoke: Option<&Vec<String>>,
    kind: &str,
) -> Result<Option<Vec<String>>, Refusal> {
    let mut set: BTreeSet<String> = old.iter().flatten().cloned().collect();
    for pattern in grant.into_iter().flatten() {
        if !set.insert(pattern.clone()) {
            return refuse(StatusCode::CONFLICT, format!("Granting duplicate {kind} permission {pattern}"));
        }
    }
    set.retain(|pattern| !revoke.is_some_and(|revoke| revoke.contains(pattern)));
    Ok(Some(set.into_iter().collect()))
}

impl Security {
    /// Returns a user. The user `root` always has the role `root`.
    pub(super) fn user(&self, name: &str) -> Result<User, Refusal> {
        let Some(user) = self.users.get(name) else {
            return refuse(StatusCode::NOT_FOUND, format!("User {name} does not exist."));
        };
        let mut user = user.clone();
        add_root_role(&mut user);
        Ok(user)
    }

    /// Returns a role. The role `root` exists without a record.
    pub(super) fn role(&self, name: &str) -> Result<Role, Refusal> {
        match self.roles.get(name) {
            _ if name == ROOT => Ok(Role::root()),
            Some(role) => Ok(role.clone()),
            None => refuse(StatusCode::NOT_FOUND, format!("Role {name} does not exist.")),
        }
    }

    /// Returns all roles, sorted by name.
    pub(super) fn all_roles(&self) -> Vec<Role> {
        let mut roles = self.roles.clone();
        roles.insert(ROOT.to_owned(), Role::root());
        roles.into_values().collect()
    }

    /// Returns the record that results from a request for a user, and whether the user is new. The record's
    /// password is still the request's plain password, or the old hash.
    pub(super) fn changed_user(&self, request: &User) -> Result<(User, bool), Refusal> {
        let name = &request.user;
        let creates = is_empty(&request.grant)
            && is_empty(&request.revoke)
            && (!is_empty(&request.roles) || !self.users.contains_key(name));
        if !is_empty(&request.roles) && !creates {
            let text = "User JSON contains both roles and grant/revoke";
            return Err((StatusCode::BAD_REQUEST, text.to_owned()));
        }
        if creates {
            if request.password.is_empty() {
                let text = format!("Cannot create user {name} with an empty password");
                return refuse(StatusCode::BAD_REQUEST, text);
            }
            if self.users.contains_key(name) {
                return refuse(StatusCode::CONFLICT, format!("User {name} already exists."));
            }
            let mut user = User { grant: None, revoke: None, ..request.clone() };
            add_root_role(&mut user);
            return Ok((user, true));
        }
        let old = self.user(name)?;
        let mut roles: BTreeSet<String> = old.roles.iter().flatten().cloned().collect();
        for role in request.grant.iter().flatten() {
            if !roles.insert(role.clone()) {
                let text = format!("Granting duplicate role {role} for user {name}");
                return refuse(StatusCode::CONFLICT, text);
            }
        }
        for role in request.revoke.iter().flatten() {
            if !roles.remove(role) {
                let text = format!("Revoking ungranted role {role} for user {name}");
                return refuse(StatusCode::CONFLICT, text);
            }
        }
        let password = if request.password.is_empty() { &old.password } else { &request.password };
        let roles = Some(roles.into_iter().collect());
        let new = User { user: name.clone(), password: password.clone(), roles, ..User::default() };
        if new == old {
            let text = "User not updated. Use grant/revoke/password to update the user.";
            return refuse(StatusCode::BAD_REQUEST, text.to_owned());
        }
        Ok((new, false))
    }

    /// Returns the record that results from a request for a role, and whether the role is new.
    pub(super) fn changed_role(&self, request: &Role) -> Result<(Role, bool), Refusal> {
        let name = &request.role;
        if request.is_change() && !request.permissions.kv.is_empty() {
            let text = "Role JSON contains both permissions and grant/revoke";
            return Err((StatusCode::BAD_REQUEST, text.to_owned()));
        }
        self.check_is_not_root(name)?;
        if !request.is_change() {
            if self.roles.contains_key(name) {
                return refuse(StatusCode::CONFLICT, format!("Role {name} already exists."));
            }
            return Ok((Role { grant: None, revoke: None, ..request.clone() }, true));
        }
        let old = self.role(name)?;
        let (grant, revoke) = (request.grant.as_ref(), request.revoke.as_ref());
        let list = |of: fn(&Patterns) -> &Option<Vec<String>>, kind: &str| {
            let given = |change: Option<&Permissions>| change.and_then(|change| of(&change.kv).clone());
            patterns(of(&old.permissions.kv), given(grant).as_ref(), given(revoke).as_ref(), kind)
        };
        let kv = Patterns { read: list(|kv| &kv.read, "read")?, write: list(|kv| &kv.write, "write")? };
        let new = Role { role: name.clone(), permissions: Permissions { kv }, ..Role::default() };
        if new == old {
            let text = "Role not updated. Use grant/revoke to update the role.";
            return refuse(StatusCode::BAD_REQUEST, text.to_owned());
        }
        Ok((new, false))
    }

    /// Checks that a user may be deleted.
    pub(super) fn check_removes_user(&self, name: &str) -> Result<(), Refusal> {
        if self.enabled && name == ROOT {
            let text = "Cannot delete root user while auth is enabled.";
            return refuse(StatusCode::FORBIDDEN, text.to_owned());
        }
        if !self.users.contains_key(name) {
            return refuse(StatusCode::NOT_FOUND, format!("User {name} does not exist"));
        }
        Ok(())
    }

    /// Checks that a role may be deleted.
    pub(super) fn check_removes_role(&self, name: &str) -> Result<(), Refusal> {
        self.check_is_not_root(name)?;
        if !self.roles.contains_key(name) {
            return refuse(StatusCode::NOT_FOUND, format!("Role {name} doesn't exist."));
        }
        Ok(())
    }

    fn check_is_not_root(&self, name: &str) -> Result<(), Refusal> {
        if name == ROOT {
            let text = format!("Cannot modify role {name}: is root role.");
            return refuse(StatusCode::FORBIDDEN, text);
        }
        Ok(())
    }

    /// Checks that authentication may be enabled or disabled.
    pub(super) fn check_enable(&self, on: bool) -> Result<(), Refusal> {
        if on == self.enabled {
            let text = if on { "already enabled" } else { "already disabled" };
            return refuse(StatusCode::CONFLICT, text.to_owned());
        }
        if on && !self.users.contains_key(ROOT) {
            return refuse(StatusCode::CONFLICT, "No root user available, please create one".to_owned());
        }
        Ok(())
    }

    /// Returns whether an authenticated user, or a guest, may access a key in this way.
    pub(super) fn allows(&self, user: Option<&str>, access: Access<'_>) -> bool {
        let Some(user) = user else {
            let guest = self.roles.get(GUEST);
            return guest.is_some_and(|role| role.allows(Access { recursive: false, ..access }));
        };
        let roles = self.user(user).ok().and_then(|user| user.roles).unwrap_or_default();
        roles.iter().filter_map(|role| self.role(role).ok()).any(|role| role.allows(access))
    }

    /// Returns whether an authenticated user has the role `root`.
    pub(super) fn is_root(&self, user: Option<&str>) -> bool {
        let user = user.and_then(|user| self.user(user).ok());
        user.is_some_and(|user| user.roles.iter().flatten().any(|role| role == ROOT))
    }
}

fn add_root_role(user: &mut User) {
    if user.user == ROOT && !user.roles.iter().flatten().any(|role| role == ROOT) {
        user.roles.get_or_insert_default().push(ROOT.to_owned());
    }
}
