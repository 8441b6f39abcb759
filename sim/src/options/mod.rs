//! The options of a run, drawn once from its seed.
//!
//! Each run has some faults often, some rarely and some never, which makes rare combinations more likely
//! (swarm testing). Changing the order or number of draws changes the meaning of every seed, so a new option
//! should use its own derived generator.

mod limits;
mod route;
mod selection;

use std::time::Duration;

use bytes::Bytes;
use cairn_core::command::{Command, CommandId};
use cairn_core::disk::{BLOCK, SECTOR};
use cairn_core::error::Error;
use cairn_core::etcd_release::EtcdRelease;
use cairn_core::node::Config;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;
use cairn_core::wal::WalOptions;

pub use self::limits::Limits;
pub use self::route::{Detour, Route};
pub use self::selection::{OpId, Selection};
use crate::disk::Engine;
use crate::fault::Weights;
use crate::planted::Bug;
use crate::random::{pick, sometimes};
use crate::time::{Latency, MS, SECOND};

/// The nominal duration of the faults on a route. Upgrades are due in the first half.
const UPGRADE_SECONDS: u64 = 6;
/// One seed in this many keeps its load and its limits on a route.
const FULL_SIZE_ONE_IN: u64 = 8;

/// The relative probability of each kind of request.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Mix {
    pub put: u64,
    pub txn: u64,
    pub delete: u64,
    pub range: u64,
    pub stale: u64,
    pub history: u64,
    pub lease: u64,
    pub compact: u64,
    pub hash: u64,
    pub admin: u64,
}

impl Mix {
    /// Draws weights that omit about half of the kinds, and give the others similar shares.
    fn draw_even(rng: &mut Rng) -> Self {
        let [txn, delete, range, stale, history, lease, compact, hash, admin] =
            [20, 20, 20, 5, 5, 30, 5, 2, 5].map(|max| sometimes(rng, max));
        Self { put: 15, txn, delete, range, stale, history, lease, compact, hash, admin }
    }
}

/// The point from which a run continues with other randomness. The options stay the same, and so do the events that
/// are already scheduled and the election timeouts of running members.
#[derive(Clone, Copy, Debug)]
pub struct Branch {
    /// The number of the first event with other randomness. Events are counted from 1.
    pub event: u64,
    /// Distinguishes the branches at one event.
    pub number: u64,
}

/// The options of a run. Times are in nanoseconds. Fields without a comment are passed to each node's
/// [`Config`].
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Options {
    pub seed: u64,
    /// Prints the trace.
    pub verbose: bool,
    /// The injected bug that this run should find.
    pub bug: Option<Bug>,
    /// The faults and operations to include.
    pub selection: Selection,
    /// Where the run leaves the course of its seed.
    pub branch: Option<Branch>,
    /// The detours of a run of the guided search. They replace `fault_duration`.
    pub detours: Vec<Detour>,
    /// Whether the report lists the moments for the search after the last detour.
    pub observed: bool,
    /// Clients give up early, and no fault floods a member with requests.
    pub is_miniature: bool,
    /// Whether some seeds run a scripted scenario in the recovery phase.
    pub scripted: bool,
    /// The initial number of members.
    pub members: usize,
    /// The duration of the first phase, in which faults are injected and clients send requests.
    pub fault_duration: u64,

    /// The number of v3 clients.
    pub clients: usize,
    /// Some clients run scripts such as locks and list appends, instead of independent requests.
    pub scripts: bool,
    /// The number of v2 clients.
    pub v2_clients: usize,
    /// The number of clients that exercise authentication. The first is the administrator. In a transition,
    /// contenders for the lock join them.
    pub auth_clients: usize,
    /// A client raises alarms, takes snapshots and starts downgrades.
    pub maintenance: bool,
    /// The number of watchers.
    pub watchers: usize,
    /// The number of distinct keys.
    pub keys: u64,
    /// The maximum padding of a value.
    pub value_bytes: u64,
    /// When the cluster starts to compress: at its founding if this is 0, and otherwise by the operator's command.
    pub compresses_from: Option<u64>,
    /// The weights of the request kinds.
    pub mix: Mix,
    /// A client's pause between two requests.
    pub think: Latency,

    /// The latency of a peer message.
    pub network: Latency,
    /// Some links have a higher latency than others.
    pub far_links: bool,
    /// During the faults, the databases of a third of the members are slower than the clients.
    pub backlogs: bool,
    /// The probability that a message is lost, per thousand.
    pub loss: u64,
    /// The probability that a message is duplicated, per thousand.
    pub duplicate: u64,
    /// The probability that a message or its copy is held across restarts and elections, per thousand.
    pub stragglers: u64,
    /// The duration of a log job, a compaction batch or a prefetch.
    pub append: Latency,
    /// The duration of a storage job, a background read or a background job.
    pub flush: Latency,
    /// The percentage of the database's reads that miss the page cache.
    pub cache_misses: u64,
    /// The duration of a snapshot transfer.
    pub transfer: Latency,
    /// The time until an event loop notices an input.
    pub process: Latency,
    /// The latency of a report from another thread to the event loop.
    pub feedback: Latency,

    /// The mean time between two random faults.
    pub fault_interval: u64,
    /// The usual maximum duration of a fault.
    pub outage: u64,
    /// The weights of the fault kinds.
    pub faults: Weights,
    /// The maximum drift of a clock, in millionths.
    pub drift: u64,
    /// The probability that a crash is also a power loss, in percent.
    pub power_loss: u64,
    /// A power loss may garble a sector that is being written.
    pub garble: bool,
    /// Faults may damage durable data. Old disk images are kept for rollbacks.
    pub damage: bool,
    /// The nemesis provokes rare activities and targets them with faults.
    pub rare_states: bool,
    /// The time from damage until the operator inspects the member.
    pub inspection_delay: u64,
    /// The minimum time from the replacement of a member until the next damage.
    pub damage_interval: u64,
    /// The operator makes random membership changes.
    pub membership_changes: bool,
    /// The longest pause between two of them.
    pub change_interval: u64,
    /// The members start as an older version and are upgraded one at a time.
    pub upgrade: bool,
    /// The run starts in a transition, and some members simulate etcd until they are converted.
    pub transition: bool,
    /// The members route messages around broken links.
    pub can_relay: bool,

    /// The storage engine.
    pub engine: Engine,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The number of rows in a compaction batch.
    pub compact_rows: usize,
    /// The limits of the event loop.
    pub limits: Limits,
    pub snapshot_count: u64,
    pub catchup_entries: u64,
    pub flush_entries_max: usize,
    pub flush_age_max: Duration,
    pub inline_rows_max: usize,
    pub election_ticks: usize,
    pub heartbeat: Duration,
    pub pre_vote: bool,
    pub quota_bytes: Option<u64>,
    pub watch_progress_interval: Duration,
    pub learners_max: usize,
}

