//! Proposals that reach a leader a second time, when it can no longer know from its own state alone that it
//! has accepted them: after it has resigned, or after it has forgotten their ids.
//!
//! **Invariant:** the network does all of it. No member sends anything that it would not send by itself.

use std::time::Duration;

use cairn_core::api::Request;
use cairn_core::node::{Config, Input};
use cairn_core::types::MemberId;

use crate::cluster::network::Trouble;
use crate::options::MS;
use crate::simulation::Cluster;
use crate::world::queue::Event;

/// A leader that remembers more ids than this is not asked to forget any.
const FORGETS: usize = 10;

/// A leader and a follower between which messages pass, as they pass between all members.
struct Pair {
    leader: MemberId,
    boot: u64,
    follower: MemberId,
    /// Every member that runs.
    running: Vec<MemberId>,
    /// The longest time that a message usually takes, and what it causes there.
    travels: u64,
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Cluster {
    /// Copies a follower's proposals and delivers the copies late. False where that cannot be, for want of a
    /// third member or because the network is in trouble already.
    pub(crate) fn copy_proposals(&mut self, follower: MemberId) -> bool {
        let Some(pair) = self.pair(follower) else { return false };
        let config = self.options.config(pair.leader, 0, 0, "");
        if config.proposals_remembered <= FORGETS && self.nemesis.chance(1, 2) {
            self.copy_forgotten_proposals(&pair, &config);
        } else {
            self.copy_one_proposal(&pair);
        }
        true
    }

    fn pair(&self, follower: MemberId) -> Option<Pair> {
        let running = self.running();
        let leader = self.leader().filter(|leader| *leader != follower)?;
        let process = |id| self.members.get(&id).and_then(|member| member.process.as_ref());
        let follows = process(follower).is_some_and(|process| process.node.status().leader == leader);
        let open = |id: &MemberId| self.network.open(*id, leader) && self.network.open(leader, *id);
        let boot = process(leader)?.boot;
        let far = if self.options.far_links { 4 } else { 1 };
        let travels = 10 * MS + 2 * far * self.options.network.max + self.options.append.max;
        let usable = running.len() >= 3 && follows && running.iter().all(open);
        usable.then_some(Pair { leader, boot, follower, running, travels })
    }

    /// The copy arrives when the leader has resigned. What the follower is sent comes late: first what the old
    /// leader said, then the rest.
    fn copy_one_proposal(&mut self, pair: &Pair) {
        let &Pair { leader, boot, follower, travels, .. } = pair;
        let [echo, old, new] = [1, 2, 3].map(|number| self.next_fault + number);
        self.next_fault = new;
        self.network.trouble(follower, leader, echo, Trouble::Echo);
        for id in &pair.running {
            self.network.trouble(*id, follower, if *id == leader { old } else { new }, Trouble::Clog);
        }
        self.ask(follower, Request::LeaseGrant { id: 0, ttl: 1 }, None);
        self.schedule(2 * travels, Event::Feed { member: leader, boot, input: Input::Resign });
        for (after, fault) in [(4, echo), (5, old), (6, new)] {
            self.schedule(after * travels, Event::Heal { fault });
        }
    }

    /// The copies arrive when the leader has accepted more proposals than it remembers and refused one since,
    /// during a transfer of its leadership of which its heir never hears.
    fn copy_forgotten_proposals(&mut self, pair: &Pair, config: &Config) {
        let &Pair { leader, follower, travels, .. } = pair;
        let Some(heir) = pair.running.iter().copied().find(|id| ![leader, follower].contains(id)) else {
            return;
        };
        let [echo, silence] = [1, 2].map(|number| self.next_fault + number);
        self.next_fault = silence;
        self.network.trouble(follower, leader, echo, Trouble::Echo);
        for _ in 0..config.proposals_remembered + 2 {
            self.ask(follower, Request::LeaseGrant { id: 0, ttl: 1 }, None);
        }
        let transfer = 2 * travels;
        self.schedule(transfer, Event::Silence { from: leader, to: vec![heir, follower], fault: silence });
        let request = Box::new(Request::MoveLeader { target: heir });
        self.schedule(transfer, Event::Ask { member: leader, request });
        let request = Box::new(Request::LeaseGrant { id: 0, ttl: 1 });
        self.schedule(transfer + MS, Event::Ask { member: follower, request });
        // The leader gives the transfer up after an election timeout, and appends again.
        let given_up = transfer + nanos(config.heartbeat) * config.election_ticks as u64 + 2 * MS;
        self.schedule(given_up, Event::Heal { fault: echo });
        self.schedule(given_up + travels, Event::Heal { fault: silence });
    }
}
