//! The error of a command: a message for stderr and one of etcdctl's exit codes.
//!
//! `main` prints the error once. Scripts rely on the exit codes, so each command chooses its code explicitly
//! and never adds a new code.

use std::io::IsTerminal as _;

use cairn_client::referral;
use cairn_core::error::{Error, Fatal, FatalKind};
use tonic::{Code, Status};

use crate::compat::{Compat, Tool};
use crate::terminal;

/// A failure without a more specific code.
pub(crate) const EXIT_ERROR: u8 = 1;
/// The cluster could not be reached, or closed the connection.
pub(crate) const EXIT_BAD_CONNECTION: u8 = 2;
/// The input cannot be parsed.
pub(crate) const EXIT_INVALID_INPUT: u8 = 3;
/// A flag's value or an output format is not supported.
pub(crate) const EXIT_BAD_FEATURE: u8 = 4;
/// The server ended a watch, or a file could not be written.
pub(crate) const EXIT_INTERRUPTED: u8 = 5;
/// The arguments are wrong.
pub(crate) const EXIT_BAD_ARGS: u8 = 128;

/// A failed command.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct CtlError {
    /// The exit code.
    pub(crate) code: u8,
    /// The message; empty if the command has already printed its errors.
    pub(crate) text: String,
    /// Whether the message is printed without the `Error:` prefix.
    pub(crate) bare: bool,
    /// The status of the failed request, if a request caused the error.
    pub(crate) status: Option<Status>,
}

/// The result of a command.
pub(crate) type Outcome<T = ()> = Result<T, CtlError>;

impl CtlError {
    /// Creates an error with one of the `EXIT_*` codes.
    pub(crate) fn new(code: u8, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), bare: false, status: None }
    }

    /// Creates an error that is printed without the `Error:` prefix.
    pub(crate) fn plain(code: u8, text: impl Into<String>) -> Self {
        Self { bare: true, ..Self::new(code, text) }
    }

    /// Creates an error for invalid arguments.
    pub(crate) fn args(text: impl Into<String>) -> Self {
        Self::new(EXIT_BAD_ARGS, text)
    }

    /// Creates an error for a command that has already printed its failures.
    pub(crate) fn silent(code: u8) -> Self {
        Self::new(code, "")
    }

    /// Creates the error for an expired command timeout.
    pub(crate) fn deadline() -> Self {
        Status::deadline_exceeded("").into()
    }

    /// Returns the error that the cluster returned, if a request failed.
    pub(crate) fn cause(&self) -> Option<Error> {
        self.status.as_ref().map(cairn_client::error::of)
    }

    /// Sets the code with which etcdctl reports a failed request of this command. Without a compatibility mode,
    /// only a refused request gets that code.
    pub(crate) fn with_code(self, code: u8) -> Self {
        let is_refusal = self.status.as_ref().is_some_and(cairn_client::error::is_refusal);
        if is_refusal || Compat::V3_4.applies() { Self { code, ..self } } else { self }
    }

    /// Prints the error and exits with its code. On a terminal, `cairnctl` colours the line as a whole, so that
    /// scripts still match it, and adds a hint.
    pub(crate) fn exit(&self) -> ! {
        let is_decorated = Tool::current() == Tool::Cairnctl && std::io::stderr().is_terminal();
        match terminal::message(&self.text).as_ref() {
            "" => {}
            text if self.bare => eprintln!("{text}"),
            text if is_decorated => {
                eprintln!("{}", console::style(format!("Error: {text}")).for_stderr().red())
            }
            text => eprintln!("Error: {text}"),
        }
        if let Some(advice) = advice(&self.text).filter(|_| is_decorated) {
            eprintln!("{}", console::style(advice).for_stderr().dim());
        }
        std::process::exit(i32::from(self.code))
    }
}

