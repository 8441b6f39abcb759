//! Rolling upgrades from a release without identities.

use std::collections::BTreeSet;

use super::*;
use crate::time::SECOND;

/// The older release has applied the first cluster version without naming the history. A founder that applies this entry
/// after the upgrade derives a name from it, so the leader must not have chosen another name.
#[test]
fn a_founder_that_first_runs_after_an_upgrade_joins_the_same_history() {
    let mut cases = 0;
    for seed in 1..5 {
        let options = Options { upgrade: true, flush_entries_max: 4, ..Options::steady(seed, 20, 10) };
        simulate(options, |sim| {
            let ids = sim.cluster.members.ids();
            let late = ids[0];
            // The other members must flush the first cluster version as the older release.
            if ids[1..].iter().any(|id| sim.world.options.upgrade_time(*id) < 3 * SECOND) {
                return Ok(());
            }
            cases += 1;
            sim.cluster.members.get_mut(&late).unwrap().is_held_down = true;
            sim.cluster.crash(&mut sim.world, late);
            sim.run_until(16 * SECOND)?;
            sim.cluster.members.get_mut(&late).unwrap().is_held_down = false;
            sim.cluster.start(&mut sim.world, &sim.checks.model, late);
            sim.run_until(20 * SECOND)?;
            let names = BTreeSet::from_iter(
                sim.cluster.members.values().map(|it| it.identity.history.map(|name| name.0)),
            );
            assert!(names.len() == 1 && !names.contains(&None), "{names:?}");
            Ok(())
        });
    }
    assert!(cases > 0);
}
