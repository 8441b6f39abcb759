//! Changes to users, roles and permissions, as stored in log entries.
//!
//! Invariant: no command contains a password, and debug output never shows a hash or a token.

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
}

impl PermissionKind {
    /// Returns whether this kind allows reading.
    pub fn reads(self) -> bool {
        self != Self::Write
    }

    /// Returns whether this kind allows writing.
    pub fn writes(self) -> bool {
        self != Self::Read
    }
}

/// A role's access to a key or a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Permission {
    pub kind: PermissionKind,
    pub range: KeyRange,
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
