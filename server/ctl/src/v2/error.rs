//! The errors and exit codes of v2 commands, which match etcdctl's.

use cairn_client::http1::SendError;

use crate::compat::Compat;
use crate::error::{CtlError, EXIT_BAD_ARGS};

/// Invalid arguments, or a failure without a more specific code.
pub(crate) const EXIT_ARGS: u8 = 1;
/// No endpoint accepted a connection.
pub(crate) const EXIT_CONNECTION: u8 = 2;
/// An unknown command.
pub(crate) const EXIT_COMMAND: u8 = 3;
/// The cluster returned an error or did not respond.
pub(crate) const EXIT_SERVER: u8 = 4;
/// Not all members are healthy.
pub(crate) const EXIT_UNHEALTHY: u8 = 5;

/// Returns the error for a missing argument.
pub(crate) fn required(what: &str) -> CtlError {
    CtlError::new(if Compat::V3_5.applies() { EXIT_BAD_ARGS } else { EXIT_ARGS }, format!(" {what} required"))
}

/// Why one endpoint gave no usable response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointFailure {
    /// No response arrived.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The response was late, incomplete or a server error.
    #[error("{0}")]
    Response(String),
}

/// A failed v2 request.
#[derive(Debug)]
pub(crate) enum Failure {
    /// All endpoints failed; there is one reason per endpoint.
    Cluster(Vec<EndpointFailure>),
    /// An error from the keys API: `CODE: MESSAGE (CAUSE) [INDEX]`.
    Keys {
        /// etcd's error code.
        code: i64,
        /// The formatted message.
        text: String,
    },
    /// An error from another API.
    Refused(String),
}

impl Failure {
    /// Returns the lines that etcdctl prints below the error when all endpoints failed.
    pub(crate) fn details(&self) -> String {
        let Self::Cluster(reasons) = self else { return String::new() };
        let lines = reasons.iter().enumerate().map(|(i, reason)| format!("\nerror #{i}: {reason}"));
        format!("\n{}\n", lines.collect::<String>())
    }

    /// Returns whether no endpoint accepted a connection.
    pub(crate) fn is_connection_failure(&self) -> bool {
        let is_dial_failure =
            |reason: &_| matches!(reason, EndpointFailure::Send(error) if error.is_dial_failure);
        matches!(self, Self::Cluster(reasons) if reasons.iter().all(is_dial_failure))
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster(reasons) => {
                f.write_str("client: etcd cluster is unavailable or misconfigured")?;
                reasons.iter().enumerate().try_for_each(|(i, reason)| write!(f, "; error #{i}: {reason}"))
            }
            Self::Keys { text, .. } | Self::Refused(text) => f.write_str(text),
        }
    }
}
