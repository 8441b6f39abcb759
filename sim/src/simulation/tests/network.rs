//! Network faults must not outlast their end. Late heartbeats of a dead leader would prevent an election.

use super::*;
use crate::cluster::LinkFault;
use crate::time::{MS, SECOND};

#[test]
fn delayed_duplicates_arrive_when_the_faults_end() {
    simulate(Options { duplicate: 1000, ..Options::steady(1, 1, 1) }, |sim| {
        sim.run_until(5 * SECOND)?;
        let world = &mut sim.world;
        nemesis::end_faults(world, &mut sim.cluster, &sim.checks.model);
        let mut arrivals = Vec::new();
        while let Some((at, event)) = world.queue.pop_until(u64::MAX) {
            arrivals.extend(matches!(event, Event::Deliver { .. }).then_some(at));
        }
        assert!(arrivals.len() > 10, "the duplicates are still delivered");
        assert!(arrivals.iter().all(|at| *at <= world.now + world.options.network.max));
        Ok(())
    });
}

#[test]
fn a_throttled_link_drops_a_crashed_senders_backlog_and_flushes_when_it_heals() {
    simulate(Options::steady(1, 1, 1), |sim| {
        // The members learn each other's addresses.
        sim.run_until(MS)?;
        let Simulation { world, cluster, .. } = sim;
        let ids = cluster.members.ids();
        let link @ (from, to) = (ids[0], ids[1]);
        cluster.network.add_fault(link, 1, LinkFault::Throttle(1000));
        for _ in 0..10 {
            cluster.send(world, from, to, vec![0; 1000].into());
        }
        assert_eq!(cluster.network.backlog_and_latest_arrival(link).0, 10);
        cluster.crash(world, from);
        assert_eq!(cluster.network.backlog_and_latest_arrival(link).0, 4, "the kernel's buffer remains");
        cluster.network.heal(world, 1);
        let (backlog, latest_arrival) = cluster.network.backlog_and_latest_arrival(link);
        assert_eq!(backlog, 0);
        assert!(latest_arrival < SECOND, "the messages arrive with the normal latency");
        Ok(())
    });
}

#[test]
fn a_straggler_reaches_a_restarted_member_only_during_the_faults() {
    let arrives = |ends_faults: bool| {
        simulate(Options { stragglers: 1000, ..Options::steady(1, 20, 10) }, |sim| {
            sim.run_until(3 * SECOND)?;
            let id = sim.cluster.members.ids()[0];
            sim.cluster.crash(&mut sim.world, id);
            sim.cluster.start(&mut sim.world, &sim.checks.model, id);
            if ends_faults {
                nemesis::end_faults(&mut sim.world, &mut sim.cluster, &sim.checks.model);
            }
            sim.run_for(5 * SECOND)?;
            Ok(!sim.world.coverage.gaps().contains(&"LateAfterRestart".to_owned()))
        })
    };
    assert!(arrives(false) && !arrives(true));
}
