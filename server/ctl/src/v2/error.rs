//! How a v2 command fails: etcdctl's texts, which go to stderr, and its exit codes.

use super::client::Answer;

/// Wrong arguments, or an error without a code of its own.
pub(crate) const EXIT_ARGS: u8 = 1;
/// No endpoint could be connected to.
pub(crate) const EXIT_CONNECTION: u8 = 2;
/// An unknown command.
pub(crate) const EXIT_COMMAND: u8 = 3;
/// The cluster refused, or could not be asked.
pub(crate) const EXIT_SERVER: u8 = 4;
/// Not all members are healthy.
pub(crate) const EXIT_UNHEALTHY: u8 = 5;

/// Why there is no result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// No endpoint gave an answer; a reason for each.
    Cluster(Vec<String>),
    /// The keys' API refused: `CODE: MESSAGE (CAUSE) [INDEX]`.
    Keys {
        /// etcd's number for it.
        code: i64,
        /// The whole text.
        text: String,
    },
    /// Another API refused.
    Refused(String),
}

impl Failure {
    /// An answer that is no error document.
    pub(crate) fn response(answer: &Answer) -> Self {
        let body = String::from_utf8_lossy(&answer.body);
        Self::Refused(match body.trim() {
            "" => format!(
                "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint (status {}).",
                answer.status
            ),
            body => body.to_owned(),
        })
    }
}

impl Failure {
    /// What etcdctl prints below the error when no endpoint has answered.
    pub(crate) fn details(&self) -> String {
        let Self::Cluster(reasons) = self else { return String::new() };
        let lines = reasons.iter().enumerate().map(|(i, reason)| format!("\nerror #{i}: {reason}"));
        format!("\n{}\n", lines.collect::<String>())
    }

    /// Whether there was no connection to any endpoint.
    pub(crate) fn is_of_connection(&self) -> bool {
        matches!(self, Self::Cluster(reasons) if reasons.iter().all(|reason| reason.starts_with("dial ")))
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
