//! Messages that arrive long after they were sent: after restarts of their receiver, and several changes of leader.
//!
//! A TCP connection ends with its process, so the network alone cannot do this. Whatever stores messages on their way can.
//! A relay that is paused passes them on to the receiver's next process, and a sender that is paused still has them in the
//! queue of its transport. A proxy between the members may send the buffered start of a gRPC stream again. A straggler is
//! therefore an unchanged message between the same two members, and it arrives only over an open link, at a running member
//! that still accepts the sender. Links to etcd have no stragglers, because etcd has no relays and never repeats a message.
//!
//! **Invariant:** no straggler arrives after the faults have ended.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::node::EtcdMessage;
use cairn_core::types::MemberId;

use super::Cluster;
use crate::coverage::Point;
use crate::kinds;
use crate::random::{log_uniform, pick};
use crate::time::{MS, SECOND};
use crate::world::{Age, Event, Straggler, World};

/// A link holds this many messages of each kind, so that heartbeats do not displace the rare kinds.
const HELD_MAX: usize = 4;

/// The held messages, by sender, receiver and kind.
pub(super) type Stragglers = BTreeMap<(MemberId, MemberId, usize), Vec<Straggler>>;

impl Cluster {
    fn age(&self, id: MemberId) -> Age {
        Age { starts: self.members[&id].starts, elections: self.elections }
    }

    /// Sometimes holds a message, or a copy of it. Returns whether the message itself is held.
    pub(super) fn hold_straggler(
        &mut self,
        world: &World,
        from: MemberId,
        to: MemberId,
        message: &Bytes,
    ) -> bool {
        let is_drawn = world.faults_enabled && self.network.rng.chance(world.options.stragglers, 1000);
        if !is_drawn || self.is_etcd(from) || self.is_etcd(to) {
            return false;
        }
        let sent = self.age(to);
        let held = self.stragglers.entry((from, to, kinds::of_message(message))).or_default();
        if held.len() == HELD_MAX {
            return false;
        }
        let rng = &mut self.network.rng;
        let (starts, elections) =
            pick(rng, &[(1, 0), (1, 0), (2, 0), (0, 1), (0, 2), (0, 3), (1, 1), (1, 2)]);
        let due = Age { starts: sent.starts + starts, elections: sent.elections + elections };
        held.push(Straggler { from, to, message: message.clone(), sent, due });
        rng.chance(1, 3)
    }

    /// Schedules the arrival of the messages that are due, after a start or an election.
    pub(super) fn release_stragglers(&mut self, world: &mut World) {
        let mut stragglers = std::mem::take(&mut self.stragglers);
        for ((_, to, _), held) in &mut stragglers {
            let age = self.age(*to);
            let is_due =
                |it: &mut Straggler| age.starts >= it.due.starts && age.elections >= it.due.elections;
            for straggler in held.extract_if(.., is_due) {
                // A new process reuses the request numbers of its first seconds.
                let delay = log_uniform(&mut self.network.rng, MS, 4 * SECOND);
                world.schedule(delay, Event::Straggler(Box::new(straggler)));
            }
        }
        self.stragglers = stragglers;
    }

    /// Delivers a message that was held, once it has a path to a running process.
    pub(crate) fn deliver_straggler(&mut self, world: &mut World, straggler: Straggler) {
        let Straggler { from, to, .. } = straggler;
        if !world.faults_enabled || self.members[&to].removed || self.has_removed(to, from) {
            return;
        }
        // One of the two has returned to etcd.
        if self.is_etcd(from) || self.is_etcd(to) {
            return;
        }
        if self.members.process(to).is_none() || !self.network.is_open((from, to)) {
            return world.schedule(self.network.rng.below(SECOND), Event::Straggler(Box::new(straggler)));
        }
        let Straggler { message, sent, .. } = straggler;
        let age = self.age(to);
        world.log(|| {
            format!(
                "{to:16x} gets a straggler of kind {} from {from:x}, sent at {sent:?}",
                kinds::of_message(&message)
            )
        });
        world.coverage.add(Point::LateAfterRestart, u64::from(age.starts > sent.starts));
        world.coverage.add(Point::LateAfterElections, u64::from(age.elections >= sent.elections + 2));
        match EtcdMessage::from_output(&message) {
            Some(EtcdMessage::Propose(_)) => world.coverage.hit(Point::LateProposal),
            Some(EtcdMessage::ReadIndex(_)) => world.coverage.hit(Point::LateReadIndex),
            Some(EtcdMessage::ReadIndexReply(..)) => world.coverage.hit(Point::LateReadIndexReply),
            Some(EtcdMessage::Call(..)) => world.coverage.hit(Point::LateForward),
            Some(EtcdMessage::CallReply(..)) => world.coverage.hit(Point::LateForwardReply),
            Some(EtcdMessage::Raft(_)) | None => {}
        }
        self.deliver(world, from, to, self.network.epoch((from, to)), message);
    }
}
