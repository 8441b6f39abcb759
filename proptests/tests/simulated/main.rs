//! Runs the production peer transport, client and gRPC proxy on one thread, with a simulated clock and network.
//!
//! A run is a pure function of its seed, within [`REAL_TIME_MAX`]. `CAIRN_SEEDS=FIRST..END` selects the seeds.

// `.cargo/config.toml` sets this flag, unless a RUSTFLAGS variable overrides it.
#![cfg(tokio_unstable)]
// A failed `unwrap` in a workload fails its seed.
#![allow(clippy::unwrap_used)]

mod client;
mod cluster;
#[allow(dead_code)]
#[path = "../fuzz/event_loop.rs"]
mod event_loop;
mod leasing;
mod network;
mod peers;
mod watchers;

use std::cell::Cell;
use std::ops::Range;
use std::panic::{catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, RngSeed};

use self::network::Network;

/// The HTTP/2 library forgets a reset stream after this much real time, so a longer run may have other traffic.
const REAL_TIME_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// During a run: the number of panics.
    static PANICS: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Runs one seed, and returns the hash of its traffic, or `None` if a check or any task has panicked.
fn run<F: Future<Output = ()>>(scenario: fn(Network) -> F, seed: u64) -> Option<u64> {
    watch_panics();
    PANICS.set(Some(0));
    let run = || {
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        let runtime = builder.rng_seed(RngSeed::from_bytes(&seed.to_le_bytes())).build().unwrap();
        runtime.block_on(async {
            let network = Network::new(seed);
            scenario(network.clone()).await;
            network.traffic_hash()
        })
    };
    let (hash, panics) = (catch_unwind(run).ok(), PANICS.take());
    hash.filter(|_| panics == Some(0))
}

/// Counts the panics of runs, because the runtime and the listener contain the panic of a task. Prints the first
/// panic of each run.
fn watch_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = take_hook();
        set_hook(Box::new(move |panic| {
            let run = PANICS.get();
            PANICS.set(run.map(|count| count + 1));
            if matches!(run, None | Some(0)) {
                print(panic);
            }
        }));
    });
}

/// Checks that the seeds pass, and that every tenth seed repeats exactly.
fn check<F: Future<Output = ()>>(scenario: fn(Network) -> F) {
    let seeds: Range<u64> = std::env::var("CAIRN_SEEDS").map_or(0..20, |text| {
        let (first, end) = text.split_once("..").expect("CAIRN_SEEDS has the form FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    let timed = |seed| {
        let start = Instant::now();
        (run(scenario, seed), start.elapsed() < REAL_TIME_MAX)
    };
    let runs: Vec<_> = seeds.map(|seed| (seed, timed(seed))).collect();
    let failed: Vec<u64> =
        runs.iter().filter(|(_, (hash, _))| hash.is_none()).map(|(seed, _)| *seed).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    for (seed, (hash, was_quick)) in runs.into_iter().step_by(10) {
        let (again, is_quick) = timed(seed);
        assert!(again == hash || !(was_quick && is_quick), "seed {seed} is not deterministic");
    }
}

#[test]
fn the_peer_transport_delivers_or_reports_each_loss() {
    check(peers::run);
}

#[test]
fn the_client_fails_over_and_never_repeats_a_write() {
    check(client::run);
}

#[test]
fn shared_watchers_get_each_event_once_and_in_order() {
    check(watchers::run);
}

#[test]
fn leased_reads_are_linearizable() {
    check(leasing::run);
}
