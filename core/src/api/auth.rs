//! The requests, responses and replicated commands of the auth API.
//!
//! Invariant: no command contains a password, and debug output never shows a hash or a token.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::types::KeyRange;

/// A bcrypt password hash or a token. It could be used to impersonate a user, so it is never printed.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The access that a permission grants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum PermissionKind {
    #[default]
    Read,
    Write,
    ReadWrite,
    /// etcd stores any other number too. It grants nothing, and needs [`crate::feature::Feature::UnnamedTypes`].
    Unnamed(i64),
}

impl PermissionKind {
    /// Returns the kind for a number in etcd's messages.
    pub fn of_number(number: i64) -> Self {
        [Self::Read, Self::Write, Self::ReadWrite]
            .into_iter()
            .find(|kind| kind.number() == number)
            .unwrap_or(Self::Unnamed(number))
    }

    /// Returns the kind's number in etcd's messages.
    pub fn number(self) -> i64 {
        match self {
            Self::Read => 0,
            Self::Write => 1,
            Self::ReadWrite => 2,
            Self::Unnamed(number) => number,
        }
    }

    /// Returns whether this kind allows reading.
    pub fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    /// Returns whether this kind allows writing.
    pub fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}

/// A role's access to a key or a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Permission {
    pub kind: PermissionKind,
    pub range: KeyRange,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The password hash; `None` if the user can authenticate only with a certificate.
    pub password: Option<Secret>,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
    /// The auth revision at which the user was created or the password last changed. Credentials verified at
    /// an earlier revision are no longer valid.
    pub since: u64,
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// Sorted by key. Only etcd adds a range twice.
    pub permissions: Vec<Permission>,
}

impl Role {
    /// Returns whether a permission has an unnamed kind.
    pub fn has_unnamed_kind(&self) -> bool {
        self.permissions.iter().any(|permission| matches!(permission.kind, PermissionKind::Unnamed(_)))
    }
}

/// A change to the users and roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum AuthOp {
    Enable,
    Disable,
    /// A user without a password hash can authenticate only with a certificate.
    UserAdd {
        name: String,
        password: Option<Secret>,
    },
    UserDelete {
        name: String,
    },
    UserChangePassword {
        name: String,
        password: Secret,
    },
    UserGrantRole {
        user: String,
        role: String,
    },
    UserRevokeRole {
        user: String,
        role: String,
    },
    RoleAdd {
        name: String,
    },
    RoleDelete {
        name: String,
    },
    RoleGrantPermission {
        role: String,
        permission: Permission,
    },
    RoleRevokePermission {
        role: String,
        range: KeyRange,
    },
    /// Issues a simple token that every member accepts: `prefix`, a dot and the log entry's index. The
    /// password was verified at auth revision `checked`.
    IssueToken {
        user: String,
        prefix: Secret,
        checked: u64,
    },
}

/// A request to the auth API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum AuthRequest {
    Change(AuthOp),
    Status,
    UserGet {
        name: String,
    },
    UserList,
    RoleGet {
        role: String,
    },
    RoleList,
    /// Fetches a user's password hash. Only members may send this request, never clients.
    Credentials {
        user: String,
    },
}

/// The response to an [`AuthRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum AuthResponse {
    Changed,
    /// The response to [`AuthOp::IssueToken`].
    Token(Secret),
    Status {
        enabled: bool,
        revision: u64,
    },
    User {
        roles: Vec<String>,
    },
    Users(Vec<String>),
    Role {
        permissions: Vec<Permission>,
    },
    Roles(Vec<String>),
    /// `hash` is `None` if the user has no password.
    Credentials {
        hash: Option<Secret>,
        revision: u64,
    },
}
