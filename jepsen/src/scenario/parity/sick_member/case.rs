//! The cases, and the modes that each must produce.
//!
//! Invariant: each mode of the server has either a fault or a reason in [`NOT_HELD`]. A test checks that.

use std::fmt;

use clap::ValueEnum;

use crate::scenario::parity::site::SICK;

/// The modes in which one member of three or five cannot stay while the others serve.
pub(super) const NOT_HELD: [(&str, &str); 9] = [
    ("database_read_only", "only a member without peers has it"),
    ("listening_for_peers", "only the sole voter has it"),
    ("syncing_log", "only the sole voter has it"),
    ("leaving", "only one of two voters has it"),
    ("migration_target", "all members have it at once"),
    ("began_empty", "all members have it at once"),
    ("awaiting_founders", "no member serves yet"),
    ("removed", "the process exits; the fault `learner` passes through it"),
    ("removed_learner", "the process exits; the fault `learner-removed` passes through it"),
];

/// A fault of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sickness {
    Kill,
    Rolling,
    Cut,
    Refused,
    SlowLink,
    Reserve,
    FlushFails,
    Exhausted,
    DiskFull,
    Sync,
    SyncBacklog,
    FlushHangs,
    ReadsHang,
    ScrubHangs,
    Repair,
    RepairHangs,
    Wipe,
    LogCut,
    Snapshot,
    SnapshotRestart,
    InstallHangs,
    RecordHangs,
    Learner,
    LearnerRemoved,
    Shadow,
    Transition,
    Diverged,
}

impl Sickness {
    /// Returns what happens to the member, and the modes that Cairn must report meanwhile.
    #[rustfmt::skip]
    pub(super) fn describe(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::Kill            => ("is killed", &[]),
            Self::Rolling         => ("restarts, and then each other member", &[]),
            Self::Cut             => ("is cut off from its peers", &["cut_off"]),
            Self::Refused         => ("has its peer connections refused", &["no_quorum"]),
            Self::SlowLink        => ("has a link that is too slow for the writes", &["behind"]),
            Self::Reserve         => ("has only its reserve of space", &["disk_on_reserve"]),
            Self::FlushFails      => ("has no space for its database", &["disk_full"]),
            Self::Exhausted       => ("has space only for the rest of its log", &["disk_exhausted"]),
            Self::DiskFull        => ("has a full disk", &["disk_exhausted"]),
            Self::Sync            => ("has syncs that hang", &["log_hangs"]),
            Self::SyncBacklog     => ("has syncs that hang, and receives 3 MB", &["log_hangs"]),
            Self::FlushHangs      => ("has a database whose syncs hang", &["apply_lags", "apply_hangs"]),
            Self::ReadsHang       => ("has disk reads that hang", &["fetch_hangs", "loop_blocked"]),
            Self::ScrubHangs      => ("has disk reads that hang, and its keys in memory", &["read_hangs"]),
            Self::Repair          => ("loses its database, and has a slow link", &["database_lost", "log_under_repair", "unlisted"]),
            Self::RepairHangs     => ("hangs at the end of a repair", &["database_catching_up", "replaying_log"]),
            Self::Wipe            => ("loses its volume, and has a slow link", &["log_lost"]),
            Self::LogCut          => ("loses the end of its log, and its peers", &["log_incomplete"]),
            Self::Snapshot        => ("receives a slow snapshot after a partition", &["far_behind"]),
            Self::SnapshotRestart => ("receives a slow snapshot after a restart", &[]),
            Self::InstallHangs    => ("hangs before it installs a snapshot", &["installing_snapshot"]),
            Self::RecordHangs     => ("hangs after it installs a snapshot", &["recording_snapshot"]),
            Self::Learner         => ("is replaced by a learner", &["learner"]),
            Self::LearnerRemoved  => ("is replaced by a learner, which is replaced too", &["learner"]),
            Self::Shadow          => ("is replaced by a shadow among members of etcd", &["shadow"]),
            Self::Transition      => ("is cut off from peers that run etcd", &["transition"]),
            Self::Diverged        => ("diverges from peers that run etcd", &["diverged"]),
        }
    }

    pub(super) fn modes(self) -> &'static [&'static str] {
        self.describe().1
    }

    pub(crate) fn fills_disk(self) -> bool {
        matches!(self, Self::Reserve | Self::FlushFails | Self::Exhausted | Self::DiskFull)
    }

    /// Returns whether etcd can have this fault. It maps its whole database into memory, so no read reaches the disk.
    pub(crate) fn affects_etcd(self) -> bool {
        self != Self::ReadsHang
    }

    /// Returns whether the other members run etcd.
    pub(super) fn is_among_etcd(self) -> bool {
        matches!(self, Self::Shadow | Self::Transition | Self::Diverged)
    }
}

/// A fault, the sick member's role before it, and the size of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) sickness: Sickness,
    pub(crate) leads: bool,
    pub(crate) members: usize,
}

impl Case {
    pub(crate) fn all() -> Vec<Self> {
        let mut cases = Vec::new();
        for (members, leads) in [(3, false), (3, true), (5, false), (5, true)] {
            cases.extend(Sickness::value_variants().iter().map(|&sickness| Self {
                sickness,
                leads,
                members,
            }));
        }
        // A rolling restart includes the leader. No leader is behind, and none accepts a write that would make it diverge.
        cases.retain(|case| {
            !(case.leads
                && matches!(case.sickness, Sickness::Rolling | Sickness::SlowLink | Sickness::Diverged))
        });
        cases
    }

    /// Returns whether the table beside etcd has this case.
    pub(crate) fn is_compared(self) -> bool {
        use Sickness::*;
        let has_role = match self.sickness {
            Cut | Sync => true,
            Kill | Rolling | DiskFull | SyncBacklog | ReadsHang | Repair | Snapshot | SnapshotRestart => {
                !self.leads
            }
            _ => false,
        };
        has_role && self.members == 3
    }

    /// Returns the index of the member that leads before the fault.
    pub(crate) fn leader(self) -> usize {
        if self.leads { SICK } else { SICK + 1 }
    }

    pub(super) fn title(self) -> String {
        let member = if self.leads { "The leader" } else { "A follower" };
        format!("{member} of {} {}", self.members, self.sickness.describe().0)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sickness = self.sickness.to_possible_value().expect("no fault is hidden");
        let role = if self.leads { "leader" } else { "follower" };
        write!(f, "{}.{role}.{}", sickness.get_name(), self.members)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cairn_core::node::condition::Condition;

    use super::*;

    #[test]
    fn each_mode_has_a_case_or_a_reason() {
        let mut covered: BTreeSet<&str> =
            Case::all().iter().flat_map(|case| case.sickness.modes()).copied().collect();
        for (mode, _) in NOT_HELD {
            assert!(covered.insert(mode), "{mode} has a case, and needs no reason");
        }
        assert_eq!(covered, BTreeSet::from_iter(Condition::all_names()));
    }
}
