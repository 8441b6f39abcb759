//! The cases, and the modes that each must produce.
//!
//! Invariant: each mode of the server has either a fault or a reason in the test below.

use std::fmt;

use clap::ValueEnum;

use crate::scenario::parity::site::SICK;

/// A fault of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sickness {
    /// The member is killed.
    Kill,
    /// The member restarts, and then each other member.
    Rolling,
    /// The member is cut off from its peers.
    Cut,
    /// The member has its peer connections refused.
    Refused,
    /// The member has a link that is too slow for the writes.
    SlowLink,
    /// The member has only its reserve of space.
    Reserve,
    /// The member has no space for its database.
    FlushFails,
    /// The member has space only for the rest of its log.
    Exhausted,
    /// The member has a full disk.
    DiskFull,
    /// The member has syncs that hang.
    Sync,
    /// The member has syncs that hang, and receives 3 MB.
    SyncBacklog,
    /// The member has a database whose syncs hang.
    FlushHangs,
    /// The member has disk reads that hang.
    ReadsHang,
    /// The member has disk reads that hang, and its keys in memory.
    ScrubHangs,
    /// The member loses its database, and has a slow link.
    Repair,
    /// The member hangs at the end of a repair.
    RepairHangs,
    /// The member loses its volume, and has a slow link.
    Wipe,
    /// The member loses the end of its log, and its peers.
    LogCut,
    /// The member receives a slow snapshot after a partition.
    Snapshot,
    /// The member receives a slow snapshot after a restart.
    SnapshotRestart,
    /// The member hangs before it installs a snapshot.
    InstallHangs,
    /// The member hangs after it installs a snapshot.
    RecordHangs,
    /// The member is replaced by a learner.
    Learner,
    /// The member is replaced by a learner, which is replaced too.
    LearnerRemoved,
    /// The member is replaced by a shadow among members of etcd.
    Shadow,
    /// The member is cut off from peers that run etcd.
    Transition,
    /// The member diverges from peers that run etcd.
    Diverged,
}

impl Sickness {
    /// Returns the modes that Cairn must report meanwhile.
    pub(super) fn modes(self) -> &'static [&'static str] {
        match self {
            Self::Cut => &["cut_off"],
            Self::Refused => &["no_quorum"],
            Self::SlowLink => &["behind"],
            Self::Reserve => &["disk_on_reserve"],
            Self::FlushFails => &["disk_full"],
            Self::Exhausted => &["disk_exhausted"],
            Self::DiskFull => &["disk_exhausted"],
            Self::Sync => &["log_hangs"],
            Self::SyncBacklog => &["log_hangs"],
            Self::FlushHangs => &["apply_lags", "apply_hangs"],
            Self::ReadsHang => &["fetch_hangs", "loop_blocked"],
            Self::ScrubHangs => &["read_hangs"],
            Self::Repair => &["database_lost", "log_under_repair", "unlisted"],
            Self::RepairHangs => &["database_catching_up", "replaying_log"],
            Self::Wipe => &["log_lost"],
            Self::LogCut => &["log_incomplete"],
            Self::Snapshot => &["far_behind"],
            Self::InstallHangs => &["installing_snapshot"],
            Self::RecordHangs => &["recording_snapshot"],
            Self::Learner => &["learner"],
            Self::LearnerRemoved => &["learner"],
            Self::Shadow => &["shadow"],
            Self::Transition => &["transition"],
            Self::Diverged => &["diverged"],
            Self::Kill | Self::Rolling | Self::SnapshotRestart => &[],
        }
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

    /// Returns whether all cells compare the servers in this case.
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

    /// The modes in which one member of three or five cannot stay while the others serve.
    const NOT_HELD: [(&str, &str); 9] = [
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
