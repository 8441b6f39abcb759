//! Delivers a follower's proposals to the leader a second time, when the leader can no longer recognize them:
//! after it has resigned, or after it has forgotten their IDs.
//!
//! **Invariant:** only the network duplicates messages. No member sends anything that it would not send
//! anyway.

use cairn_core::api::Request;
use cairn_core::node::Input;
use cairn_core::types::MemberId;

use crate::clients::Requests;
use crate::cluster::{Cluster, LinkFault};
use crate::time::MS;
use crate::world::{Event, FaultEvent, World};

/// The scenario with forgotten IDs is used only if the leader remembers at most this many.
const REMEMBERED_MAX: usize = 10;
const PROPOSAL: Request = Request::LeaseGrant { id: 0, ttl: 1 };

/// Starts one of the two scenarios. Returns false if there are fewer than three running members, if
/// `follower` does not follow the leader, or if one of the leader's links already has a fault.
pub(super) fn inject(
    world: &mut World,
    cluster: &mut Cluster,
    requests: &mut Requests,
    follower: MemberId,
) -> bool {
    let Some(scenario) = Scenario::new(world, cluster, follower) else { return false };
    let remembered = world.options.config(scenario.leader, 0, 0, "").proposals_remembered;
    if remembered <= REMEMBERED_MAX && world.fault_rng.chance(1, 2) {
        scenario.replay_after_forgetting(world, cluster, requests, remembered);
    } else {
        scenario.replay_after_resigning(world, cluster, requests);
    }
    true
}

struct Scenario {
    leader: MemberId,
    leader_boot: u64,
    follower: MemberId,
    running: Vec<MemberId>,
    /// An upper bound on a round trip including an append, not counting latency outliers.
    round_trip: u64,
}

impl Scenario {
    fn new(world: &World, cluster: &Cluster, follower: MemberId) -> Option<Self> {
        let (members, options) = (&cluster.members, &world.options);
        let running = members.running();
        let leader = members.leader().filter(|leader| *leader != follower)?;
        let is_possible = running.len() >= 3
            && members.process(follower)?.node.status().leader == leader
            && running.iter().all(|id| cluster.network.are_connected(*id, leader));
        let distance = if options.far_links { 4 } else { 1 };
        let round_trip = 10 * MS + 2 * distance * options.network.max + options.append.max;
        let leader_boot = members.process(leader)?.boot;
        is_possible.then_some(Self { leader, leader_boot, follower, running, round_trip })
    }

    /// The duplicate arrives after the leader has resigned. The follower's incoming messages are delayed:
    /// first it receives those of the old leader, then all others.
    fn replay_after_resigning(&self, world: &mut World, cluster: &mut Cluster, requests: &mut Requests) {
        let &Self { leader, leader_boot: boot, follower, round_trip, .. } = self;
        let [echo, from_leader, from_others] = [(); 3].map(|()| world.next_id());
        cluster.network.add_fault((follower, leader), echo, LinkFault::Echo);
        for &id in &self.running {
            let fault = if id == leader { from_leader } else { from_others };
            cluster.network.add_fault((id, follower), fault, LinkFault::Clog);
        }
        requests.send_as_operator(world, cluster, follower, PROPOSAL);
        world.schedule(2 * round_trip, Event::Feed { member: leader, boot, input: Input::Resign });
        for (round_trips, fault) in [(4, echo), (5, from_leader), (6, from_others)] {
            world.schedule(round_trips * round_trip, FaultEvent::Heal { fault });
        }
    }

    /// The duplicates arrive after the leader has accepted more proposals than it remembers, and has then
    /// rejected one during a leadership transfer. The transfer fails, because its target never receives the
    /// leader's messages.
    fn replay_after_forgetting(
        &self,
        world: &mut World,
        cluster: &mut Cluster,
        requests: &mut Requests,
        remembered: usize,
    ) {
        let &Self { leader, follower, round_trip, .. } = self;
        let Some(target) = self.running.iter().copied().find(|id| ![leader, follower].contains(id)) else {
            return;
        };
        let [echo, silence] = [(); 2].map(|()| world.next_id());
        cluster.network.add_fault((follower, leader), echo, LinkFault::Echo);
        for _ in 0..remembered + 2 {
            requests.send_as_operator(world, cluster, follower, PROPOSAL);
        }
        let transfer = 2 * round_trip;
        world.schedule(
            transfer,
            FaultEvent::Silence { from: leader, to: vec![target, follower], fault: silence },
        );
        let request = Box::new(Request::MoveLeader { target });
        world.schedule(transfer, FaultEvent::Request { member: leader, request });
        world.schedule(transfer + MS, FaultEvent::Request { member: follower, request: Box::new(PROPOSAL) });
        // The leader abandons the transfer after an election timeout, and accepts proposals again.
        let abandoned = transfer + world.options.election_timeout() + 2 * MS;
        world.schedule(abandoned, FaultEvent::Heal { fault: echo });
        world.schedule(abandoned + round_trip, FaultEvent::Heal { fault: silence });
    }
}
