//! On whose behalf something is asked or done, from the connection into the log.
//!
//! Who a client is was established before a [`Caller`] is made; what it may do is judged where a request
//! is handled, and again where its command is applied, because permissions may have changed in between.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The one who asks. Cloning it allocates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A member on behalf of the cluster, for example because a lease expired. No permission is needed.
    Internal,
    /// A client without credentials.
    #[default]
    Anonymous,
    /// A client with the credentials of a user.
    User(Arc<User>),
}

/// A user whose credentials were verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The revision of the authentication store at which the credentials were verified.
    pub auth_revision: u64,
}

impl Caller {
    /// A user whose credentials were verified at that revision of the authentication store.
    pub fn user(name: &str, auth_revision: u64) -> Self {
        Self::User(Arc::new(User { name: name.to_owned(), auth_revision }))
    }

    /// The same caller, whose identity outlasts changes of the password, as that of an open watcher does.
    #[must_use]
    pub fn without_expiry(&self) -> Self {
        match self {
            Self::User(user) => Self::user(&user.name, u64::MAX),
            other => other.clone(),
        }
    }
}
