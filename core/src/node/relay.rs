//! Partial partitions: members that cannot reach each other send their messages through a third member (Nifty,
//! OSDI 2020). Everything above [`Node::send`] still sees a fully connected cluster.
//!
//! Any message shows that a direct link works, so only idle links carry probes. While a link is down in either
//! direction, both ends send a probe on every path in each tick, and [`Link`] chooses a path from the peer's probes.
//! A relay keeps no state: its transport queues, bounds and drops relayed messages like its own.
//!
//! Invariant: a message passes at most one relay, and only members that announced [`Capability::Relay`] receive the
//! messages of this module.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::link::{Link, Timing};
use super::peer_message::{Introduction, PeerMessage, Probe};
use super::{Node, NodeEvent, Output};
use crate::capability::Capability;
use crate::feature::Feature;
use crate::planted::{self, Bug};
use crate::types::MemberId;

/// The links to the known members, and to other members while their probes arrive.
#[derive(Debug, Default)]
pub(super) struct Links {
    links: BTreeMap<MemberId, Link>,
    probes_sent: u64,
}

impl Links {
    /// Returns the member that relays messages to a peer.
    pub(super) fn relay_to(&self, peer: MemberId) -> Option<MemberId> {
        self.links.get(&peer)?.relay
    }

    /// Returns each peer that is reached through a relay, with that relay.
    pub(super) fn relays(&self) -> BTreeMap<MemberId, MemberId> {
        self.links.iter().filter_map(|(peer, link)| Some((*peer, link.relay?))).collect()
    }
}

impl Node {
    /// Sends a message to a peer, on the path that currently works.
    pub(super) fn send(&mut self, to: MemberId, message: &PeerMessage) {
        match self.links.relay_to(to) {
            None => self.send_directly(to, message),
            Some(via) => self.send_directly(via, &PeerMessage::Relay { to, message: message.encode() }),
        }
    }

    fn send_directly(&mut self, to: MemberId, message: &PeerMessage) {
        if to == self.config.member_id || to.is_none() {
            return;
        }
        if let Some(link) = self.links.links.get_mut(&to) {
            link.record_direct_send();
        }
        self.emit(Output::Send { to, message: message.encode() });
    }

    /// Records the path of a received message, and returns whether the message may be handled.
    pub(super) fn admit(&mut self, from: MemberId, via: Option<MemberId>, message: &PeerMessage) -> bool {
        let link = self.links.links.get_mut(&from);
        let Some(via) = via else {
            if let Some(link) = link {
                link.record_direct_message();
            }
            return true;
        };
        match message {
            _ if [MemberId::NONE, via, self.config.member_id].contains(&from) => false,
            PeerMessage::Relay { .. } | PeerMessage::Relayed { .. } | PeerMessage::RelayLost { .. } => false,
            // The transport rejects a peer that missed the undo of a takeover. The relay may accept both histories.
            PeerMessage::Probe(probe) => probe.introduction.as_ref().is_some_and(|sender| {
                sender.created_at >= self.config.undone_at && self.config.created_at >= sender.undone_at
            }),
            _ => link.is_some_and(|link| link.record_relayed_message(via)),
        }
    }

    /// Passes a peer's message on to its recipient.
    pub(super) fn handle_relay(&mut self, from: MemberId, to: MemberId, message: Bytes) {
        if to != from && self.can_relay(to) {
            self.send_directly(to, &PeerMessage::Relayed { from, message });
        }
    }

    pub(super) fn handle_probe(&mut self, from: MemberId, via: Option<MemberId>, probe: &Probe) {
        if let Some(sender) = &probe.introduction {
            self.capabilities.insert(from, Capability::announced(&sender.capabilities));
            let features = Feature::announced(&sender.features);
            if self.announced.get(&from) != Some(&features) {
                self.handle_announced(from, features);
            }
        }
        let is_news = self.links.links.entry(from).or_default().record_probe(via, probe);
        let relay = self.links.links[&from].choose(probe, Timing::of(&self.config), |id| self.can_relay(id));
        self.set_relay(from, relay);
        if is_news {
            self.send_probe(from);
        }
    }

