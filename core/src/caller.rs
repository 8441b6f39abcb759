//! The identity behind a request, which travels from the connection into the log.
//!
//! A client is authenticated before its [`Caller`] is created. A command is authorized when it is applied,
//! because permissions may change while it is replicated. A read is authorized when it runs. Some requests,
//! such as membership changes, are checked on arrival.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::auth::access::Identity;

/// The originator of a request. Cloning does not allocate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A member acting for the cluster, for example to revoke an expired lease. It needs no permissions.
    Internal,
    /// A client without credentials.
    #[default]
    Anonymous,
    /// An authenticated client.
    User(Arc<User>),
}

/// A user whose credentials were verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The auth revision at which the credentials were verified.
    pub auth_revision: u64,
}

impl Caller {
    /// Creates the caller for a user whose credentials were verified at `auth_revision`.
    pub fn user(name: &str, auth_revision: u64) -> Self {
        Self::User(Arc::new(User { name: name.to_owned(), auth_revision }))
    }

    /// Returns the identity of an authenticated client.
    pub fn identity(&self) -> Option<Identity<'_>> {
        match self {
            Self::User(user) => Some((&user.name, user.auth_revision)),
            Self::Anonymous | Self::Internal => None,
        }
    }

    /// Returns a copy that stays valid after a password change. Open watchers use this copy.
    #[must_use]
    pub fn without_expiry(&self) -> Self {
        match self {
            Self::User(user) => Self::user(&user.name, u64::MAX),
            other => other.clone(),
        }
    }
}
