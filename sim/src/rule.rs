//! The properties that the simulator checks. `cairn-checkers` names its own rules for watches, leases and
//! histories.

use cairn_checkers::Violation;

/// A property that every run must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// No assertion fails, and the core uses its driver correctly.
    Assertion,
    /// A term has at most one leader.
    ElectionSafety,
    /// Two logs that share an entry are identical up to that entry.
    LogMatching,
    /// A leader has every entry that was committed in an earlier term.
    LeaderCompleteness,
    /// Members never commit different entries at the same index.
    StateMachineSafety,
    /// A leader commits an entry of an earlier term only through an entry of its own term.
    OwnTermCommit,
    /// A member never replaces an entry that it knows to be committed.
    CommittedImmutable,
    /// A command is in the log at most once.
    AtMostOnce,
    /// A rejected command is never committed.
    Rejection,
    /// A member's state matches the model at its applied index.
    AppliedState,
    /// A member's database matches the model when the member starts.
    StartupState,
    /// A member describes itself correctly in its headers, its status and its counters.
    Description,
    /// Acknowledged data is never lost.
    Durability,
    /// Every response follows from the committed log and is recent enough.
    Linearizability,
    /// Requests and watchers are allowed or denied as the model says.
    Permission,
    /// One iteration of the event loop does a bounded amount of work.
    Stall,
    /// Reads on other threads stay within their budgets, use them, and take turns by client.
    Scheduling,
    /// A request takes no more messages, hops and syncs than the design needs.
    Cost,
    /// A full disk affects only its member while a quorum has space, and its alarm lasts as long as its cause.
    FullDisk,
    /// The leadership moves away from a slow disk, and otherwise stays.
    Leadership,
    /// Members compact as their flags say and defragment one at a time, and NOSPACE is cleared only below the quota.
    Upkeep,
    /// A process stops only for a disk error or damaged data, and names the file that failed.
    UnexpectedStop,
    /// A member whose database is repaired keeps its vote and its log, and never serves or leads with an older state.
    Repair,
    /// A member that has stopped serving neither serves nor spreads its state.
    Stopped,
    /// The cluster recovers after the faults end.
    Liveness,
    /// A healthy majority that is connected within one hop keeps serving during faults.
    Availability,
    /// A member receives no message that its release does not know.
    Compatibility,
    /// All members have the same hash at the end of a run.
    Convergence,
    /// The switch of a live migration is safe and completes.
    Migration,
    /// Every listed point of the archive restores, and archiving resumes.
    Archive,
    /// No accident makes one history overwrite another, or refuses an intact member.
    History,
}

impl Rule {
    /// Returns the name that reports show.
    pub fn name(self) -> &'static str {
        match self {
            Self::Assertion => "assertion",
            Self::ElectionSafety => "election safety",
            Self::LogMatching => "log matching",
            Self::LeaderCompleteness => "leader completeness",
            Self::StateMachineSafety => "state machine safety",
            Self::OwnTermCommit => "own term commit",
            Self::CommittedImmutable => "committed immutable",
            Self::AtMostOnce => "at most once",
            Self::Rejection => "rejection",
            Self::AppliedState => "applied state",
            Self::StartupState => "state at startup",
            Self::Description => "description",
            Self::Durability => "durability",
            Self::Linearizability => "linearizability",
            Self::Permission => "permission",
            Self::Stall => "stall",
            Self::Scheduling => "scheduling",
            Self::Cost => "cost",
            Self::FullDisk => "full disk",
            Self::Leadership => "leadership",
            Self::Upkeep => "upkeep",
            Self::UnexpectedStop => "unexpected stop",
            Self::Repair => "repair",
            Self::Stopped => "stopped member",
            Self::Liveness => "liveness",
            Self::Availability => "availability",
            Self::Compatibility => "compatibility",
            Self::Convergence => "convergence",
            Self::Migration => "migration",
            Self::Archive => "archive",
            Self::History => "history",
        }
    }

    /// Returns a violation of this rule.
    pub fn violated(self, description: impl Into<String>) -> Violation {
        Violation::new(self.name(), description, &[])
    }

    /// Returns a violation of this rule as an error.
    pub(crate) fn fail<T>(self, description: impl Into<String>) -> Result<T, Violation> {
        Err(self.violated(description))
    }
}
