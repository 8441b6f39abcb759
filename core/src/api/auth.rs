//! The requests, responses and replicated commands of the auth API.

use serde::{Deserialize, Serialize};

pub use crate::auth::command::{AuthOp, Permission, PermissionKind, Secret};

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
