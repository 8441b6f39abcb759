//! A real etcd gets a random life and moves to Cairn from a snapshot, live and, after some more steps, in place.
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `CAIRN_LIVES_ETCD` | directories with `etcd` and `etcdutl` or `etcdctl`, as in `PATH`; seeds take turns | the etcd on the path |
//! | `CAIRN_LIVES_SEED` | the first seed | 1 |
//! | `CAIRN_LIVES` | the number of lives | 4 |
//! | `CAIRN_LIVES_JOBS` | lives that run at once | 4 |
//!
//! A seed decides the steps, but not the timing of the processes. etcd has faults of its own: if it crashes or its members
//! disagree, there is nothing to compare with, so the test says so and draws another life from the seed. A failure of Cairn is
//! never tried again. `--nocapture` shows how often each kind of step occurred.

mod client;
mod cluster;
mod life;
mod requests;
mod state;
mod ways;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::process::Side;

use life::{Life, Release};
use ways::Ways;

/// A seed fails when etcd survives none of so many lives.
const DRAWS_MAX: u64 = 3;

#[test]
fn random_lives_of_etcd_move_to_cairn() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let (first, lives) = (number("CAIRN_LIVES_SEED", 1), number("CAIRN_LIVES", 4));
    let releases: Vec<Release> = match std::env::var_os("CAIRN_LIVES_ETCD") {
        Some(folders) => std::env::split_paths(&folders).map(|folder| Release::at(&folder)).collect(),
        None => vec![Release::at(Side::Etcd.binary().parent().unwrap())],
    };
    let (next, totals) = (AtomicU64::new(first), Mutex::new(Totals::default()));
    std::thread::scope(|scope| {
        for _ in 0..number("CAIRN_LIVES_JOBS", 4) {
            scope.spawn(|| {
                let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                for seed in seeds.take_while(|seed| *seed < first + lives) {
                    run_seed(seed, &releases[seed as usize % releases.len()], &totals);
                }
            });
        }
    });
    let Totals { steps, passed, redrawn } = totals.into_inner().unwrap();
    steps.iter().for_each(|(kind, count)| println!("{count:7}  {kind}"));
    println!("{} of {lives} lives passed; etcd itself failed in {redrawn} more", passed.len());
    let failed: Vec<u64> = (first..first + lives).filter(|seed| !passed.contains(seed)).collect();
    assert!(failed.is_empty(), "seeds {failed:?} failed; repeat one with CAIRN_LIVES=1 CAIRN_LIVES_SEED=...");
}

#[derive(Default)]
struct Totals {
    /// How often each kind of step occurred in the lives that passed.
    steps: BTreeMap<String, u64>,
    passed: Vec<u64>,
    redrawn: u64,
}

fn run_seed(seed: u64, release: &Release, totals: &Mutex<Totals>) {
    let title = format!("seed {seed}, {}", release.version);
    for draw in 0..DRAWS_MAX {
        let folder = tempfile::Builder::new().prefix(&format!("life-{seed}-")).tempdir().unwrap();
        let journal =
            Journal { start: Instant::now(), steps: RefCell::default(), failures: RefCell::default() };
        let etcd = catch(|| run_life(Rng::derive(seed, &[draw]), release, folder.path(), &journal));
        let (steps, failures) = (journal.steps.take(), journal.failures.take());
        let story: String = steps.iter().map(|(_, line)| format!("\n  {line}")).collect();
        let mut totals = totals.lock().unwrap();
        if !failures.is_empty() {
            let failures: String =
                failures.iter().map(|failure| format!("\n{title}: FAILED {failure}")).collect();
            return println!(
                "{title}: files and logs are in {}, the steps were{story}{failures}",
                folder.keep().display()
            );
        }
        if let Err(error) = etcd {
            println!("{title}: the steps were{story}\n{title}: etcd itself failed: {error}");
            totals.redrawn += 1;
            continue;
        }
        steps.into_iter().for_each(|(kind, _)| *totals.steps.entry(kind).or_default() += 1);
        totals.passed.push(seed);
        return println!("{title}: passed in {:.0?}", journal.start.elapsed());
    }
}

/// Failures of Cairn go to the journal; a panic is a failure of etcd.
fn run_life(mut rng: Rng, release: &Release, folder: &Path, journal: &Journal) {
    let mut ways = Ways { folder, rng: Rng::new(rng.next_u64()), journal };
    let mut life = Life::begin(release, folder.join("etcd"), rng, journal);
    life.live(7);
    let (state, snapshot) = (life.state(), life.cluster.client().must(pb::SnapshotRequest {}));
    journal.way("from a snapshot", || ways.restore(&snapshot, &state));
    journal.way("live", || ways.migrate(&life.cluster, &state));
    // The migration has blocked etcd and flushed its database. A takeover should also meet entries that are only in the log.
    life.disarm();
    life.live(2);
    let state = life.end();
    journal.way("in place", || ways.take_over(&mut life.cluster, life.deposed, &state));
    // A takeover rightly refuses an unapplied entry whose permission check differs between patch releases of etcd.
    let had_auth = journal.steps.borrow().iter().any(|(kind, _)| kind == "auth enable");
    let is_ambiguous = |error: &mut String| had_auth && error.contains("some releases of etcd apply it");
    if journal.failures.borrow_mut().pop_if(is_ambiguous).is_some() {
        let state = life.apply_log();
        journal.way("in place, after the advice", || ways.take_over(&mut life.cluster, life.deposed, &state));
    }
}

/// What has happened in one life.
struct Journal {
    start: Instant,
    /// The kind of each step, and its line for a report.
    steps: RefCell<Vec<(String, String)>>,
    failures: RefCell<Vec<String>>,
}

impl Journal {
    fn record(&self, kind: &str, detail: impl Display) {
        let line = format!("{:6.2} s  {kind}  {detail}", self.start.elapsed().as_secs_f64());
        self.steps.borrow_mut().push((kind.to_owned(), line));
    }

    fn way(&self, name: &str, way: impl FnOnce()) {
        self.record(&format!("Cairn: move {name}"), "");
        if let Err(error) = catch(way) {
            self.failures.borrow_mut().push(format!("{name}: {error}"));
        }
    }
}

fn catch(work: impl FnOnce()) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or_default().to_owned(),
    })
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}
