//! Records who waits for a password check, and whose checks have used the CPU.
//!
//! One check costs as much as a thousand reads. The records cover the whole process, and so both APIs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use cairn_usage::{Client, Holders, Holding};

use crate::fair::Source;
use crate::panics::lock;

/// The maximum number of checks that wait for a thread.
pub(super) const WAITING_MAX: usize = 1000;
/// The time over which the use of the CPU is averaged.
const WINDOW: Duration = Duration::from_secs(20);
/// The number of finished checks that are kept. Further checks shorten the window.
const FINISHED_MAX: usize = 1024;

static RECORDS: Mutex<Records> =
    Mutex::new(Records { next_number: 0, unfinished: BTreeMap::new(), finished: VecDeque::new() });

struct Records {
    next_number: u64,
    unfinished: BTreeMap<u64, Source>,
    /// Oldest first.
    finished: VecDeque<Finished>,
}

struct Finished {
    at: Instant,
    client: Vec<u8>,
    port: u16,
    cpu_time: Duration,
}

/// A password check that waits or runs, until this value is dropped.
pub(crate) struct Check {
    number: u64,
    source: Source,
}

impl Check {
    pub(crate) fn queue(source: Source) -> Self {
        let mut records = lock(&RECORDS);
        let number = records.next_number;
        records.next_number += 1;
        records.unfinished.insert(number, source.clone());
        Self { number, source }
    }

    /// Runs the check, and charges its connection with the CPU time.
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        // A client that gives up is counted before its check ends, so the time of the last check is charged in advance.
        let advance = lock(&RECORDS).finished.back().map_or(Duration::ZERO, |last| last.cpu_time);
        self.source.charge(advance);
        let before = cairn_platform::background::cpu_time();
        let result = work();
        let cpu_time = cairn_platform::background::cpu_time().saturating_sub(before);
        self.source.charge(cpu_time.saturating_sub(advance));

        let client = self.source.client();
        let finished = Finished { at: Instant::now(), client: client.encode(), port: client.port, cpu_time };
        let mut records = lock(&RECORDS);
        if records.finished.len() == FINISHED_MAX {
            records.finished.pop_front();
        }
        records.finished.push_back(finished);
        result
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        lock(&RECORDS).unfinished.remove(&self.number);
    }
}

/// Returns the checks that wait or run, and their limit.
pub fn queue() -> (Holding, u64) {
    let mut holders = Holders::default();
    for source in lock(&RECORDS).unfinished.values() {
        holders.add(source.client(), None, 1);
    }
    (holders.largest(), WAITING_MAX as u64)
}

/// Returns the recent CPU time of the checks and its limit on a busy member, both in thousandths of a core.
pub fn cpu() -> (Holding, u64) {
    let records = lock(&RECORDS);
    let oldest = records.finished.front().filter(|_| records.finished.len() == FINISHED_MAX);
    let window = oldest.map_or(WINDOW, |oldest| oldest.at.elapsed().min(WINDOW));
    let mut holders = Holders::default();
    for check in records.finished.iter().filter(|check| check.at.elapsed() <= window) {
        holders.add(Client::decode(&check.client, check.port), None, check.cpu_time.as_micros() as u64);
    }
    let micros = holders.largest();
    let millis = (window.as_millis() as u64).max(1);
    let holding = Holding { used: micros.used / millis, held: micros.held / millis, ..micros };
    (holding, 1000 * cores().div_ceil(2) as u64)
}

pub(super) fn cores() -> usize {
    // The answer takes several system calls.
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}
