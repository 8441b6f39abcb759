//! Everything that a seed decides before its run. Each mode, fault and action is drawn independently of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use cairn_core::disk::BLOCK;
use cairn_core::rng::Rng;
use cairn_machine::Conditions;
use cairn_sim::Options;
use cairn_sim::fault::Fault;
use cairn_sim::random::{choose, pick};
use cairn_sim::time::{Latency, MS};

use crate::programs::{Programs, Server};

/// The time between two scheduled backups.
pub(crate) const BACKUP_SECONDS: u64 = 8;
/// No run has this many entries.
const SNAPSHOT_COUNT_MAX: u64 = 10_000;

/// Defines an enum with the list of its variants.
macro_rules! listed {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];
        }
    };
}

listed! {
    /// A setting that lasts for a whole run.
    Setting {
        Auth,
        Tls,
        V2,
        WalDir,
        AutoDefrag,
        AutoPromote,
        SmallQuota,
        SmallVolume,
        /// The volumes need free space to overwrite data.
        CopyOnWrite,
        ScheduledBackups,
        /// The members write a continuous archive to a bucket that has outages.
        Archive,
        CorruptionChecks,
        /// Clients abandon leases, and watch them expire.
        Leases,
        /// Clients compete at the lock service, and repeat their calls at other members.
        Locks,
        GrpcProxy,
        LeasingProxies,
        HttpProxy,
        /// Each member also advertises peer URLs that refuse connections or have no route.
        DeadPeerUrls,
        /// The cluster grows from one member.
        Grown,
        /// The cluster is restored from a snapshot before the first fault.
        Restored,
        /// The servers keep the sizes of their segments and queues, instead of running in miniature.
        FullSize,
    }
}

listed! {
    /// A state that a cluster enters and leaves during a run.
    State {
        SingleVoter,
        Learner,
        Restored,
        FullDisk,
        Damaged,
        SeveralDamaged,
        Wiped,
        Partitioned,
        Backlog,
        ClocksDiffer,
        PreviousRelease,
        Transition,
        BucketDown,
    }
}

listed! {
    /// An operator's action on a running cluster.
    Action {
        AddLearner,
        AddVoter,
        Remove,
        Restart,
        Defragment,
        SaveSnapshot,
        /// Stops a member, and runs an offline tool on its files.
        Inspect,
        /// Starts a second server on a member's directory.
        StartTwice,
        /// Writes megabytes at once.
        Flood,
        /// Follows the advice of members that have exited, and completes membership changes.
        Reconcile,
    }
}

listed! {
    /// A way to give up a cluster, and to create another from its remains.
    Recovery {
        Restore,
        Recover,
        Export,
        Salvage,
        ForceNewCluster,
        /// `utl backup`, followed by `--force-new-cluster`.
        CopyDirectory,
        CopyDatabase,
    }
}

listed! {
    /// Events that share one weight, so that their share of a run does not depend on their number.
    Group {
        Kill,
        Delay,
        Network,
        Disk,
        FullDisk,
        Damage,
        Wipe,
        Membership,
        Flood,
        Maintenance,
        Recovery,
        Accident,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Setting(Setting),
    State(State),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Fault(Fault),
    Action(Action),
    Recovery(Recovery),
    /// An outage with independent faults of all members, after which the operator restores the service.
    Accident,
}

/// The program that a host runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Release {
    #[default]
    Current,
    Previous,
    Etcd,
}

impl Setting {
    /// Returns among how many seeds one has the setting. Settings that take much CPU time are rarer.
    fn rarity(self) -> u64 {
        match self {
            Self::FullSize => 16,
            Self::Tls | Self::LeasingProxies | Self::DeadPeerUrls | Self::CopyOnWrite => 8,
            _ => 4,
        }
    }

    /// Returns whether etcd has the setting too, and needs no program of Cairn for it.
    fn is_common(self) -> bool {
        matches!(self, Self::Auth | Self::Tls | Self::WalDir | Self::Leases | Self::FullSize)
    }
}

impl Recovery {
    /// Returns whether the new cluster starts with `--force-new-cluster`.
    pub(crate) fn is_forced(self) -> bool {
        matches!(self, Self::ForceNewCluster | Self::CopyDirectory)
    }
}

