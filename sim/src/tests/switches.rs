//! Fixed seeds of the switch of a live migration, which must reach every outcome.

use std::collections::BTreeSet;

use crate::migration;

#[test]
fn migration_switches_pass() {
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
