//! The peer transport of each process: connection state, feature announcements and snapshot transfers.
//!
//! A transport sends only to members whose address it knows, from the applied membership or from a received
//! message.

use bytes::Bytes;
use cairn_core::backend::Batch;
use cairn_core::mvcc::StoreView;
use cairn_core::node::{Input, is_report};
use cairn_core::types::MemberId;

use super::{Cluster, LinkFault};
use crate::coverage::{Activity, Point};
use crate::time::MS;
use crate::world::{Event, Tag, World};

/// The shortest time that a new connection takes.
const RECONNECT_TIME: u64 = MS;

impl Cluster {
    pub(crate) fn send(&mut self, world: &mut World, from: MemberId, to: MemberId, message: Bytes) {
        let Some(message) = self.translate(world, from, to, message) else { return };
        world.trace.step(Tag::Message, &[from.0, to.0]);
        world.trace.bytes(&message);
        world.stats.messages += 1;
        if let Some(count) = &mut world.stats.basic_messages {
            *count += u64::from(!is_report(&message));
        }
        world.stats.message_bytes += message.len() as u64;
        let has_fault = |kind| self.network.find_fault((from, to), kind).is_some();
        let has_address = self.members.process(from).is_none_or(|process| process.peers.known.contains(&to));
        let cut = has_fault(LinkFault::Cut) || !self.members.contains_key(&to) || !has_address;
        let half_open = !cut && has_fault(LinkFault::HalfOpen);
        let lost = world.faults_enabled && self.network.rng.chance(world.options.loss, 1000);
        let noticed = self.network.rng.chance(1, 2);
        if cut || !half_open && lost && noticed && self.take_reset(world, from) {
            self.report_unreachable(world, from, to, noticed);
        } else {
            self.report_connected(world, from, to);
        }
        if cut || half_open {
            world.coverage.hit(Point::MessageCut);
        } else if lost {
            world.coverage.hit(Point::MessageLost);
        } else if !self.hold_straggler(world, from, to, &message) {
            self.network.send(world, (from, to), message);
        }
    }

    /// Returns whether a process can lose another connection. A node repeats its requests on each new connection, so
    /// reconnects that take no time would multiply them without bound.
    fn take_reset(&mut self, world: &World, id: MemberId) -> bool {
        let process = self.members.process_mut(id).filter(|process| process.peers.next_reset <= world.now);
        process.map(|process| process.peers.next_reset = world.now + RECONNECT_TIME).is_some()
    }

    /// Notifies a node of a failed send, if the peer was connected or `always` is set.
    fn report_unreachable(&mut self, world: &mut World, id: MemberId, peer: MemberId, always: bool) {
        let Some(process) = self.members.process_mut(id) else { return };
        if process.peers.connected.remove(&peer) || always {
            // A transport may wrongly conclude that the peer's process has exited.
            let input = match self.network.rng.chance(1, 8) {
                true => Input::PeerLost { peer },
                false => Input::PeerUnreachable { peer },
            };
            world.feed_later(id, process.boot, input);
        }
    }

    /// Notifies a node of a new connection, unless the peer was already connected.
    fn report_connected(&mut self, world: &mut World, id: MemberId, peer: MemberId) {
        let Some(process) = self.members.process_mut(id) else { return };
        if process.peers.connected.insert(peer) {
            world.feed_later(id, process.boot, Input::PeerConnected { peer });
            self.announce(world, id, peer);
        }
    }

    /// Returns whether a process has applied the removal of `peer`, whose own process may still be running.
    pub(crate) fn has_removed(&self, id: MemberId, peer: MemberId) -> bool {
        self.members.process(id).is_some_and(|process| process.peers.removed.contains(&peer))
    }

    /// Opens the connections that the links allow. A transport redials a peer even if it has no message to send, and
    /// both ends then introduce themselves.
    pub(crate) fn redial(&mut self, world: &mut World) {
        let mut running = self.members.running();
        running.retain(|id| !self.members[id].paused);
        for (&from, &to) in running.iter().flat_map(|from| running.iter().map(move |to| (from, to))) {
            let has_address =
                self.members.process(from).is_some_and(|process| process.peers.known.contains(&to));
            if from != to && has_address && self.network.is_open((from, to)) {
                self.report_connected(world, from, to);
                self.introduce(world, to, from);
            }
        }
    }

    pub(crate) fn deliver(
        &mut self,
        world: &mut World,
        from: MemberId,
        to: MemberId,
        epoch: u64,
        message: Bytes,
    ) {
        if epoch < self.network.epoch((from, to)) {
            return world.coverage.hit(Point::MessageCut);
        }
        if self.is_copied_proposal(from, to, &message) {
            return;
        }
        let Some(process) = self.members.process_mut(to) else { return };
        if !process.peers.removed.contains(&from) {
            // Every message carries the sender's URLs.
            process.peers.known.insert(from);
        }
        let boot = process.boot;
        self.is_mistaken(world, to, from);
        // Both ends of a connection introduce themselves.
        self.introduce(world, from, to);
        self.introduce(world, to, from);
        self.feed(world, to, boot, Input::Peer { from, message });
    }

