//! Partial partitions: members that cannot reach each other send their messages through a third member (Nifty,
//! OSDI 2020). Everything above [`Peers::send`] still sees a fully connected cluster.
//!
//! Any message shows that a direct link works, so only idle links carry probes. While a link is down in either
//! direction, both ends send a probe on every path in each tick, and `Link` chooses a path from the peer's probes.
//! A relay keeps no state: its transport queues, bounds and drops relayed messages like its own.
//!
//! Invariant: a message passes at most one relay, and no member of etcd receives the messages of this module.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Peers;
use super::link::Timing;
use crate::feature::Feature;
use crate::node::outbox::Outbox;
use crate::node::peer_message::{Introduction, PeerMessage, Probe};
use crate::node::replica::Replica;
use crate::node::{NodeEvent, Output};
use crate::protocol;
use crate::types::MemberId;

/// The consequences of a peer's probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probed {
    /// Messages to the peer go through a new relay, and those on the previous path are lost.
    pub(crate) has_new_relay: bool,
    /// The peer needs a probe at once.
    pub(crate) needs_probe: bool,
}

impl Peers {
    /// Returns the member that relays messages to a peer.
    pub(crate) fn relay_to(&self, peer: MemberId) -> Option<MemberId> {
        self.links.get(&peer)?.relay
    }

    /// Returns each peer that is reached through a relay, with that relay.
    pub(crate) fn relays(&self) -> BTreeMap<MemberId, MemberId> {
        self.links.iter().filter_map(|(peer, link)| Some((*peer, link.relay?))).collect()
    }

    /// Returns whether this member and a peer hear each other.
    pub(crate) fn reaches(&self, replica: &Replica, peer: MemberId) -> bool {
        match self.links.get(&peer) {
            Some(link) if self.can_relay(replica, peer) => link.works(Timing::of(&replica.config)),
            // Without probes an idle link is silent, but some member leads or campaigns.
            _ => {
                let ticks = replica.config.election_ticks * 5 / 4;
                self.is_connected(replica, peer)
                    && self.links.values().any(|link| link.was_heard_within(ticks))
            }
        }
    }

    /// Sends a message to a peer, on the path that currently works.
    pub(crate) fn send(
        &mut self,
        replica: &Replica,
        outbox: &mut Outbox,
        to: MemberId,
        message: &PeerMessage,
    ) {
        match self.relay_to(to) {
            None => self.send_directly(replica, outbox, to, message),
            Some(via) => self.send_through(replica, outbox, via, to, message),
        }
    }

    fn send_through(
        &mut self,
        replica: &Replica,
        outbox: &mut Outbox,
        via: MemberId,
        to: MemberId,
        message: &PeerMessage,
    ) {
        if self.may_send(replica, to, message) {
            let message = self.identities.encode(replica, message);
            self.send_directly(replica, outbox, via, &PeerMessage::Relay { to, message });
        }
    }

    /// A member of another history gets only the notice of that. A removed member gets nothing: it was not asked when the
    /// history got its name, so it may know another one.
    fn may_send(&self, replica: &Replica, to: MemberId, message: &PeerMessage) -> bool {
        let is_notice = matches!(message, PeerMessage::OtherHistory { .. });
        let is_removed = !self.contains(to) && replica.state.cluster().is_removed(to);
        to != replica.id() && !to.is_none() && !is_removed && (is_notice || !self.identities.is_foreign(to))
    }

    fn send_directly(&mut self, replica: &Replica, outbox: &mut Outbox, to: MemberId, message: &PeerMessage) {
        if !self.may_send(replica, to, message) {
            return;
        }
        if let Some(link) = self.links.get_mut(&to) {
            link.record_direct_send();
        }
        outbox.emit(Output::Send { to, message: self.identities.encode(replica, message) });
    }

    /// Records the path of a received message, and returns whether the message may be handled.
    pub(crate) fn admit(
        &mut self,
        replica: &Replica,
        from: MemberId,
        via: Option<MemberId>,
        message: &PeerMessage,
    ) -> bool {
        let link = self.links.get_mut(&from);
        let Some(via) = via else {
            if let Some(link) = link {
                link.record_direct_message();
            }
            return true;
        };
        match message {
            _ if [MemberId::NONE, via, replica.id()].contains(&from) => false,
            PeerMessage::Relay { .. } | PeerMessage::Relayed { .. } | PeerMessage::RelayLost { .. } => false,
            // The transport rejects a peer that is too old, or has missed the undo of a takeover. The relay may accept that peer.
            PeerMessage::Probe(probe) => probe.introduction.as_ref().is_some_and(|sender| {
                protocol::check(&sender.protocol).is_ok()
                    && sender.created_at >= replica.config.undone_at
                    && replica.config.created_at >= sender.undone_at
            }),
            _ => link.is_some_and(|link| link.record_relayed_message(via)),
        }
    }

