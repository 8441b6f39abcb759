//! A real etcd cluster goes through a random history, its "life". It then migrates to Cairn from a snapshot,
//! live, and after a few more steps in place.
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `CAIRN_ETCD_RELEASES` | directories with `etcd` and `etcdutl` or `etcdctl`, separated as in `PATH`; seeds use them in turn | the etcd on the path |
//! | `CAIRN_LIVES_SEED` | the first seed | 1 |
//! | `CAIRN_LIVES` | the number of lives | 4 |
//! | `CAIRN_LIVES_JOBS` | the number of concurrent lives | 4 |
//!
//! A seed determines the steps, but not the timing of the processes. etcd has bugs of its own: if it crashes
//! or its members disagree, there is nothing to compare with, so the test reports that and derives another
//! life from the seed. A failure of Cairn is never retried. `--nocapture` shows how often each kind of step
//! occurred.

pub(super) mod client;
mod cluster;
mod life;
mod methods;
pub(super) mod requests;
mod state;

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

use super::release::Release;
use life::Life;
use methods::Methods;

/// A seed fails if etcd survives none of this many lives.
const DRAWS_MAX: u64 = 3;

#[test]
fn random_lives_of_etcd_move_to_cairn() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let (first, lives) = (number("CAIRN_LIVES_SEED", 1), number("CAIRN_LIVES", 4));
    let releases = Release::all();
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
        let directory = tempfile::Builder::new().prefix(&format!("life-{seed}-")).tempdir().unwrap();
        let journal = Journal::new();
        let etcd = catch(|| run_life(Rng::derive(seed, &[draw]), release, directory.path(), &journal));
        let (steps, failures) = (journal.steps.take(), journal.failures.take());
        let history: String = steps.iter().map(|(_, line)| format!("\n  {line}")).collect();
        let mut totals = totals.lock().unwrap();
        if !failures.is_empty() {
            let failures: String =
                failures.iter().map(|failure| format!("\n{title}: FAILED {failure}")).collect();
            return println!(
                "{title}: files and logs are in {}, the steps were{history}{failures}",
                directory.keep().display()
            );
        }
        if let Err(error) = etcd {
            println!("{title}: the steps were{history}\n{title}: etcd itself failed: {error}");
            totals.redrawn += 1;
            continue;
        }
        steps.into_iter().for_each(|(kind, _)| *totals.steps.entry(kind).or_default() += 1);
        totals.passed.push(seed);
        return println!("{title}: passed in {:.0?}", journal.start.elapsed());
    }
}

/// Runs one life. Failures of Cairn are recorded in the journal; a panic means that etcd failed.
fn run_life(mut rng: Rng, release: &Release, directory: &Path, journal: &Journal) {
    let mut methods = Methods { directory, rng: Rng::new(rng.next_u64()), journal };
    let mut life = Life::begin(release, directory.join("etcd"), rng, journal);
    life.live(7);
    let (state, snapshot) = (life.state(), life.cluster.client().must(pb::SnapshotRequest {}));
    journal.method("from a snapshot", || methods.restore(&snapshot, &state));
    journal.method("live", || methods.migrate(&life.cluster, &state));
    // The migration has blocked etcd and flushed its database. The takeover should also see entries that are
    // only in the log.
    life.disarm();
    life.live(2);
    let state = life.end();
    journal.method("in place", || methods.take_over(&mut life.cluster, life.deposed, &state));
    // A takeover correctly refuses an unapplied entry whose permission check differs between etcd's patch
    // releases, or that the database of etcd 3.4 may have overtaken.
    let had_auth = journal.steps.borrow().iter().any(|(kind, _)| kind == "AuthEnable");
    let is_ambiguous = |error: &mut String| {
        (had_auth && error.contains("some releases of etcd apply it"))
            || error.contains("a change of an alarm or a lease that decides earlier requests")
    };
    if journal.failures.borrow_mut().pop_if(is_ambiguous).is_some() {
        let state = life.apply_log();
        journal.method("in place, after the advice", || {
            methods.take_over(&mut life.cluster, life.deposed, &state)
        });
    }
}

/// The record of one life.
pub(crate) struct Journal {
    start: Instant,
    /// Each step's kind and its line in the report.
    pub(super) steps: RefCell<Vec<(String, String)>>,
    failures: RefCell<Vec<String>>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), steps: RefCell::default(), failures: RefCell::default() }
    }

    fn record(&self, kind: &str, detail: impl Display) {
        let line = format!("{:6.2} s  {kind}  {detail}", self.start.elapsed().as_secs_f64());
        self.steps.borrow_mut().push((kind.to_owned(), line));
    }

    fn method(&self, name: &str, method: impl FnOnce()) {
        self.record(&format!("Cairn: move {name}"), "");
        if let Err(error) = catch(method) {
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

pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}
