//! The credentials of a client.

use cairn_core::caller::Caller;
use cairn_core::types::Index;

use crate::model::auth::Auth;

/// The name of the administrator and of its role.
pub(super) const ROOT: &str = "root";

/// The identity that a client presents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Identity {
    /// The administrator, with a client certificate.
    #[default]
    Root,
    /// The member itself, while it handles a login.
    Member,
    /// A client without credentials.
    Anonymous,
    /// A user with a client certificate.
    Certificate(&'static str),
    /// A user with the token that the entry at this index issued.
    Token(&'static str, Index),
}

impl Identity {
    /// Returns the caller that a member sees. While authentication is disabled there, every client is
    /// anonymous.
    pub(crate) fn caller(&self, auth_enabled: bool, model: &Auth) -> Caller {
        match self {
            Self::Root => root_caller(auth_enabled),
            Self::Member => Caller::Internal,
            Self::Certificate(name) if auth_enabled => Caller::user(name, u64::MAX),
            Self::Token(name, index) if auth_enabled => Caller::user(name, model.at(*index).revision),
            Self::Anonymous | Self::Certificate(_) | Self::Token(..) => Caller::Anonymous,
        }
    }
}

/// Returns the caller that a member sees for the administrator.
pub(crate) fn root_caller(auth_enabled: bool) -> Caller {
    if auth_enabled { Caller::user(ROOT, u64::MAX) } else { Caller::Anonymous }
}