    /// Passes a peer's message on to its recipient.
    pub(crate) fn pass_on(
        &mut self,
        replica: &Replica,
        outbox: &mut Outbox,
        from: MemberId,
        to: MemberId,
        message: Bytes,
    ) {
        if to != from && self.can_relay(replica, to) {
            self.send_directly(replica, outbox, to, &PeerMessage::Relayed { from, message });
        }
    }

    /// Chooses the path to a peer from that peer's probe.
    pub(crate) fn record_probe(
        &mut self,
        replica: &Replica,
        outbox: &mut Outbox,
        from: MemberId,
        via: Option<MemberId>,
        probe: &Probe,
    ) -> Probed {
        let needs_probe = self.links.entry(from).or_default().record_probe(via, probe);
        let relay =
            self.links[&from].choose(probe, Timing::of(&replica.config), |id| self.can_relay(replica, id));
        Probed { has_new_relay: self.set_relay(outbox, from, relay) && relay.is_some(), needs_probe }
    }

    /// Sends the probes that are due, once per tick. Returns the peers that their relay has stopped reaching.
    pub(crate) fn tick(&mut self, replica: &Replica, outbox: &mut Outbox) -> Vec<MemberId> {
        let timing = Timing::of(&replica.config);
        for peer in self.urls.keys() {
            self.links.entry(*peer).or_default();
        }
        let mut unreachable = Vec::new();
        for peer in self.links.keys().copied().collect::<Vec<_>>() {
            let Some(link) = self.links.get_mut(&peer) else { continue };
            link.tick(timing);
            let (is_silent, is_due) = (link.is_silent(timing), link.is_probe_due(timing));
            if is_silent && self.set_relay(outbox, peer, None) {
                unreachable.push(peer);
            }
            if is_silent && !self.contains(peer) {
                self.links.remove(&peer);
            } else if is_due {
                self.send_probe(replica, outbox, peer);
            }
        }
        unreachable
    }

    /// Handles the transport's report that the direct link is closed and refused. Returns whether the peer's process
    /// has most likely exited. If a relay still reaches the peer, only that relay can tell.
    pub(crate) fn lose_link(&mut self, replica: &Replica, outbox: &mut Outbox, peer: MemberId) -> bool {
        for (other, _) in self.relays().into_iter().filter(|(_, via)| *via == peer) {
            self.set_relay(outbox, other, None);
        }
        if self.relay_to(peer).is_some() {
            return false;
        }
        self.links.entry(peer).or_default().record_loss(Timing::of(&replica.config));
        for other in self.possible_relays(replica, peer) {
            self.send_directly(replica, outbox, other, &PeerMessage::RelayLost { peer });
        }
        true
    }

    pub(crate) fn send_probe(&mut self, replica: &Replica, outbox: &mut Outbox, to: MemberId) {
        let is_capable = self.can_relay(replica, to);
        let Some(link) = self.links.get_mut(&to) else { return };
        self.probes_sent += 1;
        let mut probe = link.probe(replica.config.boot, self.probes_sent, Timing::of(&replica.config));
        if is_capable {
            self.send_directly(replica, outbox, to, &PeerMessage::Probe(probe.clone()));
        }
        if !probe.searching {
            return;
        }
        probe.introduction = Some(Introduction {
            features: Feature::announce(&replica.config.features),
            protocol: protocol::ANNOUNCEMENT.to_owned(),
            created_at: replica.config.created_at,
            undone_at: replica.config.undone_at,
        });
        let probe = PeerMessage::Probe(probe);
        for via in self.possible_relays(replica, to) {
            self.send_through(replica, outbox, via, to, &probe);
        }
    }

    /// Changes the path to a peer, and returns whether it differs from the previous path.
    fn set_relay(&mut self, outbox: &mut Outbox, peer: MemberId, via: Option<MemberId>) -> bool {
        let Some(link) = self.links.get_mut(&peer).filter(|link| link.relay != via) else { return false };
        link.relay = via;
        outbox.emit(Output::SetRelay { to: peer, via });
        outbox.event(via.map_or(NodeEvent::RelayEnded { peer }, |via| NodeEvent::RelayStarted { peer, via }));
        true
    }

    /// Returns the members that could relay messages to a peer.
    fn possible_relays(&self, replica: &Replica, peer: MemberId) -> Vec<MemberId> {
        self.identities
            .introduced()
            .iter()
            .copied()
            .filter(|id| *id != peer && self.can_relay(replica, *id))
            .collect()
    }

    fn can_relay(&self, replica: &Replica, peer: MemberId) -> bool {
        replica.config.uses_relays && self.is_native(replica, peer)
    }
}