    /// Resets the connections between two members. Messages in flight are lost, and both members notice.
    pub(crate) fn reset_connections(&mut self, world: &mut World, one: MemberId, other: MemberId) {
        for (from, to) in [(one, other), (other, one)] {
            self.network.reset((from, to));
            if let Some(process) = self.members.process_mut(from)
                && process.peers.connected.remove(&to)
            {
                world.feed_later(from, process.boot, Input::PeerUnreachable { peer: to });
            }
        }
    }

    /// Closes the connections of an exited process, as its kernel would. Partitioned peers do not notice.
    pub(super) fn close_connections(&mut self, world: &mut World, id: MemberId) {
        self.network.truncate_backlog(id);
        for peer in self.members.values().filter_map(|member| member.process.as_ref()) {
            if self.network.are_connected(id, peer.member) {
                let delay = world.options.network.draw(&mut self.network.rng);
                let input = Input::PeerLost { peer: id };
                world.schedule(delay, Event::Feed { member: peer.member, boot: peer.boot, input });
            }
        }
    }

    /// Exchanges feature announcements between a new process and each reachable peer.
    pub(crate) fn announce_all(&mut self, world: &mut World, id: MemberId) {
        for other in self.members.running() {
            if other != id && self.network.are_connected(id, other) {
                self.announce(world, id, other);
                self.announce(world, other, id);
            }
        }
    }

    /// Introduces `from` to `to`, unless that process knows it, or one of them runs etcd.
    fn introduce(&mut self, world: &mut World, from: MemberId, to: MemberId) {
        let (Some(sender), Some(receiver)) = (self.members.process(from), self.members.process(to)) else {
            return;
        };
        if receiver.peers.announced.get(&from) == Some(&sender.boot) || self.is_etcd(from) || self.is_etcd(to)
        {
            return;
        }
        let (sender_boot, boot) = (sender.boot, receiver.boot);
        if let Some(receiver) = self.members.process_mut(to) {
            receiver.peers.announced.insert(from, sender_boot);
        }
        self.feed(world, to, boot, Input::PeerIntroduced { peer: from });
    }

    /// Introduces `from`, and announces its features on its new connection to `to`.
    fn announce(&mut self, world: &mut World, from: MemberId, to: MemberId) {
        self.introduce(world, from, to);
        let (Some(sender), Some(receiver)) = (self.members.process(from), self.members.process(to)) else {
            return;
        };
        // Other runs announce no features, because they use only common ones.
        let needs_features =
            world.options.upgrade || world.options.auth_clients > 0 || world.options.transition;
        if needs_features && !self.is_etcd(from) && !self.is_etcd(to) {
            let input = Input::PeerAnnounced { peer: from, features: sender.features.clone() };
            world.schedule(MS, Event::Feed { member: to, boot: receiver.boot, input });
        }
    }

    /// Completes a snapshot transfer, and reports the result to the sender.
    pub(crate) fn finish_snapshot(
        &mut self,
        world: &mut World,
        (from, boot): (MemberId, u64),
        to: MemberId,
        header: Bytes,
        view: &StoreView,
    ) {
        let via = self.members.process(from).and_then(|sender| sender.peers.relays.get(&to).copied());
        let has_path = via.map_or(self.network.is_open((from, to)), |via| {
            let runs = self.members.get(&via).is_some_and(|relay| relay.process.is_some() && !relay.paused);
            runs && self.network.is_open((from, via)) && self.network.is_open((via, to))
        });
        let arrived = has_path && !(world.faults_enabled && self.network.rng.chance(1, 10));
        let Some(sender) = self.members.process_of_boot(from, boot) else { return };
        sender.peers.snapshots_in_flight -= 1;
        let mut ok = false;
        if let Some(receiver) = self.members.get_mut(&to).filter(|member| arrived && !member.paused)
            && let Some(process) =
                receiver.process.as_mut().filter(|process| process.storage.incoming.is_none())
        {
            let rows = view.rows(None).map(|row| row.map(|(table, key, value)| (table, key, Some(value))));
            let batch = match rows.collect() {
                Ok(changes) => Batch { changes },
                Err(fatal) => return self.exit(world, from, &fatal),
            };
            match process.storage.store.receive(world.options.engine, &batch) {
                Ok(incoming) => {
                    process.storage.incoming = Some(incoming);
                    ok = true;
                    world.coverage.add(Point::SnapshotRelayed, u64::from(via.is_some()));
                    let boot = process.boot;
                    self.feed(world, to, boot, Input::SnapshotReceived { from, header });
                    self.note_activity(world, to, Activity::ReceivingSnapshot);
                }
                Err(_) if receiver.disk.is_dead() => self.crash(world, to),
                // The transfer fails if the receiver cannot store the snapshot, for example on a full disk.
                Err(_) => {}
            }
        }
        world.feed_later(from, boot, Input::SnapshotSent { to, ok });
    }
}