    /// Runs once per tick.
    pub(super) fn drive_links(&mut self) {
        let timing = Timing::of(&self.config);
        for peer in self.peers.keys() {
            self.links.links.entry(*peer).or_default();
        }
        for peer in self.links.links.keys().copied().collect::<Vec<_>>() {
            let Some(link) = self.links.links.get_mut(&peer) else { continue };
            link.tick(timing);
            let (is_silent, is_due) = (link.is_silent(timing), link.is_probe_due(timing));
            if is_silent && link.relay.is_some() {
                self.set_relay(peer, None);
                self.handle_peer_unreachable(peer);
            }
            if is_silent && !self.peers.contains_key(&peer) {
                self.links.links.remove(&peer);
            } else if is_due {
                self.send_probe(peer);
            }
        }
    }

    /// Handles the transport's report of a new direct connection. The previous connection may have lost messages.
    pub(super) fn handle_link_opened(&mut self, peer: MemberId) {
        self.handle_peer_connected(peer);
        if self.links.relay_to(peer).is_none() {
            self.resend_requests(peer);
        }
    }

    /// Handles the transport's report that messages on the direct link were dropped.
    pub(super) fn handle_link_failed(&mut self, peer: MemberId) {
        if self.links.relay_to(peer).is_none() {
            self.handle_peer_unreachable(peer);
        }
    }

    /// Handles the transport's report that the direct link is closed and refused. If a relay still reaches the
    /// peer, only that relay can tell whether the peer's process has exited.
    pub(super) fn handle_link_lost(&mut self, peer: MemberId) {
        for (other, _) in self.links.relays().into_iter().filter(|(_, via)| *via == peer) {
            self.set_relay(other, None);
        }
        if self.links.relay_to(peer).is_some() {
            return;
        }
        let (timing, link) = (Timing::of(&self.config), self.links.links.entry(peer).or_default());
        link.record_loss(timing);
        if link.is_silent(timing) {
            // The peer's next process may be an older release. Its announcement precedes its messages on any path.
            self.capabilities.remove(&peer);
        }
        for other in self.possible_relays(peer) {
            self.send_directly(other, &PeerMessage::RelayLost { peer });
        }
        self.handle_transfer_ended(peer);
        self.handle_peer_lost(peer);
    }

    pub(super) fn handle_relay_lost(&mut self, from: MemberId, peer: MemberId) {
        if self.links.relay_to(peer) == Some(from) {
            self.handle_peer_lost(peer);
        }
    }

    fn send_probe(&mut self, to: MemberId) {
        let is_capable = self.can_relay(to);
        // If the peer's capabilities are unknown, the relay checks them.
        let is_old = !is_capable && self.capabilities.contains_key(&to);
        let Some(link) = self.links.links.get_mut(&to).filter(|_| !is_old) else { return };
        self.links.probes_sent += 1;
        let mut probe = link.probe(self.config.boot, self.links.probes_sent, Timing::of(&self.config));
        if is_capable {
            self.send_directly(to, &PeerMessage::Probe(probe.clone()));
        }
        if !probe.searching {
            return;
        }
        probe.introduction = Some(Introduction {
            features: Feature::announce(&self.config.features),
            capabilities: Capability::announce(&self.config.capabilities),
            created_at: self.config.created_at,
            undone_at: self.config.undone_at,
        });
        let envelope = PeerMessage::Relay { to, message: PeerMessage::Probe(probe).encode() };
        for via in self.possible_relays(to) {
            self.send_directly(via, &envelope);
        }
    }

    fn set_relay(&mut self, peer: MemberId, via: Option<MemberId>) {
        let Some(link) = self.links.links.get_mut(&peer).filter(|link| link.relay != via) else { return };
        link.relay = via;
        if !planted::on(Bug::SnapshotNotRelayed) {
            self.emit(Output::SetRelay { to: peer, via });
        }
        let Some(via) = via else { return self.event(NodeEvent::RelayEnded { peer }) };
        self.event(NodeEvent::RelayStarted { peer, via });
        // The messages on the previous path are lost.
        if self.peers.contains_key(&peer) {
            self.consensus.report_unreachable(peer);
        }
        self.resend_requests(peer);
    }

    /// Returns the members that could relay messages to a peer.
    fn possible_relays(&self, peer: MemberId) -> Vec<MemberId> {
        self.capabilities.keys().copied().filter(|id| *id != peer && self.can_relay(*id)).collect()
    }

    fn can_relay(&self, peer: MemberId) -> bool {
        self.peer_supports(peer, Capability::Relay) || planted::on(Bug::RelayUnannounced)
    }
}
