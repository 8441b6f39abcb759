//! Damage to a member's log, and its repair.

use cairn_core::disk::Disk as _;
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::{Damaged, END_FILE, Wal};

use super::*;
use crate::cluster::{Damage, Process};
use crate::disk::{Directory, Engine, SimDisk, WalDir};
use crate::fault::Fault;
use crate::nemesis::damage;
use crate::operator::health::{Health, diagnose};
use crate::time::{MS, SECOND};

fn options(seed: u64) -> Options {
    Options { damage: true, ..Options::steady(seed, 8, 50) }
}

fn in_memory(seed: u64) -> Options {
    Options { engine: Engine::Memory, ..options(seed) }
}

/// Runs the cluster for five seconds and returns one of its members.
fn warm_up(sim: &mut Simulation) -> Result<MemberId, Violation> {
    sim.run_until(5 * SECOND)?;
    Ok(sim.cluster.members.running()[0])
}

fn may_damage(sim: &Simulation, id: MemberId) -> bool {
    sim.damage_policy().allows(&sim.world, &sim.cluster.members, id)
}

fn inject(sim: &mut Simulation, fault: Fault, id: MemberId) -> bool {
    may_damage(sim, id) && damage::inject(&mut sim.world, &mut sim.cluster, fault, id)
}

/// Starts a member, and returns its process if it has to repair its log.
fn start_repairing(sim: &mut Simulation, id: MemberId) -> Option<&Process> {
    sim.cluster.start(&mut sim.world, &sim.checks.model, id);
    sim.cluster.members.process(id).filter(|process| process.node.is_repairing())
}

/// Returns the damaged entries that a start from `disk` would find.
fn damaged_entries(sim: &Simulation, disk: &SimDisk) -> Vec<Damaged> {
    let copy = disk.duplicate();
    let generation = copy.start_process();
    let found = Wal::open(WalDir::new(copy, generation), sim.world.options.wal());
    found.map(|(_, found)| found.damaged).unwrap_or_default()
}

/// Crashes a member and damages entries of its log, in ways that its peers can repair in place. Returns false if the
/// member must not be damaged.
fn crash_and_damage_entries(sim: &mut Simulation, id: MemberId) -> bool {
    if !may_damage(sim, id) {
        return false;
    }
    sim.cluster.crash(&mut sim.world, id);
    let disk = &sim.cluster.members[&id].disk;
    // Most sectors of a log are padding.
    for _ in 0..400 {
        let copy = disk.duplicate();
        copy.damage(Fault::BitRot, Directory::Wal);
        if damaged_entries(sim, &copy).len() > damaged_entries(sim, disk).len() {
            disk.damage(Fault::BitRot, Directory::Wal);
        } else {
            disk.advance_rng();
        }
    }
    let damage = Damage { at: sim.world.now, directory: Directory::Wal, leaves_no_log: false };
    sim.cluster.members.get_mut(&id).expect("the member exists").damage = Some(damage);
    true
}

/// A member must refuse a log that has lost both its end and its end record.
#[test]
fn a_log_is_not_cut_while_a_full_disk_prevents_its_end_record() {
    for seed in 1..4 {
        simulate(Options { power_loss: 0, ..in_memory(seed) }, |sim: &mut Simulation| {
            let id = warm_up(sim)?;
            sim.cluster.crash(&mut sim.world, id);
            let disk = sim.cluster.members[&id].disk.clone();
            WalDir::new(disk.clone(), disk.start_process()).remove(END_FILE).unwrap();
            disk.limit_free_space(Some(0));
            sim.cluster.start(&mut sim.world, &sim.checks.model, id);
            assert_eq!(disk.bytes(Directory::Wal, END_FILE), Some(Vec::new()));

            let segments = disk.list(Directory::Wal).into_iter().filter(|name| name.ends_with(".wal"));
            let last = segments.max().unwrap();
            let before = disk.bytes(Directory::Wal, &last);
            assert!(may_damage(sim, id));
            inject(sim, Fault::FileTruncated, id);
            assert_eq!(disk.bytes(Directory::Wal, &last), before);
            sim.run()
        });
    }
}