/// Returns a hint for an error message.
fn advice(text: &str) -> Option<&'static str> {
    const ADVICE: [(&str, &str); 19] = [
        (
            "context deadline exceeded",
            "No endpoint responded in time. `doctor` with the same --endpoints and TLS flags looks for the cause; \
             raise --command-timeout to wait longer.",
        ),
        (
            "desc = transport error",
            "Check the endpoint's scheme (http or https) and its port, usually 2379. `doctor` with the same --endpoints \
             and TLS flags looks for the cause.",
        ),
        (
            "code = Unimplemented",
            "The endpoint lacks this call: it may be a peer port, a metrics port, a proxy or another program.",
        ),
        (
            "no leader",
            "A majority of the members must be up: find the missing members with `endpoint status --cluster`.",
        ),
        (
            "database space exceeded",
            "If `alarm list` is empty, `prefix list` shows whether a prefix is at its limit. Otherwise free space: run `compaction`, then `defrag` on each member, then `alarm disarm`; or raise \
             --quota-backend-bytes. If `alarm list` shows member 53596, disks are full, and the alarm ends when a \
             majority of the members is up and has space.",
        ),
        (
            "has been compacted",
            "That revision is no longer available: read the keys again, and continue from the response's revision.",
        ),
        ("is a future revision", "The header of `get -w json` shows the current revision."),
        ("user name is empty", "The cluster requires authentication: add --user NAME."),
        (
            "permission denied",
            "`user get --detail NAME` shows a user's permissions; only root can change them.",
        ),
        (
            "invalid user ID or password",
            "Check --user and --password; root can set a new password with `user passwd`.",
        ),
        ("root user does not exist", "Create the root user first: `user add root`."),
        (
            "requested lease not found",
            "The lease has expired or was revoked: `lease list` shows the active leases.",
        ),
        ("member not found", "`member list` shows the member IDs."),
        (
            "re-configuration failed",
            "Start or remove the members that are down first: see `endpoint health --cluster`.",
        ),
        (
            "can only promote a learner member which is in sync",
            "Wait until the learner has caught up, and try again.",
        ),
        ("request is too large", "Split the request, or raise --max-request-bytes on the servers."),
        ("too many operations", "Split the transaction, or raise --max-txn-ops on the servers."),
        ("no leader endpoint given", "List all members in --endpoints: the request must go to the leader."),
        (
            "unhealthy cluster",
            "`endpoint status --cluster` shows which members respond and which is the leader.",
        ),
    ];
    ADVICE.iter().find(|(part, _)| text.contains(part)).map(|(_, advice)| *advice)
}

impl From<Status> for CtlError {
    fn from(status: Status) -> Self {
        let text = status_text(&status);
        Self { status: Some(status), ..Self::new(EXIT_ERROR, text) }
    }
}

impl From<cairn_archive::Error> for CtlError {
    fn from(error: cairn_archive::Error) -> Self {
        // The engine's own advice concerns a member's data directory.
        const NO_SPACE: &str = "no space is left for the temporary database; an export needs room for three times the \
                                database beside its file, and the other commands need as much in TMPDIR";
        match error {
            cairn_archive::Error::Database(Fatal { kind: FatalKind::Full, .. }) => {
                Self::new(EXIT_ERROR, NO_SPACE)
            }
            error => Self::new(EXIT_ERROR, error.to_string()),
        }
    }
}

impl From<Fatal> for CtlError {
    fn from(fatal: Fatal) -> Self {
        Self::new(EXIT_ERROR, fatal)
    }
}

impl From<std::io::Error> for CtlError {
    fn from(error: std::io::Error) -> Self {
        Self::new(EXIT_ERROR, error.to_string())
    }
}

/// Formats a status as etcdctl does: etcd's errors as they are, timeouts as Go's context error, and others in
/// gRPC's format. The message of a referral may not name its reason, so the member's mode replaces it.
pub(crate) fn status_text(status: &Status) -> String {
    if let Some(mode) = referral::mode(status) {
        return format!("etcdserver: {}", referral::describe(mode));
    }
    let message = status.message();
    if message.starts_with("etcdserver:") || message.starts_with("auth:") {
        return message.to_owned();
    }
    match status.code() {
        Code::DeadlineExceeded => "context deadline exceeded".to_owned(),
        Code::Cancelled if message.contains("Timeout") => "context deadline exceeded".to_owned(),
        _ => grpc_text(status),
    }
}

/// Formats a status in gRPC's format. tonic's bare transport error is followed by its root cause.
pub(crate) fn grpc_text(status: &Status) -> String {
    let text = format!("rpc error: code = {:?} desc = {}", status.code(), status.message());
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    match causes.last().map(ToString::to_string).filter(|_| status.message() == "transport error") {
        Some(cause) => format!("{text}: {cause}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_errors_have_a_hint() {
        let error = CtlError::from(Status::resource_exhausted("etcdserver: mvcc: database space exceeded"));
        assert!(advice(&error.text).is_some_and(|advice| advice.contains("alarm disarm")), "{error}");
        assert_eq!(advice("exit status 3"), None);
        for error in [CtlError::deadline(), Status::unknown("transport error").into()] {
            assert!(advice(&error.text).is_some_and(|advice| advice.contains("`doctor`")), "{error}");
        }
    }

    #[test]
    fn a_replay_without_space_does_not_advise_a_salvage() {
        let full = Fatal::new(FatalKind::Full, "run cairnctl salvage");
        assert!(CtlError::from(cairn_archive::Error::Database(full)).text.ends_with("in TMPDIR"));
    }

    #[test]
    fn a_referral_names_the_mode() {
        let mut status = Status::unavailable(cairn_core::referral::NOT_SENT);
        status.metadata_mut().insert(cairn_core::referral::HEADER, "cut_off".parse().unwrap());
        assert_eq!(status_text(&status), "etcdserver: no leader: the member cannot reach a quorum (cut_off)");
    }

    #[test]
    fn a_transport_error_names_its_cause() {
        let mut status = Status::unknown("transport error");
        status.set_source(std::sync::Arc::new(std::io::Error::other("bad certificate")));
        assert_eq!(status_text(&status), "rpc error: code = Unknown desc = transport error: bad certificate");
    }
}