impl Event {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        // Only the core's simulation knows which read belongs to the database.
        let faults = Fault::ALL.into_iter().filter(|fault| *fault != Fault::ReadMisdirected).map(Self::Fault);
        faults
            .chain(Action::ALL.iter().copied().map(Self::Action))
            .chain(Recovery::ALL.iter().copied().map(Self::Recovery))
            .chain([Self::Accident])
    }

    /// Returns whether etcd promises to survive the event, and gets it in the same way as Cairn.
    fn is_common(self) -> bool {
        match self {
            Self::Fault(Fault::RestartStorm) => false,
            Self::Fault(Fault::SlowDisk | Fault::StuckDisk)
            | Self::Action(Action::Restart | Action::Flood) => true,
            _ => matches!(self.group(), Group::Kill | Group::Delay | Group::Network),
        }
    }

    fn group(self) -> Group {
        match self {
            Self::Fault(fault) => Group::of(fault),
            Self::Action(Action::AddLearner | Action::AddVoter | Action::Remove | Action::Reconcile) => {
                Group::Membership
            }
            Self::Action(Action::Flood) => Group::Flood,
            Self::Action(_) => Group::Maintenance,
            Self::Recovery(_) => Group::Recovery,
            Self::Accident => Group::Accident,
        }
    }
}

impl Group {
    fn of(fault: Fault) -> Self {
        use Fault::*;

        match fault {
            Crash | CrashInDrain | CrashAtSync | CrashAll | RestartStorm => Self::Kill,
            Pause | SlowCpu | ClockStep | ClockStrobe | MoveLeader => Self::Delay,
            Partition | OneWay | NonTransitive | IsolateLeader | IsolateOne | Swizzle | Clog | Throttle
            | Reset | HalfOpen => Self::Network,
            SlowDisk | StuckDisk | SyncFails | ReadMisdirected => Self::Disk,
            FullDisk => Self::FullDisk,
            ReadFails | BitRot | WriteLost | WriteMisdirected | FileMissing | FileRenamedBack
            | FileTruncated | FileExtended | Rollback => Self::Damage,
            Wipe => Self::Wipe,
        }
    }

    /// Recoveries and accidents are rarer, because they take much CPU time.
    fn weight_max(self) -> u64 {
        match self {
            Self::Kill | Self::Disk => 16,
            Self::Network | Self::Damage => 12,
            Self::Delay | Self::Membership | Self::Flood | Self::Maintenance => 8,
            Self::FullDisk | Self::Accident => 6,
            Self::Wipe | Self::Recovery => 3,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) settings: BTreeSet<Setting>,
    pub(crate) voters: usize,
    /// The program of the first members.
    pub(crate) origin: Release,
    /// Whether the run compares Cairn with a single server of etcd, instead of causing random events.
    pub(crate) is_comparison: bool,
    /// Whether faults hit only a minority, which an application must not notice.
    pub(crate) spares_majority: bool,
    pub(crate) etcd: Option<PathBuf>,
    pub(crate) is_etcd_old: bool,
    /// Whether the operator prefers a takeover to a conversion.
    pub(crate) takes_over: bool,
    /// The number of faults and actions.
    pub(crate) events: u64,
    /// The flags of all members.
    pub(crate) flags: String,
    /// The flags that etcd lacks.
    pub(crate) cairn_flags: String,
    pub(crate) election_timeout: u64,
    snapshot_count: u64,
    pub(crate) volume_bytes: u64,
    /// The factor for amounts of data, relative to servers in miniature.
    pub(crate) scale: u64,
    pub(crate) conditions: Conditions,
    pub(crate) latency_max: u64,
    /// Only the options of the workloads are used.
    pub(crate) workload: Options,
    weights: Vec<u64>,
}

impl Plan {
    pub(crate) fn draw(seed: u64, programs: &Programs) -> Self {
        let rng = &mut Rng::derive(seed, &[0x91a4]);
        // A run of only one server is an ordinary run, whatever its seed.
        let kind = if programs.only.is_some() { 7 } else { seed % 8 };
        let is_etcd_old = kind == 3 && programs.old_etcd.is_some();
        let is_comparison = is_etcd_old || kind == 2 && programs.etcd.is_some();
        let origin = match kind {
            _ if programs.only == Some(Server::Etcd) => Release::Etcd,
            0 if programs.previous.is_some() => Release::Previous,
            1 if programs.etcd.is_some() => Release::Etcd,
            _ if is_comparison => Release::Etcd,
            _ => Release::Current,
        };
        let is_drawn = |setting: &Setting| match setting {
            _ if programs.only.is_some() && !setting.is_common() => false,
            _ if !is_comparison => rng.chance(1, setting.rarity()),
            Setting::Auth => rng.chance(3, 4),
            Setting::V2 => is_etcd_old && rng.chance(1, 4),
            Setting::WalDir => rng.chance(1, 2),
            Setting::FullSize => rng.chance(1, 8),
            _ => false,
        };
        let settings: BTreeSet<Setting> = Setting::ALL.iter().copied().filter(is_drawn).collect();
        let scale = if settings.contains(&Setting::FullSize) { 16 } else { 1 };
        let election_ms = pick(rng, &[1000, 2000]);
        let up_to = |max, outliers| Latency { min: max / 10, max, outliers, outlier_max: 50 * MS };
        let conditions = Conditions {
            cores: pick(rng, &[1, 1, 2]),
            preempt_one_in: pick(rng, &[4, 16, 64]),
            preemption: up_to(MS / 10, pick(rng, &[0, 0, 3])),
            sync: up_to(pick(rng, &[1, 3, 10]) * MS, pick(rng, &[0, 20])),
            garble: rng.chance(1, 2).then_some(BLOCK),
            window: pick(rng, &[128 << 10, 2 << 20]),
            copies_on_write: settings.contains(&Setting::CopyOnWrite),
            cache_misses: pick(&mut Rng::derive(seed, &[0xc01d]), &[None, Some(0), Some(30), Some(100)]),
            ..Conditions::default()
        };
        let workload = Options::draw(seed, 0);
        let snapshot_count = pick(rng, &[5, 20, SNAPSHOT_COUNT_MAX]);
        let [flags, cairn_flags] = draw_flags(rng, &settings, election_ms, snapshot_count, is_etcd_old);
        let spares_majority = kind == 4;
        let sizes: &[usize] = if spares_majority { &[3, 3, 5] } else { &[1, 2, 3, 3, 3, 3, 3, 5] };
        Self {
            voters: pick(rng, sizes),
            spares_majority,
            origin,
            is_comparison,
            etcd: if is_etcd_old { &programs.old_etcd } else { &programs.etcd }.clone(),
            is_etcd_old,
            takes_over: rng.chance(1, 2),
            events: 8 + rng.below(20),
            flags,
            cairn_flags,
            election_timeout: election_ms * MS,
            snapshot_count,
            volume_bytes: if settings.contains(&Setting::SmallVolume) {
                (if origin == Release::Current { scale } else { 32 }) * (32 << 20)
            } else {
                8 << 30
            },
            scale,
            conditions,
            latency_max: pick(rng, &[1, 1, 5]) * MS,
            workload: Options { value_bytes: workload.value_bytes.min(3000), ..workload },
            weights: draw_weights(rng, programs.only.is_some()),
            settings,
        }
    }

