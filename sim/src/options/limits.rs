//! The limits of a node's event loop, and the simulated cost of its work. Small limits make even a short run
//! split its work into many slices.

use std::time::Duration;

use cairn_core::lease::LessorOptions;
use cairn_core::node::{AutoCompaction, AutoDefrag, Config};
use cairn_core::rng::Rng;
use cairn_core::scheduler::{Budgets, DISK_SLOTS};
use cairn_core::types::MemberId;
use cairn_core::watch::WatchOptions;

use crate::random::pick;

/// The allowance per iteration for work that has no limit of its own: membership, timers and messages.
const WORK_SPARE: u64 = 40_000;
/// The number of client reads that one iteration may serve.
const READS_PER_ITERATION: u64 = 10;

/// The limits of a run. Fields without a comment are passed to each node's [`Config`].
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Limits {
    /// The simulated nanoseconds per unit of `cairn_core::work`.
    pub unit: u64,
    pub slice_work_max: u64,
    pub apply_rows_max: usize,
    pub request_bytes_max: usize,
    pub proposals_remembered: usize,
    pub requests_max: usize,
    pub requests_bytes_max: usize,
    pub unflushed_bytes_max: usize,
    pub flush_bytes_max: usize,
    pub log_bytes_max: usize,
    pub log_shared_bytes_max: usize,
    pub flush_appends_max: u64,
    pub inflight_appends_max: usize,
    pub health_interval: Duration,
    pub strict_reconfig: bool,
    pub auto_defrag: Option<AutoDefrag>,
    pub auto_compaction: Option<AutoCompaction>,
    pub watch: WatchOptions,
    pub lessor: LessorOptions,
    /// The budgets of each process's scheduler.
    pub reads: Budgets,
    /// Values have tens of kilobytes, and watchers start at the oldest revision.
    pub large_values: bool,
    /// A crash may destroy the newer of the database's two heads.
    pub lost_heads: bool,
}

impl Limits {
    /// Returns the server's default limits, but lets the membership change soon after a start.
    pub fn server_defaults() -> Self {
        let config = Config::new(MemberId(1), 1, 1, 1);
        Self {
            unit: 100,
            slice_work_max: config.slice_work_max,
            apply_rows_max: config.apply_rows_max,
            request_bytes_max: config.request_bytes_max,
            proposals_remembered: config.proposals_remembered,
            requests_max: config.requests_max,
            requests_bytes_max: config.requests_bytes_max,
            unflushed_bytes_max: config.unflushed_bytes_max,
            flush_bytes_max: config.flush_bytes_max,
            log_bytes_max: config.log_bytes_max,
            log_shared_bytes_max: config.log_shared_bytes_max,
            flush_appends_max: config.flush_appends_max,
            inflight_appends_max: config.inflight_appends_max,
            auto_defrag: config.auto_defrag,
            auto_compaction: config.auto_compaction,
            health_interval: Duration::from_millis(50),
            strict_reconfig: config.strict_reconfig,
            watch: config.watch,
            lessor: config.lessor,
            reads: Budgets::for_cores(2),
            large_values: false,
            lost_heads: false,
        }
    }

