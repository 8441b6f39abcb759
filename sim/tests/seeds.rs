//! A fixed set of seeds: none may fail, and a seed always does the same. The swarm of the command line
//! runs longer ones.

use std::collections::BTreeSet;

use cairn_sim::{Options, migration, run};

/// Simulated seconds of chaos.
const SECONDS: u64 = 4;

fn holds(seeds: impl Iterator<Item = u64>, seconds: u64) {
    let mut failed = Vec::new();
    let (mut answered, mut crashes, mut snapshots) = (0, 0, 0);
    for seed in seeds {
        let report = run(Options::draw(seed, seconds));
        answered += report.stats.answered;
        crashes += report.stats.crashes;
        snapshots += report.stats.snapshots;
        if let Some(what) = report.violation {
            failed.push(format!("seed {seed}: {what}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    // A run in which nothing happens proves nothing.
    assert!(answered > 1000 && crashes > 10 && snapshots > 0, "{answered} {crashes} {snapshots}");
}

#[test]
fn the_first_hundred_seeds_hold() {
    holds(0..100, SECONDS);
}

#[test]
fn the_second_hundred_seeds_hold() {
    holds(100..200, SECONDS);
}

/// Longer runs meet what needs time: repair, replacement of members, leases that end. What a seed has
/// found once is pinned by a scenario beside the code that was wrong, because a seed means something else
/// after each change of what seeds draw.
#[test]
fn longer_runs_hold() {
    holds(200..212, 20);
}

#[test]
fn switches_of_live_migrations_hold() {
    let run = |seed| migration::run(seed, None, false).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    let reached: BTreeSet<&str> = (0..2000).flat_map(run).collect();
    let all = [
        "open",
        "not started",
        "rolled back",
        "blocked by another alarm",
        "still fenced",
        "unconfirmed",
        "late open",
        "hashes differ",
        "lease ended at the source",
        "lock held at the source after the switch",
    ];
    assert_eq!(reached, all.into());
}

#[test]
fn a_seed_always_does_the_same() {
    for seed in [3, 7, 11, 19] {
        let hashes = [(); 2].map(|()| run(Options::draw(seed, SECONDS)).hash);
        assert_eq!(hashes[0], hashes[1], "seed {seed}");
    }
    assert_ne!(run(Options::draw(3, SECONDS)).hash, run(Options::draw(4, SECONDS)).hash);
}

#[cfg(feature = "planted")]
#[test]
fn switches_with_planted_bugs_fail() {
    use cairn_core::planted::Bug;
    for (bug, wanted) in [
        (Bug::SwitchHoldsNoLeases, "two clients hold the lock"),
        (Bug::SwitchLiftsEveryFence, "two clusters take writes"),
        (Bug::SwitchSkipsAbort, "two clusters take writes"),
        (Bug::SwitchWithoutRetry, "gave up after transient faults"),
    ] {
        let violation = |seed| cairn_sim::cli::planted::violation(Some(bug), seed, SECONDS);
        let found = (1..500).find(|seed| violation(*seed).is_some_and(|what| what.contains(wanted)));
        println!("{bug:?}: seed {}", found.unwrap_or_else(|| panic!("{bug:?} is not found")));
    }
}
