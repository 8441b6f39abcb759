//! The reasons for which a run fails, and who is responsible for each.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::process::ExitCode;

use cairn_machine::Exit;
use nix::libc::SIGXCPU;

use crate::fault::Host;
use crate::seconds;

/// Who has failed. A later variant takes precedence, because it may be the cause of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Culprit {
    Program,
    Cluster,
    Lab,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{copy} {exit}")]
    Exited { copy: Host, exit: Exit },
    #[error("{copy} still runs after {} s with a healthy cluster and no fault", seconds::short(*timeout))]
    Hangs { copy: Host, timeout: u64 },
    #[error("{copy} still runs {} s after SIGTERM", seconds::short(*timeout))]
    IgnoresSigterm { copy: Host, timeout: u64 },
    #[error("the check failed")]
    Check { output: String },

    #[error("{member} {exit}")]
    MemberExited { member: Host, exit: Exit },
    #[error("{member} does not serve, although no fault is active: {reason}")]
    NoService { member: Host, reason: String },

    #[error("{who} {exit}")]
    NotSimulated { who: String, exit: Exit },
    #[error("{host} has printed more than {mebibytes} MiB")]
    TooMuchOutput { host: Host, mebibytes: usize },
    #[error("the cluster has rejected the lab's request {path}: {reason}")]
    Rejected { path: &'static str, reason: String },
    #[error("the check ended with {status}, but it must exit with 0 or 1")]
    BrokenCheck { status: String, output: String },
}

impl Culprit {
    pub(crate) fn exit_code(self) -> ExitCode {
        ExitCode::from(match self {
            Self::Program => 1,
            Self::Lab => 2,
            Self::Cluster => 3,
        })
    }
}

impl Failure {
    pub(crate) fn culprit(&self) -> Culprit {
        match self {
            Self::Exited { .. } | Self::Hangs { .. } | Self::IgnoresSigterm { .. } | Self::Check { .. } => {
                Culprit::Program
            }
            Self::MemberExited { .. } | Self::NoService { .. } => Culprit::Cluster,
            Self::NotSimulated { .. }
            | Self::TooMuchOutput { .. }
            | Self::Rejected { .. }
            | Self::BrokenCheck { .. } => Culprit::Lab,
        }
    }

    /// Returns the failure if a process has ended because of a limit of the simulator.
    pub(crate) fn of_simulator(who: &str, exit: &Exit) -> Option<Self> {
        let is_limit = matches!(exit, Exit::Unsupported(_) | Exit::NotStarted(_) | Exit::Crashed(SIGXCPU));
        is_limit.then(|| Self::NotSimulated { who: who.to_owned(), exit: exit.clone() })
    }

    /// Returns whether a simpler run still shows this failure. Another copy may take the part of the failed one.
    pub(crate) fn resembles(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exited { exit, .. }, Self::Exited { exit: other, .. }) => exit == other,
            _ => discriminant(self) == discriminant(other),
        }
    }

    /// Returns what the check has printed.
    pub(crate) fn output(&self) -> &str {
        match self {
            Self::Check { output } | Self::BrokenCheck { output, .. } => output,
            _ => "",
        }
    }

    /// Returns the lines of the check's output. A copy's line that equals one of them is evidence.
    pub(crate) fn quoted_lines(&self) -> BTreeSet<&str> {
        self.output().lines().map(str::trim).filter(|line| !line.is_empty()).collect()
    }

    /// Returns the machine whose output explains the failure.
    pub(crate) fn host(&self) -> Option<Host> {
        match self {
            Self::Exited { copy, .. } | Self::Hangs { copy, .. } | Self::IgnoresSigterm { copy, .. } => {
                Some(*copy)
            }
            Self::MemberExited { member, .. } | Self::NoService { member, .. } => Some(*member),
            _ => None,
        }
    }

    /// Returns what to do if the behaviour is intended.
    pub(crate) fn hint(&self, had_faults: bool) -> Option<String> {
        match self {
            Self::Exited { exit: Exit::Code(code), .. } if had_faults => {
                Some(format!("If the program may give up under faults, add --allow-exit {code}."))
            }
            Self::Hangs { .. } => Some(
                "If the program needs more time, raise --timeout. If it never ends, use --run-for."
                    .to_owned(),
            ),
            _ => None,
        }
    }
}
