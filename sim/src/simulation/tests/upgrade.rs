//! Rolling upgrades from a release without identities.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::capability::Capability;
use cairn_core::testing::TestCluster;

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

#[test]
fn the_only_member_that_knows_the_name_keeps_it_through_a_snapshot() {
    // In so long a run, no upgrade is due during the test.
    let steady = Options::steady(1, 10_000, 50);
    let options =
        Options { upgrade: true, flush_entries_max: 4, snapshot_count: 20, catchup_entries: 10, ..steady };
    simulate(options, |sim| {
        let names =
            |sim: &Simulation| Vec::from_iter(sim.cluster.members.values().map(|it| it.identity.history));
        let early = sim.cluster.members.ids()[0];
        sim.cluster.members.get_mut(&early).unwrap().is_upgraded_early = true;
        sim.cluster.crash(&mut sim.world, early);
        sim.cluster.start(&mut sim.world, &sim.checks.model, early);
        sim.run_for(4 * SECOND)?;
        let [name @ Some(_), None, None] = names(sim)[..] else { panic!("{:?}", names(sim)) };

        sim.cluster.members.get_mut(&early).unwrap().is_held_down = true;
        sim.cluster.crash(&mut sim.world, early);
        sim.run_for(8 * SECOND)?;
        sim.cluster.members.get_mut(&early).unwrap().is_held_down = false;
        sim.cluster.start(&mut sim.world, &sim.checks.model, early);
        sim.run_for(3 * SECOND)?;
        assert!(sim.world.stats.snapshots > 0);
        assert_eq!(names(sim), [name, None, None]);

        recovery::finish_upgrade(sim)?;
        sim.run_for(3 * SECOND)?;
        assert_eq!(names(sim), [name; 3]);
        Ok(())
    });
}

/// The removed member may know an earlier name of the history, and would take the sender for a member of another one.
#[test]
fn a_removed_member_gets_no_messages() {
    let mut cluster = TestCluster::new(3, |_| {});
    cluster.run(Duration::from_secs(10));
    let (leader, removed) = (cluster.leader().unwrap(), cluster.follower());
    let other = cluster.ids().into_iter().find(|id| ![leader, removed].contains(id)).unwrap();
    cluster.call(leader, Request::MemberRemove { id: removed }).unwrap();
    for input in [
        Input::PeerCapabilities { peer: removed, capabilities: Capability::all() },
        Input::PeerLost { peer: other },
    ] {
        cluster.input(leader, input);
    }
    assert!(cluster.messages.iter().all(|(_, to, _)| *to != removed));
}

#[test]
fn routes_whose_faults_end_during_the_upgrade_pass() {
    for route in ["10/500000.0.0/500127.0.249/1104060.2.745", "608/500000.0.0/500780.0.627"] {
        simulate(Options::of_route(&route.parse().unwrap()), Simulation::run);
    }
}