impl Options {
    /// Draws the options of a seed, for `seconds` simulated seconds of faults.
    pub fn draw(seed: u64, seconds: u64) -> Self {
        let rng = &mut Rng::derive(seed, &[0x0971]);
        let members = pick(rng, &[1, 1, 2, 3, 3, 3, 3, 5]);
        let latency = pick(rng, &[1, 2, 5, 20]) * MS;
        let calm = rng.chance(1, 12);
        let damage = !calm && rng.chance(3, 5);
        let membership_changes = members > 1 && rng.chance(if damage { 3 } else { 4 }, 6);
        let clocks = rng.chance(1, 4);
        let faults = Weights::draw(rng, members, damage && (members != 2 || membership_changes), clocks);
        let engine = match rng.below(4) {
            // Damage to a log can make a repair of the database necessary, which only the production engine has.
            0 | 1 if !damage => Engine::Memory,
            0 | 2 => Engine::Tree { cache_bytes: 0 },
            _ => Engine::Tree { cache_bytes: 1 << 20 },
        };
        let mix = Mix {
            put: 20 + rng.below(40),
            txn: sometimes(rng, 30),
            delete: sometimes(rng, 15),
            range: 5 + rng.below(30),
            stale: sometimes(rng, 10),
            history: sometimes(rng, 10),
            lease: sometimes(rng, 15),
            compact: sometimes(rng, 6),
            hash: sometimes(rng, 3),
            admin: sometimes(rng, 2),
        };
        let disk = pick(rng, &[1, 1, 3, 30]) * MS;
        let limits = Limits::draw(seed);
        let drawn = Self {
            seed,
            verbose: false,
            bug: None,
            selection: Selection::default(),
            branch: None,
            detours: Vec::new(),
            observed: false,
            can_relay: true,
            is_miniature: false,
            outage: 3 * SECOND,
            scripted: true,
            members,
            fault_duration: seconds * SECOND,
            clients: 1 + rng.below(8) as usize,
            scripts: rng.chance(2, 3),
            watchers: rng.below(6) as usize,
            keys: pick(rng, &[1, 3, 10, 40]),
            value_bytes: pick(rng, &[4, 20, 300, 3000]),
            think: Latency {
                min: MS / 10,
                max: pick(rng, &[5, 30, 150]) * MS,
                outliers: 20,
                outlier_max: 3 * SECOND,
            },
            network: Latency {
                min: latency / 10,
                max: latency,
                outliers: sometimes(rng, 100),
                outlier_max: pick(rng, &[50, 400, 3000]) * MS,
            },
            loss: if calm { 0 } else { sometimes(rng, 120) },
            duplicate: if calm { 0 } else { sometimes(rng, 200) },
            stragglers: if calm { 0 } else { pick(&mut Rng::derive(seed, &[0x57a6]), &[0, 100, 500, 1000]) },
            append: Latency { min: MS / 20, max: disk, outliers: sometimes(rng, 20), outlier_max: 800 * MS },
            flush: Latency {
                min: MS / 5,
                max: disk * 5,
                outliers: sometimes(rng, 100),
                outlier_max: 3 * SECOND,
            },
            cache_misses: pick(&mut Rng::derive(seed, &[0xc01d]), &[0, 5, 30, 100]),
            transfer: Latency {
                min: MS,
                max: 100 * MS,
                outliers: sometimes(rng, 300),
                outlier_max: 4 * SECOND,
            },
            process: Latency { min: 1_000, max: 200_000, outliers: 10, outlier_max: 5 * MS },
            feedback: Latency { min: 0, max: 100_000, outliers: sometimes(rng, 100), outlier_max: 50 * MS },
            fault_interval: if calm { u64::MAX / 4 } else { pick(rng, &[300, 1000, 3000]) * MS },
            faults,
            mix,
            drift: if rng.chance(1, 2) { 100_000 } else { 0 },
            engine,
            garble: rng.chance(1, 2),
            damage,
            rare_states: false,
            inspection_delay: 5 * SECOND,
            damage_interval: 3 * SECOND,
            far_links: rng.chance(1, 4),
            // A short run fills only small queues.
            backlogs: !calm && limits.log_bytes_max <= 4 << 10 && Rng::derive(seed, &[0xbac1]).chance(2, 3),
            membership_changes,
            change_interval: pick(&mut Rng::derive(seed, &[0xc4a9]), &[200 * MS, SECOND, 4 * SECOND]),
            segment_bytes: pick(rng, &[8 << 10, 64 << 10, 16 << 20]),
            compact_rows: pick(rng, &[2, 10, 100]),
            power_loss: rng.below(101),
            snapshot_count: pick(rng, &[5, 20, 200, 10_000]),
            catchup_entries: pick(rng, &[1, 10, 100, 5_000]),
            flush_entries_max: pick(rng, &[4, 50, 1000, 50_000]),
            flush_age_max: Duration::from_millis(pick(rng, &[20, 500, 10_000])),
            inline_rows_max: pick(rng, &[1, 3, 512]),
            election_ticks: pick(rng, &[5, 10, 10]),
            heartbeat: Duration::from_millis(pick(rng, &[50, 100, 100])),
            pre_vote: !rng.chance(1, 8),
            quota_bytes: if rng.chance(1, 8) { Some(pick(rng, &[40_000, 2 << 20])) } else { Some(2 << 30) },
            watch_progress_interval: Duration::from_millis(pick(rng, &[100, 1000, 600_000])),
            learners_max: pick(rng, &[1, 1, 2]),
            limits,
            upgrade: Rng::derive(seed, &[0x7570]).chance(1, 8),
            transition: false,
            compresses_from: match seed % 8 {
                2 => Some(0),
                6 => Some(Rng::derive(seed, &[0x7a69]).below(seconds * SECOND + 1)),
                _ => None,
            },
            maintenance: Rng::derive(seed, &[0x3a17]).chance(1, 8),
            v2_clients: if Rng::derive(seed, &[0x7632]).chance(1, 4) { 3 } else { 0 },
            auth_clients: if Rng::derive(seed, &[0x6175]).chance(1, 4) { 4 } else { 0 },
        };
        let drawn = if drawn.limits.large_values { drawn.with_large_values() } else { drawn };
        // The model lacks a transition's refusal of v2 writes.
        let may_convert = drawn.membership_changes && !drawn.upgrade && drawn.v2_clients == 0;
        let drawn = Self { transition: may_convert && Rng::derive(seed, &[0xe7cd]).chance(1, 2), ..drawn };
        let rare = Rng::derive(seed, &[0x4a4e]).chance(2, 3);
        if rare && !calm && members > 1 { drawn.with_rare_states() } else { drawn }
    }

