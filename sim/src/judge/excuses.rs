//! The table of all cases in which a run of either simulation demands less, or leaves a fault out.

/// Defines the enum and its table. A row says what is not demanded, when that ends, and which sentence allows it.
macro_rules! excuses {
    ($($name:ident { waives: $waives:literal, until: $until:literal, basis: $basis:expr, })*) => {
        /// A reason to demand less.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Excuse { $(#[doc = concat!("Waives ", $waives, ".")] $name,)* }

        impl Excuse {
            /// All rows, in order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the excuse's row.
            pub fn row(self) -> Row {
                match self { $(Self::$name => Row { waives: $waives, until: $until, basis: $basis },)* }
            }
        }
    };
}

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// What a run does not demand.
    pub waives: &'static str,
    /// When the demand returns.
    pub until: &'static str,
    /// A page, by its path from `docs`, and its words.
    pub basis: (&'static str, &'static str),
}

const GUARANTEES: &str = "guarantees.md";
const RECOVERY: &str = "internals/recovery.md";
/// A row that cites one of these guides is a limit of the simulation. The manual promises more.
const CORE_GUIDE: &str = "../sim/README.md";
const SERVERS_GUIDE: &str = "../sim/servers/README.md";
const MAJORITY: (&str, &str) = (GUARANTEES, "Writes and linearizable reads fail until a majority is back.");
const OTHER_PROGRAM: (&str, &str) =
    (GUARANTEES, "A member that runs etcd or an earlier release has the behaviour of that program.");
const WIPED_QUORUM: (&str, &str) = (GUARANTEES, "create an empty cluster if all of them are");

