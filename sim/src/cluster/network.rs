//! The links between members: latency, bandwidth, loss, duplication, and links that are cut, clogged, half
//! open or reset. Reordering results from the latencies.
//!
//! **Invariant:** a message arrives unchanged or not at all, as it does over TCP.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use crate::coverage::Point;
use crate::time::{MS, SECOND};
use crate::world::{Event, World};

/// The number of messages that a clogged or throttled link buffers. Further messages are lost.
const BUFFER_MAX: usize = 500;
/// The number of throttled messages that the kernel still sends after the sending process has exited.
const KERNEL_BUFFER_MAX: usize = 4;

/// A sender and a receiver.
type Link = (MemberId, MemberId);

/// A fault in one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkFault {
    /// Drops all messages. The sender may notice.
    Cut,
    /// Drops all messages. The sender does not notice.
    HalfOpen,
    /// Buffers all messages until the fault ends.
    Clog,
    /// Delivers all messages, and delivers them again when the fault ends.
    Echo,
    /// Limits the bandwidth to this many bytes per second.
    Throttle(u64),
}

#[derive(Debug)]
pub(crate) struct Network {
    /// The active faults, each with its link and fault ID.
    faults: BTreeSet<(Link, u64, LinkFault)>,
    /// The messages to deliver when a fault ends, by fault ID.
    held: BTreeMap<u64, Vec<(Link, Bytes)>>,
    /// The number of resets of each link. Messages from an earlier epoch are lost.
    epochs: BTreeMap<Link, u64>,
    /// The messages that wait at the sender of a throttled link.
    backlog: BTreeMap<Link, VecDeque<Bytes>>,
    /// The latest scheduled arrival on each link, used to count reordered messages.
    latest: BTreeMap<Link, u64>,
    pub(super) rng: Rng,
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            faults: BTreeSet::new(),
            held: BTreeMap::new(),
            epochs: BTreeMap::new(),
            backlog: BTreeMap::new(),
            latest: BTreeMap::new(),
            rng: Rng::derive(seed, &[0x0e7]),
        }
    }

    /// Adds a fault to one direction of a link, until [`Network::heal`] is called with `id`.
    pub(crate) fn add_fault(&mut self, link: Link, id: u64, fault: LinkFault) {
        self.faults.insert((link, id, fault));
    }

    fn faults_on(&self, link: Link) -> impl Iterator<Item = (u64, LinkFault)> + '_ {
        let range = (link, 0, LinkFault::Cut)..=(link, u64::MAX, LinkFault::Throttle(u64::MAX));
        self.faults.range(range).map(|(_, id, fault)| (*id, *fault))
    }

    /// Returns the ID of a fault of the given kind on a link.
    pub(super) fn find_fault(&self, link: Link, kind: LinkFault) -> Option<u64> {
        self.faults_on(link).find_map(|(id, fault)| (fault == kind).then_some(id))
    }

    /// Returns a link's bandwidth in bytes per second, or `None` if it is unlimited.
    fn bandwidth(&self, link: Link) -> Option<u64> {
        self.faults_on(link).find_map(|(_, fault)| match fault {
            LinkFault::Throttle(bandwidth) => Some(bandwidth),
            _ => None,
        })
    }

    /// Returns whether a link currently delivers messages.
    pub(crate) fn is_open(&self, link: Link) -> bool {
        self.faults_on(link).all(|(_, fault)| matches!(fault, LinkFault::Echo | LinkFault::Throttle(_)))
    }

    /// Returns whether the links in both directions between two members deliver messages.
    pub(crate) fn are_connected(&self, one: MemberId, other: MemberId) -> bool {
        self.is_open((one, other)) && self.is_open((other, one))
    }

    pub(super) fn epoch(&self, link: Link) -> u64 {
        self.epochs.get(&link).copied().unwrap_or(0)
    }

    /// Accepts a message that is not dropped. The link's faults may buffer, duplicate or throttle it.
    pub(super) fn send(&mut self, world: &mut World, link: Link, message: Bytes) {
        if let Some(id) = self.find_fault(link, LinkFault::Clog) {
            if self.hold(id, link, message) {
                world.coverage.hit(Point::MessageClogged);
            }
            return;
        }
        if let Some(id) = self.find_fault(link, LinkFault::Echo)
            && self.hold(id, link, message.clone())
        {
            world.coverage.hit(Point::MessageDuplicated);
        }
        if self.bandwidth(link).is_none() {
            return self.schedule_arrival(world, link, &message);
        }
        let backlog = self.backlog.entry(link).or_default();
        if backlog.len() < BUFFER_MAX {
            backlog.push_back(message);
            world.coverage.hit(Point::MessageThrottled);
        }
        if backlog.len() == 1 {
            self.schedule_transmission(world, link);
        }
    }

    /// Buffers a message until fault `id` ends. Returns false if the buffer is full.
    fn hold(&mut self, id: u64, link: Link, message: Bytes) -> bool {
        let held = self.held.entry(id).or_default();
        let has_room = held.len() < BUFFER_MAX;
        if has_room {
            held.push((link, message));
        }
        has_room
    }

    /// Schedules the transmission of the first message that waits for a throttled link.
    fn schedule_transmission(&self, world: &mut World, link @ (from, to): Link) {
        let first = self.backlog.get(&link).and_then(VecDeque::front);
        let (Some(first), Some(bandwidth)) = (first, self.bandwidth(link)) else { return };
        world.schedule(first.len() as u64 * SECOND / bandwidth.max(1), Event::Transmit { from, to });
    }

    /// Transmits the first message that waits for a throttled link.
    pub(crate) fn transmit(&mut self, world: &mut World, link: Link) {
        if let Some(message) = self.backlog.get_mut(&link).and_then(VecDeque::pop_front) {
            self.schedule_arrival(world, link, &message);
            self.schedule_transmission(world, link);
        }
    }

    fn schedule_arrival(&mut self, world: &mut World, link @ (from, to): Link, message: &Bytes) {
        let copies = 1 + u64::from(world.faults_enabled && self.rng.chance(world.options.duplicate, 1000));
        let latency = world.options.network;
        // A long-distance link adds a constant delay to the latency of each message.
        let is_far = world.options.far_links && (from.0 ^ to.0).count_ones().is_multiple_of(3);
        for copy in 0..copies {
            let drawn = latency.draw(&mut self.rng);
            world.coverage.add(Point::MessageSlow, u64::from(drawn > latency.max));
            let mut delay = drawn + if is_far { 3 * latency.max } else { 0 };
            if copy > 0 {
                world.coverage.hit(Point::MessageDuplicated);
                if self.rng.chance(1, 3) {
                    delay += self.rng.below(5 * SECOND);
                }
            }
            let latest = self.latest.entry(link).or_default();
            if world.now + delay < *latest {
                world.coverage.hit(Point::MessageReordered);
            }
            *latest = (*latest).max(world.now + delay);
            world.schedule(
                delay,
                Event::Deliver { from, to, epoch: self.epoch(link), message: message.clone() },
            );
        }
    }

    /// Drops the messages that an exited process had not yet passed to its kernel.
    pub(super) fn truncate_backlog(&mut self, from: MemberId) {
        for ((sender, _), backlog) in &mut self.backlog {
            if *sender == from {
                backlog.truncate(KERNEL_BUFFER_MAX);
            }
        }
    }

    /// Drops all messages that are in flight on a link.
    pub(super) fn reset(&mut self, link: Link) {
        *self.epochs.entry(link).or_default() += 1;
        self.backlog.remove(&link);
    }

    /// Drops the messages from and to a member that faults hold back.
    pub(super) fn drop_held(&mut self, member: MemberId) {
        for held in self.held.values_mut() {
            held.retain(|((from, to), _)| *from != member && *to != member);
        }
    }

    /// Ends fault `id`. The messages that it held back arrive in a burst.
    pub(crate) fn heal(&mut self, world: &mut World, id: u64) {
        self.faults.retain(|(_, other, _)| *other != id);
        for (link @ (from, to), message) in self.held.remove(&id).unwrap_or_default() {
            world.schedule(self.rng.below(MS), Event::Deliver { from, to, epoch: self.epoch(link), message });
        }
        let unthrottled = self.backlog.keys().copied().filter(|link| self.bandwidth(*link).is_none());
        for link in unthrottled.collect::<Vec<_>>() {
            for message in self.backlog.remove(&link).unwrap_or_default() {
                self.schedule_arrival(world, link, &message);
            }
        }
    }

    pub(crate) fn heal_all(&mut self, world: &mut World) {
        let active: BTreeSet<u64> = self.faults.iter().map(|(_, id, _)| *id).collect();
        let holding: Vec<u64> = self.held.keys().copied().collect();
        for id in active.into_iter().chain(holding) {
            self.heal(world, id);
        }
    }

    /// Returns the number of messages that wait for a throttled link, and the link's latest arrival time.
    #[cfg(test)]
    pub(crate) fn backlog_and_latest_arrival(&self, link: Link) -> (usize, u64) {
        (self.backlog.get(&link).map_or(0, VecDeque::len), self.latest.get(&link).copied().unwrap_or(0))
    }
}
