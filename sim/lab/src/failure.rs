//! The reasons for which a run fails, and who is responsible for each.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::process::ExitCode;
use std::slice;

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

/// The event at which the timeout of a hang starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Since {
    #[error("the start")]
    Start,
    #[error("the cluster had recovered from the last fault")]
    Recovery,
    #[error("SIGTERM")]
    Sigterm,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{copy} {exit}")]
    Exited { copy: Host, exit: Exit },
    #[error("{} did not end within {} s after {since}", list(copies), seconds::short(*timeout))]
    Hangs { copies: Vec<Host>, timeout: u64, since: Since },
    #[error("the check failed")]
    Check { output: String },

    #[error("{member} {exit}")]
    MemberExited { member: Host, exit: Exit },
    #[error("{member} does not serve, although no fault is active: {reason}")]
    NoService { member: Host, reason: String },

    #[error("{who} {exit}")]
    NotSimulated { who: String, exit: Exit },
    #[error("{failure}, perhaps because the program needs {}, which the lab does not simulate", refusals.join(" or "))]
    AfterRefusal { failure: Box<Failure>, refusals: Vec<String> },
    #[error("every copy has exited with an error, even without a fault")]
    NeverSucceeds,
    #[error("every copy has ended before the time of --run-for, even without a fault")]
    EndsEarly,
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
            Self::Exited { .. } | Self::Hangs { .. } | Self::Check { .. } => Culprit::Program,
            Self::MemberExited { .. } | Self::NoService { .. } => Culprit::Cluster,
            Self::NotSimulated { .. }
            | Self::AfterRefusal { .. }
            | Self::NeverSucceeds
            | Self::EndsEarly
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
            Self::AfterRefusal { failure, .. } => failure.output(),
            _ => "",
        }
    }

    /// Returns the lines of the check's output. A copy's line that equals one of them is evidence.
    pub(crate) fn quoted_lines(&self) -> BTreeSet<&str> {
        self.output().lines().map(str::trim).filter(|line| !line.is_empty()).collect()
    }

    /// Returns the machines whose output explains the failure.
    pub(crate) fn hosts(&self) -> &[Host] {
        match self {
            Self::Exited { copy, .. } => slice::from_ref(copy),
            Self::AfterRefusal { failure, .. } => failure.hosts(),
            Self::Hangs { copies, .. } => copies,
            Self::MemberExited { member, .. } | Self::NoService { member, .. } => slice::from_ref(member),
            _ => &[],
        }
    }

    /// Returns what the user can do about the failure, if it is no bug.
    pub(crate) fn hints(&self, had_faults: bool) -> Vec<String> {
        let mut hints = Vec::new();
        let is_start_failure =
            matches!(self, Self::AfterRefusal { .. } | Self::NeverSucceeds | Self::EndsEarly);
        if !had_faults && (is_start_failure || self.culprit() == Culprit::Program) {
            hints.push(
                "The program must take the cluster's URLs from LAB_ENDPOINTS, or from {endpoints} in an argument.".to_owned(),
            );
        }
        match self {
            Self::Exited { exit: Exit::Code(code), .. } if had_faults => {
                hints.push(format!("If the program may give up under faults, add --allow-exit {code}."));
                hints.push(
                    "If a supervisor would then start it again, also add --restart on-failure.".to_owned(),
                );
            }
            Self::NotSimulated { exit: Exit::Unsupported(what), .. } if what.contains("child process") => {
                hints.push(
                    "Name the program or its interpreter itself, and not a script or a tool that starts it."
                        .to_owned(),
                );
            }
            Self::Hangs { since, .. } => {
                hints.push("If the program needs more time, raise --timeout.".to_owned());
                if *since == Since::Start {
                    hints.push("If it never ends, use --run-for.".to_owned());
                }
            }
            _ => {}
        }
        hints
    }
}

/// Names machines in a sentence.
pub(crate) fn list(hosts: &[Host]) -> String {
    hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(" and ")
}
