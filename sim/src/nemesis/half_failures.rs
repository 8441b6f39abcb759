//! Long-lived faults that leave most members working: partial partitions, and a leader that is only half alive.
//!
//! A scenario is a sequence of stages. Each stage adds faults, and may first heal the links. The simulation checks the
//! cluster's availability while it runs a scenario.

use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use crate::cluster::{Cluster, DiskSpeed, LinkFault};
use crate::coverage::Point;
use crate::model::Model;
use crate::random::pick;
use crate::world::World;

/// The scenarios, named by their coverage points. The first three are those of Omni-Paxos (EuroSys 2023, section 2).
const SCENARIOS: [Point; 8] = [
    Point::Chained,
    Point::QuorumLoss,
    Point::ConstrainedElection,
    Point::RandomLinks,
    Point::RandomLinks,
    Point::LeaderDiskHangs,
    Point::LeaderFrozen,
    Point::LeaderDeaf,
];
/// The length of a stage in election timeouts. It exceeds the TTL of the checked leases.
const STAGE_TIMEOUTS: u64 = 9;

/// A change to the faults.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Break {
        from: MemberId,
        to: MemberId,
        fault: LinkFault,
    },
    HealLinks,
    HangDisk(MemberId),
    Pause(MemberId),
    /// The process is killed, and starts again at once.
    Restart(MemberId),
}

#[derive(Debug)]
pub(crate) struct Stage {
    pub(crate) changes: Vec<Change>,
    /// The length in election timeouts.
    pub(crate) timeouts: u64,
}

/// Draws a scenario for at least three voters.
pub(crate) fn draw(rng: &mut Rng, voters: &[MemberId], leader: MemberId) -> (Point, Vec<Stage>) {
    let followers: Vec<MemberId> = voters.iter().copied().filter(|id| *id != leader).collect();
    let follower = pick(rng, &followers);
    let fault = pick(rng, &[LinkFault::Cut, LinkFault::HalfOpen, LinkFault::Clog]);
    let stage = |is_broken: &mut dyn FnMut(MemberId, MemberId) -> bool| {
        let links = voters.iter().flat_map(|from| voters.iter().map(move |to| (*from, *to)));
        let broken = links.filter(|(from, to)| from != to && is_broken(*from, *to));
        let breaks = broken.map(|(from, to)| Change::Break { from, to, fault });
        Stage { changes: [Change::HealLinks].into_iter().chain(breaks).collect(), timeouts: STAGE_TIMEOUTS }
    };
    let only = |change| Stage { changes: vec![change], timeouts: STAGE_TIMEOUTS };
    let scenario = pick(rng, &SCENARIOS);
    let mut stages = match scenario {
        // The leader and one follower lose their link, in one direction or in both.
        Point::Chained => {
            let (down, up) = ((leader, follower), (follower, leader));
            let broken = pick(rng, &[[down, up], [down, up], [down, down], [up, up]]);
            vec![stage(&mut |from, to| broken.contains(&(from, to)))]
        }
        // Only the links of one follower remain.
        Point::QuorumLoss => vec![stage(&mut |from, to| from != follower && to != follower)],
        // The same without the leader, and that follower's log is outdated.
        Point::ConstrainedElection => vec![
            Stage { timeouts: 2, ..stage(&mut |from, to| from == follower || to == follower) },
            stage(&mut |from, to| from == leader || to == leader || from != follower && to != follower),
        ],
        Point::LeaderDiskHangs => vec![only(Change::HangDisk(leader))],
        Point::LeaderFrozen => vec![only(Change::Pause(leader))],
        Point::LeaderDeaf => vec![stage(&mut |_, to| to == leader)],
        _ => (0..2).map(|_| stage(&mut |_, _| rng.chance(1, 3))).collect(),
    };
    if rng.chance(1, 3) {
        stages.push(only(Change::Restart(pick(rng, &followers))));
    }
    (scenario, stages)
}

/// Applies a change. All broken links of a scenario have the fault ID `id`.
pub(crate) fn apply(world: &mut World, cluster: &mut Cluster, model: &Model, id: u64, change: Change) {
    world.log(|| format!("{:16} FAULT {change:x?}", ""));
    match change {
        Change::Break { from, to, fault } => cluster.network.add_fault((from, to), id, fault),
        Change::HealLinks => cluster.network.heal(world, id),
        Change::HangDisk(member) => {
            let longest = 2 * STAGE_TIMEOUTS * world.options.election_timeout();
            cluster.slowdowns.slow_disk(member, DiskSpeed::StuckUntil(world.now + longest));
        }
        Change::Pause(member) => cluster.pause(member),
        Change::Restart(member) => {
            cluster.crash(world, member);
            cluster.start(world, model, member);
        }
    }
}

/// Ends all faults of a scenario.
pub(crate) fn end(world: &mut World, cluster: &mut Cluster, id: u64) {
    world.log(|| "the half-failure ends".to_owned());
    cluster.network.heal(world, id);
    for member in cluster.members.running() {
        cluster.slowdowns.restore(member);
        cluster.resume(world, member);
    }
    cluster.redial(world);
    world.queue.expedite(world.now, |event| event.disk_owner().is_some());
}