/// An empty mirror would make the member look like a leader without the committed entries.
#[test]
fn the_log_mirror_keeps_its_entries_during_a_repair() {
    let repairs = |sim: &mut Simulation| {
        let id = warm_up(sim)?;
        if !inject(sim, Fault::BitRot, id) {
            return Ok(false);
        }
        let committed = sim.cluster.members.process(id).map_or(0, |process| process.observed.committed.0);
        sim.cluster.crash(&mut sim.world, id);
        let last = start_repairing(sim, id).map(|process| process.observed.log.last());
        assert!(last.is_none_or(|last| last >= Index(committed)), "{last:?} of {committed}");
        sim.run().map(|()| last.is_some())
    };
    // In some seeds the damage hits only applied entries, which need no repair.
    let repaired =
        (1..100).filter(|seed| simulate(Options { segment_bytes: 64 << 10, ..options(*seed) }, repairs));
    assert_eq!(repaired.take(4).count(), 4, "too few logs needed a repair");
}

/// The peers discard the damaged entries while the member is down.
#[test]
fn a_snapshot_replaces_damaged_entries_that_no_peer_has() {
    let mut snapshots = 0;
    for seed in 1..10 {
        simulate(Options { snapshot_count: 20, catchup_entries: 5, ..in_memory(seed) }, |sim| {
            let id = warm_up(sim)?;
            if !crash_and_damage_entries(sim, id) {
                return Ok(());
            }
            let before = sim.world.stats.snapshots;
            while sim.cluster.members.process(id).is_none_or(|process| process.node.is_repairing())
                && sim.world.now < 8 * SECOND
            {
                sim.run_for(MS)?;
            }
            snapshots += sim.world.stats.snapshots - before;
            sim.run()
        });
    }
    assert!(snapshots > 2, "only {snapshots} logs were repaired with a snapshot");
}

/// With damage on both sides of the applied index, the node drops the earlier part of its log and repairs the
/// rest.
#[test]
fn the_log_mirror_starts_where_the_repaired_log_starts() {
    let mut cases = 0;
    for seed in 1..25 {
        if cases > 2 {
            break;
        }
        simulate(Options { flush_entries_max: 120, ..in_memory(seed) }, |sim| {
            let id = warm_up(sim)?;
            if !crash_and_damage_entries(sim, id) {
                return Ok(());
            }
            let damaged = damaged_entries(sim, &sim.cluster.members[&id].disk);
            let first = damaged.first().map_or(u64::MAX, |damaged| damaged.id.index.0);
            if start_repairing(sim, id).is_some_and(|process| first <= process.node.status().applied.0) {
                cases += 1;
                sim.run()?;
            }
            Ok(())
        });
    }
    assert!(cases > 2, "only {cases} logs were damaged on both sides of the applied index");
}

/// A lost batch without entries looks harmless until another batch follows it. Then the next start fails.
#[test]
fn a_damaged_member_is_not_recovered_before_it_restarts() {
    for seed in 1..9 {
        simulate(in_memory(seed), |sim| {
            let id = warm_up(sim)?;
            assert!((0..50).any(|_| inject(sim, Fault::WriteLost, id)));
            assert_ne!(diagnose(&sim.cluster.members[&id], &sim.world.options), Health::Recovered);
            sim.run()
        });
    }
}

/// If only the leader knows of a promotion when its log is lost, the other members cannot elect a new leader.
#[test]
fn damage_waits_until_the_peers_know_the_voters() {
    for seed in 1..3 {
        simulate(in_memory(seed), |sim| {
            let id = warm_up(sim)?;
            assert!(may_damage(sim, id));
            let last = sim.checks.raft.commit_index();
            sim.checks.membership_index = last + 1;
            assert!(!may_damage(sim, id));
            while sim.cluster.members.values().any(|member| member.durable.commit() <= last) {
                sim.run_for(SECOND / 10)?;
            }
            assert!(may_damage(sim, id));
            Ok(())
        });
    }
}

#[test]
fn the_operator_founds_the_cluster_without_a_member_that_was_damaged_first() {
    // In this seed, the members do not start with the flag.
    simulate(Options { damage: true, ..Options::steady(1, 5, 50) }, |sim| {
        let id = sim.cluster.members.ids()[0];
        sim.cluster.crash(&mut sim.world, id);
        sim.cluster.members.get_mut(&id).unwrap().is_held_down = true;
        assert!(damage::inject(&mut sim.world, &mut sim.cluster, Fault::FileMissing, id));
        sim.run_until(5 * SECOND)?;
        assert_eq!(sim.cluster.members.leader(), None);
        nemesis::end_faults(&mut sim.world, &mut sim.cluster, &sim.checks.model);
        recovery::run(sim)
    });
}