    /// Returns whether the members take no snapshot of their own, and keep their whole log.
    pub(crate) fn keeps_log(&self) -> bool {
        self.snapshot_count == SNAPSHOT_COUNT_MAX
    }

    pub(crate) fn has(&self, setting: Setting) -> bool {
        self.settings.contains(&setting)
    }

    pub(crate) fn choose(&self, rng: &mut Rng) -> Event {
        Event::all().nth(choose(rng, &self.weights)).expect("each event has a weight")
    }
}

/// Omits a third of the groups and a third of the events, which makes rare combinations of the others more likely.
fn draw_weights(rng: &mut Rng, only_common: bool) -> Vec<u64> {
    let draw = |group: &Group| (*group, (1 + rng.below(group.weight_max())) * u64::from(rng.chance(2, 3)));
    let groups = BTreeMap::from_iter(Group::ALL.iter().map(draw));
    let size = |group| Event::all().filter(|event| event.group() == group).count() as u64;
    let weight = |event: Event| 1000 * groups[&event.group()] / size(event.group());
    let is_allowed = |event: Event| !only_common || event.is_common();
    Event::all().map(|event| weight(event) * u64::from(rng.chance(2, 3) && is_allowed(event))).collect()
}

/// Returns the flags of both programs, and those of Cairn alone.
fn draw_flags(
    rng: &mut Rng,
    settings: &BTreeSet<Setting>,
    election_ms: u64,
    snapshot_count: u64,
    is_etcd_old: bool,
) -> [String; 2] {
    let heartbeat_ms = election_ms / 10;
    let mut both = format!(
        "--election-timeout={election_ms} --heartbeat-interval={heartbeat_ms} --snapshot-count={snapshot_count} --bcrypt-cost=4"
    );
    if !is_etcd_old {
        let (entries, rows) = (pick(rng, &[1, 10, 100]), pick(rng, &[3, 1000]));
        both += &format!(" --snapshot-catchup-entries={entries} --compaction-batch-limit={rows}");
        both += " --max-learners=2 --watch-progress-notify-interval=1s";
    }
    let mut own = format!(" --shadow-check-interval=2s --scrub-interval={}", pick(rng, &["3s", "1h"]));
    for setting in settings {
        match setting {
            Setting::Tls => both += " --auto-tls --peer-auto-tls",
            Setting::SmallQuota => both += " --quota-backend-bytes=1000000",
            Setting::V2 if is_etcd_old => both += " --enable-v2",
            Setting::V2 => own += " --enable-v2",
            Setting::AutoDefrag => own += " --auto-defrag",
            Setting::AutoPromote => own += " --auto-promote",
            Setting::ScheduledBackups => {
                own += &format!(" --backup-dir=/backups --backup-schedule={BACKUP_SECONDS}s --backup-keep=2")
            }
            Setting::CorruptionChecks => {
                own += " --corrupt-check-time=5s --feature-gates=InitialCorruptCheck=true"
            }
            _ => {}
        }
    }
    [both, own]
}
