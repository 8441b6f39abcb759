//! Limits of the event loop and what work costs there, drawn by the seed: with small ones, work that a member
//! does in slices takes many of them in any run.

use std::time::Duration;

use cairn_core::lease::LessorOptions;
use cairn_core::node::Config;
use cairn_core::rng::Rng;
use cairn_core::watch::WatchOptions;

/// Work in an iteration that no limit is about: members, timers, messages.
const WORK_SPARE: u64 = 40_000;
/// Reads of clients that may be answered in one iteration.
const READS: u64 = 10;

/// See the module.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Limits {
    /// Simulated nanoseconds for a unit of `cairn_core::work`.
    pub unit: u64,
    pub slice_work_max: u64,
    pub apply_rows_max: usize,
    pub request_bytes_max: usize,
    pub watch: WatchOptions,
    pub lessor: LessorOptions,
    /// Values of tens of kilobytes, and watchers that begin with the first one.
    pub large_values: bool,
    /// A process that ends may leave the newer head of its database unreadable.
    pub lost_heads: bool,
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

impl Limits {
    /// What a server has.
    pub fn usual() -> Self {
        let config = Config::new(1, 1, 1, 1);
        Self {
            unit: 100,
            slice_work_max: config.slice_work_max,
            apply_rows_max: config.apply_rows_max,
            request_bytes_max: config.request_bytes_max,
            watch: config.watch,
            lessor: config.lessor,
            large_values: false,
            lost_heads: false,
        }
    }

    /// The limits of a seed.
    pub fn draw(seed: u64) -> Self {
        let rng = &mut Rng::derive(seed, &[0x11a1]);
        let usual = Self::usual();
        let large_values = rng.chance(1, 10);
        let slice_work_max = pick(rng, &[500, 5_000, usual.slice_work_max]);
        Self {
            // A slice may take half a heartbeat on a slow machine.
            unit: if slice_work_max < usual.slice_work_max { pick(rng, &[100, 1_000, 4_000]) } else { 100 },
            slice_work_max,
            apply_rows_max: pick(rng, &[2, 10, 1_000]),
            request_bytes_max: 200_000,
            watch: WatchOptions {
                stream_credit: pick(rng, &[2, 100, 4096]),
                stream_bytes_max: if large_values { 16 << 20 } else { pick(rng, &[2_000, 16 << 20]) },
                total_bytes_max: if large_values { 256 << 20 } else { pick(rng, &[5_000, 256 << 20]) },
                catch_up_rows_max: if large_values { 1_000 } else { pick(rng, &[3, 50, 1_000]) },
                revision_rows_max: pick(rng, &[2, 4_000]),
                catch_up_watchers_max: pick(rng, &[1, 512]),
                ..usual.watch
            },
            lessor: LessorOptions {
                checkpoint_interval: Duration::from_secs(pick(rng, &[2, 300])),
                checkpoints_max: pick(rng, &[1, 1_000]),
                started_max: pick(rng, &[1, 2_000]),
                due_max: pick(rng, &[1, 500]),
                ..usual.lessor
            },
            large_values,
            lost_heads: rng.chance(1, 3),
        }
    }

    /// The most work that one iteration of the event loop may do: what each limit allows, and some more.
    pub fn work_max(&self, inline_rows_max: usize) -> u64 {
        // A byte that is read counts 1/128, see `cairn_core::work`.
        let window = (self.request_bytes_max + (512 << 10)) as u64 / 128;
        let read = 1_000 + 40 * inline_rows_max as u64;
        WORK_SPARE + 2 * self.slice_work_max + 4 * window + READS * read
    }

    /// Puts them into a member's settings.
    pub fn configure(&self, config: &mut Config) {
        config.slice_work_max = self.slice_work_max;
        config.apply_rows_max = self.apply_rows_max;
        config.request_bytes_max = self.request_bytes_max;
        config.watch = self.watch.clone();
        config.lessor = self.lessor.clone();
    }
}
