//! A fixed set of short runs, which must pass and be deterministic. `cargo sim swarm` runs more and longer
//! seeds.

use cairn_sim::{Options, run};

/// The simulated seconds of faults in a short run.
const SECONDS: u64 = 4;

fn assert_seeds_pass(seeds: impl Iterator<Item = u64>, seconds: u64) {
    let mut failed = Vec::new();
    let (mut responses, mut crashes, mut snapshots) = (0, 0, 0);
    for seed in seeds {
        let report = run(Options::draw(seed, seconds));
        responses += report.stats.responses;
        crashes += report.stats.crashes;
        snapshots += report.stats.snapshots;
        if let Some(violation) = report.violation {
            failed.push(format!("seed {seed}: {violation}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    // The runs must not pass because they are idle.
    assert!(responses > 1000 && crashes > 10 && snapshots > 0, "{responses} {crashes} {snapshots}");
}

#[test]
fn short_runs_pass() {
    assert_seeds_pass(0..20, SECONDS);
}

/// Longer runs reach slow processes: log repair, member replacement and lease expiry.
///
/// Do not add a seed here because it once failed. A seed changes its meaning whenever the random draws
/// change, so write a regression scenario next to the faulty code instead.
#[test]
fn longer_runs_pass() {
    assert_seeds_pass(200..212, 20);
}

#[test]
fn a_seed_is_deterministic() {
    for seed in [3, 7, 11, 19] {
        let hashes = [(); 2].map(|()| run(Options::draw(seed, SECONDS)).hash);
        assert_eq!(hashes[0], hashes[1], "seed {seed}");
    }
    assert_ne!(run(Options::draw(3, SECONDS)).hash, run(Options::draw(4, SECONDS)).hash);
}