    /// Returns the options of a run of the guided search.
    pub fn of_route(route: &Route) -> Self {
        let drawn = Self::draw(route.seed, UPGRADE_SECONDS);
        let drawn = Self { detours: route.detours.clone(), scripted: false, ..drawn };
        if route.seed.is_multiple_of(FULL_SIZE_ONE_IN) { drawn } else { drawn.in_miniature() }
    }

    /// Uses a light load, small limits and short outages, so that more happens per event.
    fn in_miniature(mut self) -> Self {
        let rng = &mut Rng::derive(self.seed, &[0x3141]);
        self.is_miniature = true;
        // The detours bring most of the faults.
        (self.fault_interval, self.rare_states) = (3 * SECOND, false);
        self.clients = 2 + rng.below(2) as usize;
        self.think = Latency { min: MS, max: pick(rng, &[100, 300]) * MS, outliers: 0, outlier_max: 0 };
        (self.watchers, self.v2_clients) = (self.watchers.min(1), self.v2_clients.min(1));
        (self.value_bytes, self.limits.large_values) = (pick(rng, &[20, 300, 3000]), false);
        (self.segment_bytes, self.flush_entries_max, self.limits.apply_rows_max) = (8 << 10, 4, 2);
        (self.snapshot_count, self.catchup_entries) = (5, pick(rng, &[1, 1, 10]));
        (self.heartbeat, self.election_ticks) = (Duration::from_millis(100), 5);
        self.limits.lessor.checkpoint_interval = Duration::from_secs(2);
        self.mix = Mix::draw_even(rng);
        (self.outage, self.change_interval) = (SECOND, self.change_interval.min(SECOND));
        self.backlogs = rng.chance(1, 2);
        if self.backlogs {
            // A few values fill each queue.
            self.limits = self.limits.with_backlog(256 + self.value_bytes as usize);
        }
        self
    }