    /// Draws the limits of a seed.
    pub fn draw(seed: u64) -> Self {
        let rng = &mut Rng::derive(seed, &[0x11a1]);
        let defaults = Self::server_defaults();
        let large_values = rng.chance(1, 10);
        let backlog = pick(rng, &[512, 4 << 10, 100 << 10, defaults.log_bytes_max]);
        let backlog = if large_values { backlog.max(100 << 10) } else { backlog };
        let delay = Duration::from_millis(300);
        let slice_work_max = pick(rng, &[500, 5_000, defaults.slice_work_max]);
        Self {
            // A slice may take half a heartbeat on a slow machine.
            unit: if slice_work_max < defaults.slice_work_max {
                pick(rng, &[100, 1_000, 4_000])
            } else {
                100
            },
            slice_work_max,
            apply_rows_max: pick(rng, &[2, 10, 1_000]),
            request_bytes_max: 200_000,
            proposals_remembered: pick(rng, &[2, 10, 16_384]),
            requests_max: pick(rng, &[30, 50_000, 50_000]),
            requests_bytes_max: pick(rng, &[20_000, 1 << 30, 1 << 30]),
            flush_appends_max: pick(rng, &[16, 8192, 8192]),
            health_interval: Duration::from_millis(pick(rng, &[50, 500])),
            auto_defrag: rng.chance(1, 3).then_some(AutoDefrag {
                free_bytes_min: 4096,
                delay,
                interval: 10 * delay,
            }),
            auto_compaction: (rng.chance(1, 8) && !large_values).then(|| {
                let (periodic, by_revision) =
                    (AutoCompaction::Periodic(10 * delay), AutoCompaction::Revision);
                let modes = [periodic, periodic, periodic, periodic, by_revision(1), by_revision(20)];
                pick(&mut Rng::derive(seed, &[0xa07c]), &modes)
            }),
            watch: WatchOptions {
                stream_credit: pick(rng, &[2, 100, 4096]),
                stream_bytes_max: if large_values { 16 << 20 } else { pick(rng, &[2_000, 16 << 20]) },
                total_bytes_max: if large_values { 256 << 20 } else { pick(rng, &[5_000, 256 << 20]) },
                catch_up_rows_max: if large_values { 1_000 } else { pick(rng, &[3, 50, 1_000]) },
                revision_rows_max: pick(rng, &[2, 4_000]),
                catch_up_watchers_max: pick(rng, &[1, 512]),
                tasks_max: 1 << (seed % 3),
                ..defaults.watch
            },
            lessor: LessorOptions {
                checkpoint_interval: Duration::from_secs(pick(rng, &[2, 300])),
                checkpoints_max: pick(rng, &[1, 1_000]),
                started_max: pick(rng, &[1, 2_000]),
                due_max: pick(rng, &[1, 500]),
                ..defaults.lessor
            },
            large_values,
            lost_heads: rng.chance(1, 3),
            strict_reconfig: rng.chance(2, 3),
            reads: Budgets {
                cpu_slots: pick(rng, &[1, 2]),
                small_disk_slots: pick(rng, &[1, 3, DISK_SLOTS]),
            },
            ..Self::server_defaults().with_backlog(backlog)
        }
    }

    /// Scales the limits of all backlogs. Those in bytes keep the ratios of the server's.
    pub(super) fn with_backlog(self, bytes: usize) -> Self {
        Self {
            unflushed_bytes_max: 2 * bytes,
            flush_bytes_max: bytes / 4,
            log_bytes_max: bytes,
            log_shared_bytes_max: bytes / 8,
            inflight_appends_max: self.inflight_appends_max.min(bytes / 128),
            ..self
        }
    }

    /// Returns the maximum work of one event loop iteration: the sum of all limits, plus an allowance.
    pub fn work_max(&self, inline_rows_max: usize) -> u64 {
        // Reading a byte costs 1/128 unit, see `cairn_core::work`.
        let window = (self.request_bytes_max + (512 << 10)) as u64 / 128;
        let read = 1_000 + 40 * inline_rows_max as u64;
        WORK_SPARE + 2 * self.slice_work_max + 4 * window + READS_PER_ITERATION * read
    }

    /// Applies the limits to a node's configuration.
    pub fn configure(&self, config: &mut Config) {
        config.slice_work_max = self.slice_work_max;
        config.apply_rows_max = self.apply_rows_max;
        config.request_bytes_max = self.request_bytes_max;
        config.proposals_remembered = self.proposals_remembered;
        config.requests_max = self.requests_max;
        config.requests_bytes_max = self.requests_bytes_max;
        config.unflushed_bytes_max = self.unflushed_bytes_max;
        config.flush_bytes_max = self.flush_bytes_max;
        config.log_bytes_max = self.log_bytes_max;
        config.log_shared_bytes_max = self.log_shared_bytes_max;
        config.flush_appends_max = self.flush_appends_max;
        config.inflight_appends_max = self.inflight_appends_max;
        config.strict_reconfig = self.strict_reconfig;
        config.auto_defrag = self.auto_defrag;
        config.auto_compaction = self.auto_compaction;
        config.health_interval = self.health_interval;
        config.watch = self.watch.clone();
        config.lessor = self.lessor.clone();
    }
}