excuses! {
    // Service.
    NoQuorum {
        waives: "service under faults that leave no connected majority",
        until: "the audit has ended enough of these faults, one at a time",
        basis: MAJORITY,
    }
    HarmedMajority {
        waives: "all service in one audit",
        until: "the operator has repaired or recovered the cluster, right after that audit",
        basis: MAJORITY,
    }
    PartialPartition {
        waives: "service at all members but one",
        until: "the links form separate groups again",
        basis: (GUARANTEES, "A member that needs two relays to reach the leader does not serve."),
    }
    PendingKill {
        waives: "service at a member that a kill or a failed file operation may stop at any time",
        until: "the fault has ended",
        basis: (GUARANTEES, "| A minority of the members fails or is cut off | The cluster continues"),
    }
    SlowLink {
        waives: "service over a throttled link",
        until: "the audit has ended the throttling",
        basis: (GUARANTEES, "plus the network's and the disks' latency."),
    }
    NoRelayInTransition {
        waives: "service in a partial partition during a conversion",
        until: "the audit has healed the links",
        basis: ("from-etcd.md", "They do not repair damaged files, relay messages, shorten a failover"),
    }
    RepairPause {
        waives: "service at a damaged member",
        until: "one more minute has passed",
        basis: (RECOVERY, "The member then pauses for 2 to 60 s, and asks another peer."),
    }
    NoSpace {
        waives: "writes and logins, if they are refused for a lack of space",
        until: "a quorum of the volumes has space",
        basis: (GUARANTEES, "is raised when no quorum of running members with free space remains"),
    }
    FullStandIn {
        waives: "reads, while the majority needs a member whose reserve is too small for its backlog",
        until: "the audit has made space on that volume",
        basis: ("alarms.md", "the full member falls behind and cannot stand in for a failed voter."),
    }
    OutgrownVolume {
        waives: "service on a volume that the load has filled, if its member advises a larger one",
        until: "the operator has enlarged the volume, at once",
        basis: ("alarms.md", "Enlarge each full volume, or remove other programs' files from it."),
    }
    Quota {
        waives: "writes under a small quota, if they are refused for a lack of space",
        until: "the operator has compacted and disarmed the alarm, within the audit",
        basis: ("alarms.md", "when you or `--auto-defrag` disarm it"),
    }
    AlarmOfQuota {
        waives: "full disks as the cause of NOSPACE, under a small quota",
        until: "the next alarm",
        basis: ("alarms.md", "The bytes in use have reached a member's `--quota-backend-bytes`"),
    }
    FormerlyFull {
        waives: "in the core's simulation, that the disks behind an alarm are still full, and that a stepped clock counts silent voters correctly",
        until: "the faults have ended, and the audits begin",
        basis: ("alarms.md", "No quorum of running members has free disk space."),
    }
    NoRelay {
        waives: "a scenario of the core with fewer than three voters, or without faults, pre-vote or short round trips",
        until: "the final checks",
        basis: (GUARANTEES, "The promise needs `--pre-vote`"),
    }
    OtherVoters {
        waives: "the rest of a scenario of the core, once a membership change of the operator takes effect",
        until: "the next scenario, or the final checks",
        basis: (GUARANTEES, "While a majority of the voters is healthy and connected through at most one relay"),
    }
    StoppedLeader {
        waives: "service while a member that has stopped serving leads, and its log lacks the entries that the others need",
        until: "the cut-off minority is back",
        basis: (RECOVERY, "a member that is further behind must wait for another leader."),
    }
    EarlyRequest {
        waives: "the success of an application's request",
        until: "three election timeouts have passed since the fault",
        basis: (GUARANTEES, "no request fails that begins more than three election timeouts after the fault."),
    }
    ForgottenGrace {
        waives: "the grace period of a lease, after two further faults or actions and the end of a process",
        until: "the next outage",
        basis: (SERVERS_GUIDE, "The judge does not know which members remember a grace period."),
    }
    UnrecordedChange {
        waives: "the check of a response whose revision no watcher received before the cluster was lost",
        until: "the recovery, after which the ledger's keys are checked",
        basis: (SERVERS_GUIDE, "A response cannot be checked if the cluster is lost before a watcher has recorded its revision."),
    }

    // Exits.
    Removed {
        waives: "a running server",
        until: "the host is added again",
        basis: ("refusals.md", "and was removed from the cluster"),
    }
    Joining {
        waives: "the start of a new member",
        until: "the member has served",
        basis: (RECOVERY, "If no peer responds, it exits with `cannot fetch cluster info from peer urls`."),
    }
    VoterBesideEtcd {
        waives: "the start of a member that was added to a conversion as a voter",
        until: "the operator has replaced the member",
        basis: ("shadow.md", "joins a running cluster of etcd 3.4 to 3.7 as a learner."),
    }
    FailedOperation {
        waives: "a running server or a successful tool, and the removal of temporary files",
        until: "the process whose file operation has failed is gone",
        basis: (GUARANTEES, "| A write or sync of the log fails | The member exits. |"),
    }
    NoSpaceToStart {
        waives: "the first start, a repair, a defragmentation or an offline tool on a volume without space",
        until: "the volume has space",
        basis: ("damage.md", "Its disk needs room for a second copy of the database."),
    }
    Wiped {
        waives: "a running server",
        until: "the operator has replaced the member",
        basis: (GUARANTEES, "each exits with `has already been bootstrapped` if a peer that knows it answers at its start."),
    }
    BeyondRepair {
        waives: "a running server, after the loss of a file of its log, after damage in a conversion, or with a database from before its healing",
        until: "the operator has healed or replaced the member",
        basis: (RECOVERY, "A member also exits, with the advice to replace or salvage it, in these cases:"),
    }
    DamagedAlone {
        waives: "a running server that is damaged, and may know of no other voter",
        until: "the operator has replaced or recovered the member",
        basis: (GUARANTEES, "otherwise it exits and names the file and `cairnctl salvage`."),
    }
    DamagedOnlyMember {
        waives: "writes and the final state of a cluster of one damaged member, which must still reply, and never wrongly",
        until: "the member has opened its files intact, which the core's simulation awaits for 90 s",
        basis: (GUARANTEES, "Without peers, it raises an alarm and serves only reads of intact data."),
    }
    FrozenAtStop {
        waives: "the exit after SIGTERM",
        until: "the process is neither paused nor blocked by its disk",
        basis: (GUARANTEES, "A frozen process or a dead host cannot react."),
    }

    // Recoveries and tools.
    UnfitRemains {
        waives: "the success of a tool on a member that is damaged, or has not served as a voter",
        until: "the operator has tried a salvage, and then a restore",
        basis: ("refusals.md", "Use another member, or run `cairnctl salvage`."),
    }
    UnappliedByEtcd {
        waives: "a takeover after etcd was killed, if the dry run reports a request that only etcd can apply",
        until: "etcd has started once more, and has stopped in good order",
        basis: (RECOVERY, "refuses unapplied entries that only etcd can apply exactly."),
    }
    MissingVoters {
        waives: "the keys that were acknowledged after the survivors were last known to have synced everything",
        until: "the new cluster has started",
        basis: ("snapshots.md", "so they may have acknowledged writes that no survivor has."),
    }
    UnflushedKeys {
        waives: "the keys that only a log has, if that log is damaged or left behind",
        until: "the new cluster has started",
        basis: ("snapshots.md", "The database of a running or killed member may lack the last ten seconds of writes."),
    }
    DamagedBlocks {
        waives: "30 keys or their values for each damaged block of the database, and the v2 store",
        until: "the new cluster has started",
        basis: ("damage.md", "creates a member of a new cluster from the readable part of a data directory"),
    }
    DestroyedRemains {
        waives: "the keys of a member whose database is lost or outdated, or is damaged along with its log",
        until: "the new cluster has started",
        basis: (RECOVERY, "Only the numbers of lost entries are known, so the findings cannot list their keys."),
    }
    UnarchivedEntries {
        waives: "the archive's points before its first base, and around faults that spare no voter, a membership change, a flood or the loss of the cluster",
        until: "the archive has a later point",
        basis: ("backup.md", "If no member still has all unarchived entries, a new timeline follows a gap"),
    }

    // Faults that are left out.
    WipedQuorum {
        waives: "a wipe that no peer could recognise, and requests to a wiped founder",
        until: "all members have joined, and no other member is wiped",
        basis: WIPED_QUORUM,
    }
    SecondDamage {
        waives: "damage beside other damage, or damage that leaves no intact majority, in the core's simulation",
        until: "the damaged member is repaired or replaced",
        basis: MAJORITY,
    }
    EndRecord {
        waives: "the loss of both a log's batches and their record",
        until: "the damaged file is replaced",
        basis: (GUARANTEES, "A disk that loses both the last synced batches of the log and"),
    }
    WarmCaches {
        waives: "cache misses, while the core's simulation measures the costs of requests",
        until: "that measurement has ended",
        basis: ("internals/threads.md", "Every other read is a *job*, which runs on an immutable view"),
    }
    NewLearner {
        waives: "a fault that is aimed at a learner's start, in the core's seeds with damage",
        until: "the learner has started",
        basis: (CORE_GUIDE, "No fault is aimed at a learner's start in a seed with damage."),
    }
    OtherProgram {
        waives: "damage, power losses, full and failing disks, and the exit after SIGTERM",
        until: "the member runs this release",
        basis: OTHER_PROGRAM,
    }
    OtherOrigin {
        waives: "the rules for locks, the grace period of leases, and that the alarm of full disks ends by itself",
        until: "the end of a run that began with another program",
        basis: OTHER_PROGRAM,
    }

    // Faults of etcd.
    EtcdExit {
        waives: "a running server",
        until: "the service manager has restarted etcd",
        basis: OTHER_PROGRAM,
    }
    EtcdHungDisk {
        waives: "service while a disk of etcd hangs",
        until: "the audit has ended the fault",
        basis: OTHER_PROGRAM,
    }
    EtcdCongestion {
        waives: "the bound for service while all members run etcd",
        until: "ten more minutes have passed",
        basis: OTHER_PROGRAM,
    }
    EtcdSilentConnection {
        waives: "a silenced connection between two members of etcd, or under a snapshot of etcd",
        until: "the snapshot has hung for ten seconds",
        basis: OTHER_PROGRAM,
    }
    EtcdStaleRead {
        waives: "the check of a read",
        until: "a second has passed since the election of etcd's only voter",
        basis: OTHER_PROGRAM,
    }
    EtcdWriteOverQuota {
        waives: "that a write which is refused with NOSPACE has no effect",
        until: "the request cannot reach a member of etcd",
        basis: OTHER_PROGRAM,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::Excuse;

    #[test]
    fn the_manual_has_the_sentence_behind_each_excuse() {
        let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        for excuse in Excuse::ALL {
            let (page, sentence) = excuse.row().basis;
            let text = std::fs::read_to_string(manual.join(page)).unwrap();
            let text = Vec::from_iter(text.split_whitespace()).join(" ");
            assert!(text.contains(sentence), "{excuse:?}: {page} does not say {sentence:?}");
        }
    }
}