    /// Replaces the options that may change during a run: latencies, rates of faults and the mix of requests.
    pub(crate) fn redraw_rates(&mut self, rng: &mut Rng) {
        let other = Self::draw(rng.next_u64(), 0);
        (self.network, self.append, self.flush) = (other.network, other.append, other.flush);
        (self.transfer, self.feedback) = (other.transfer, other.feedback);
        (self.loss, self.duplicate, self.power_loss) = (other.loss, other.duplicate, other.power_loss);
        self.limits.lost_heads = other.limits.lost_heads;
        if self.is_miniature {
            self.mix = Mix::draw_even(rng);
        }
    }

    /// Uses large values and no compaction, so that watchers have a large history to catch up on.
    fn with_large_values(mut self) -> Self {
        self.value_bytes = 60_000;
        self.clients = self.clients.min(4);
        self.watchers = self.watchers.max(3);
        self.inline_rows_max = self.inline_rows_max.min(3);
        self.mix.compact = 0;
        self.quota_bytes = Some(2 << 30);
        self
    }

    /// Makes rare activities more frequent. The log is trimmed early, and damage is always targeted and is
    /// repaired quickly, so that more of it fits into a run.
    fn with_rare_states(mut self) -> Self {
        self.rare_states = true;
        self.catchup_entries = self.catchup_entries.min(10);
        self.snapshot_count = self.snapshot_count.min(20);
        self.faults.restrict_damage_to_targeted();
        self.inspection_delay = SECOND;
        self.damage_interval = SECOND / 2;
        self
    }

    /// Returns the options for three members without faults, at about `operations` requests per second.
    pub fn steady(seed: u64, seconds: u64, operations: u64) -> Self {
        let clients = 5;
        let think = Latency { min: 0, max: 2 * SECOND * clients / operations, outliers: 0, outlier_max: 0 };
        let quick = |max: u64| Latency { min: MS / 10, max, outliers: 0, outlier_max: 0 };
        Self {
            members: 3,
            clients: clients as usize,
            scripts: false,
            watchers: 2,
            keys: 40,
            value_bytes: 300,
            think,
            network: quick(2 * MS),
            loss: 0,
            duplicate: 0,
            stragglers: 0,
            append: quick(MS),
            flush: quick(5 * MS),
            cache_misses: 0,
            process: quick(MS / 5),
            feedback: quick(MS / 5),
            fault_interval: u64::MAX / 4,
            faults: Weights::none(),
            engine: Engine::Tree { cache_bytes: 1 << 20 },
            far_links: false,
            backlogs: false,
            damage: false,
            rare_states: false,
            mix: Mix {
                put: 40,
                txn: 10,
                delete: 5,
                range: 30,
                stale: 5,
                history: 3,
                lease: 5,
                ..Mix::default()
            },
            membership_changes: false,
            segment_bytes: 1 << 20,
            compact_rows: 100,
            snapshot_count: 10_000,
            catchup_entries: 5_000,
            flush_entries_max: 50_000,
            flush_age_max: Duration::from_secs(10),
            inline_rows_max: 512,
            election_ticks: 10,
            heartbeat: Duration::from_millis(100),
            pre_vote: true,
            quota_bytes: Some(2 << 30),
            watch_progress_interval: Duration::from_secs(600),
            limits: Limits::server_defaults(),
            upgrade: false,
            transition: false,
            maintenance: false,
            v2_clients: 0,
            auth_clients: 0,
            ..Self::draw(seed, seconds)
        }
    }

