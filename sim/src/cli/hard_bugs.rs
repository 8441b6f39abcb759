//! The injected bugs that random seeds rarely find, and their split into two halves. The guided search may be tuned on
//! one half only, so that the other half measures how well it finds unknown bugs.

use std::fmt;

use crate::planted::Bug;

/// The hard bugs.
pub const ALL: &[Bug] = &[
    // Reverted fixes of bugs that Cairn had.
    "RemovalAnnouncedEarly",
    "RenewalOutlivesLeadership",
    "RemovalAppliedEarly",
    "LastVoterNotTold",
    "UnknownPeerUnanswered",
    // Bugs that need three rare events.
    "RecoveryKeepsConflict",
    "TickDuringSnapshot",
    "SnapshotKeepsLargeCommand",
    "RemovedLeaderStopsAtOnce",
    "ReleaseLastFlush",
    "SoleVoterSendsEarly",
    "ReadReplyOfEarlierBoot",
];

/// A half of the hard bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Half {
    /// The bugs that the search may be tuned on.
    Tuning,
    /// The bugs that only measure the search.
    HeldOut,
}

impl Half {
    /// Returns the half of a bug. The bugs are sorted by the CRC-32 of their names, and the first half is for tuning.
    pub fn of(bug: Bug) -> Self {
        let hash = |bug: &Bug| crc32fast::hash(bug.as_bytes());
        let rank = ALL.iter().filter(|other| hash(other) < hash(&bug)).count();
        if rank < ALL.len() / 2 { Self::Tuning } else { Self::HeldOut }
    }

    /// Returns the bugs of this half.
    pub fn bugs(self) -> Vec<Bug> {
        ALL.iter().copied().filter(|bug| Self::of(bug) == self).collect()
    }
}

impl fmt::Display for Half {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tuning => "tuning",
            Self::HeldOut => "held-out",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another list or another name would move bugs between the halves, and the held-out half would prove nothing.
    #[test]
    fn the_published_results_use_these_halves() {
        let data = include_str!("../../../papers/data/hard_bugs.csv");
        for bug in ALL {
            assert!(data.contains(&format!("\n{bug},{},", Half::of(bug))), "{bug}");
        }
    }
}