    /// Removes the outliers from all latencies except the clients' pauses.
    pub(crate) fn disable_latency_outliers(&mut self) {
        let Self { network, append, flush, transfer, process, feedback, .. } = self;
        for latency in [network, append, flush, transfer, process, feedback] {
            latency.outliers = 0;
        }
    }

    pub(crate) fn election_timeout(&self) -> u64 {
        self.heartbeat.as_nanos() as u64 * self.election_ticks as u64
    }

    /// Returns whether the workload can reach the quota.
    pub(crate) fn has_small_quota(&self) -> bool {
        self.quota_bytes.is_some_and(|bytes| bytes < 1 << 30)
    }

    /// Returns whether the leader must clear NOSPACE once the faults have ended.
    pub(crate) fn disarms_itself(&self) -> bool {
        self.limits.auto_defrag.is_some() && !self.has_small_quota() && !self.upgrade
    }

    /// Returns when a founder is upgraded, in a run with an upgrade.
    pub(crate) fn upgrade_time(&self, id: MemberId) -> u64 {
        Rng::derive(self.seed, &[0x7570, id.0]).below(self.fault_duration / 2 + 1)
    }

    /// Returns for how long a member that is created in a transition simulates etcd.
    pub(crate) fn etcd_duration(&self, id: MemberId) -> u64 {
        let rng = &mut Rng::derive(self.seed, &[0xe7cd, id.0]);
        if rng.chance(1, 3) { 0 } else { rng.below(self.fault_duration / 2 + 1) }
    }

    /// Returns whether the operator leaves a cluster without etcd unfinished while the faults last. Members then keep
    /// returning to etcd, and each request to finish must fail.
    pub(crate) fn keeps_way_back(&self) -> bool {
        Rng::derive(self.seed, &[0xbac4]).chance(1, 2)
    }

    /// Returns when a member of a transition stops serving, if it runs Cairn by then. Half of the runs have no
    /// stop, because a stop delays the finish.
    pub(crate) fn stop_time(&self, id: MemberId) -> Option<u64> {
        let rng = &mut Rng::derive(self.seed, &[0x5709, id.0]);
        let stops = Rng::derive(self.seed, &[0x5709]).chance(1, 2) && rng.chance(2, 3);
        stops.then(|| rng.below(self.fault_duration + 1))
    }

    pub(crate) fn wal(&self) -> WalOptions {
        WalOptions { segment_bytes: self.segment_bytes, block_bytes: self.block_bytes(), fsync: true }
    }

    /// Returns the size of the log's blocks. Small segments keep room for several appends.
    pub(crate) fn block_bytes(&self) -> u64 {
        if self.segment_bytes > 8 << 10 { BLOCK } else { SECTOR }
    }

    /// Returns the configuration of a member's node.
    pub fn config(&self, member_id: MemberId, cluster_id: u64, boot: u64, name: &str) -> Config {
        let mut config = Config::new(member_id, cluster_id, boot, self.seed);
        config.name = name.to_owned();
        config.client_urls = vec![format!("http://{name}:2379")];
        config.snapshot_count = self.snapshot_count;
        config.catchup_entries = self.catchup_entries;
        config.flush_entries_max = self.flush_entries_max;
        config.flush_age_max = self.flush_age_max;
        config.inline_rows_max = self.inline_rows_max;
        config.election_ticks = self.election_ticks;
        config.heartbeat = self.heartbeat;
        config.pre_vote = self.pre_vote;
        config.quota_bytes = self.quota_bytes;
        config.watch_progress_interval = self.watch_progress_interval;
        config.learners_max = self.learners_max;
        config.etcd_encoder = encode_for_etcd;
        self.limits.configure(&mut config);
        config.uses_relays = self.can_relay;
        config
    }
}

/// The simulated entry of etcd is the command in Cairn's format, which gives the model its original ID.
fn encode_for_etcd(
    command: &Command,
    request_id: u64,
    _minor: u64,
    _rules: Option<EtcdRelease>,
) -> Result<Bytes, Error> {
    Ok(Command { id: CommandId::of_etcd(request_id), ..command.clone() }
        .encode_with_etcd_entry(&command.encode()))
}
