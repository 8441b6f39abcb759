//! What this member knows about its peers: their URLs, their connections and what they have announced. `relay` chooses
//! the path of each message, and `features` decides which features the members can use together. `identities` and
//! `strangers` recognize the peers of another history.

mod features;
mod identities;
mod link;
mod relay;
mod silence;
pub(crate) mod strangers;

pub(crate) use identities::{Identities, Sender};
pub(crate) use silence::Silence;

use std::collections::{BTreeMap, BTreeSet};

use super::Output;
use super::outbox::Outbox;
use super::replica::Replica;
use crate::feature::Feature;
use crate::time::Time;
use crate::types::MemberId;

/// A peer's notice of its stop is valid for this many election timeouts.
const STOP_NOTICE_TIMEOUTS: usize = 3;

/// The other members, and members that connect before this member has received the membership.
#[derive(Debug)]
pub(crate) struct Peers {
    pub(crate) identities: Identities,
    /// The peer URLs that the driver was last given.
    urls: BTreeMap<MemberId, Vec<String>>,
    /// The time since which each peer has been connected.
    connected: BTreeMap<MemberId, Time>,
    /// The features that each peer last announced in this run. The entry remains while a peer is down, and ends when
    /// etcd responds in its place.
    features: BTreeMap<MemberId, BTreeSet<Feature>>,
    /// The links to the known members, and to other members while their probes arrive.
    links: BTreeMap<MemberId, link::Link>,
    /// The peers that have stopped serving, with the age of their last notice in ticks.
    stopped: BTreeMap<MemberId, usize>,
    probes_sent: u64,
    /// The numbers of Raft's append messages since startup.
    pub(crate) appends_sent: u64,
    pub(crate) appends_received: u64,
}

impl Peers {
    pub(crate) fn new(identities: Identities) -> Self {
        Self {
            identities,
            urls: BTreeMap::new(),
            connected: BTreeMap::new(),
            features: BTreeMap::new(),
            links: BTreeMap::new(),
            stopped: BTreeMap::new(),
            probes_sent: 0,
            appends_sent: 0,
            appends_received: 0,
        }
    }

    /// Returns the IDs of the other members.
    pub(crate) fn ids(&self) -> impl ExactSizeIterator<Item = MemberId> {
        self.urls.keys().copied()
    }

    pub(crate) fn contains(&self, peer: MemberId) -> bool {
        self.urls.contains_key(&peer)
    }

    /// Tells the driver about a peer's URLs.
    pub(crate) fn set(&mut self, outbox: &mut Outbox, id: MemberId, urls: Vec<String>) {
        self.urls.insert(id, urls.clone());
        outbox.emit(Output::SetPeer { id, urls });
    }

    /// Tells the driver how the applied membership has changed the set of peers and their URLs.
    pub(crate) fn update(&mut self, replica: &Replica, outbox: &mut Outbox) {
        let cluster = replica.state.cluster();
        let removed: Vec<_> = self.urls.extract_if(.., |id, _| cluster.member(*id).is_none()).collect();
        for (id, _) in removed {
            self.connected.remove(&id);
            self.forget_announcements(id);
            outbox.emit(Output::RemovePeer { id });
        }
        for member in replica.state.members().into_iter().filter(|member| member.id != replica.id()) {
            if *self.urls.entry(member.id).or_default() != member.peer_urls {
                self.set(outbox, member.id, member.peer_urls);
            }
        }
    }

    /// Forgets all that a peer has said about itself.
    fn forget_announcements(&mut self, peer: MemberId) {
        self.features.remove(&peer);
        self.stopped.remove(&peer);
        self.identities.forget(peer);
    }

    /// Records that a peer is reachable, and returns whether that is news.
    pub(crate) fn connect(&mut self, peer: MemberId, now: Time) -> bool {
        let is_new = !self.connected.contains_key(&peer);
        if is_new {
            self.connected.insert(peer, now);
        }
        is_new
    }

    pub(crate) fn disconnect(&mut self, peer: MemberId) {
        self.connected.remove(&peer);
    }

    /// Returns the IDs of the connected peers, which need not be known members.
    pub(crate) fn connected(&self) -> impl Iterator<Item = MemberId> {
        self.connected.keys().copied()
    }

    pub(crate) fn connected_since(&self, peer: MemberId) -> Option<Time> {
        self.connected.get(&peer).copied()
    }

    /// Returns whether a member is this member or a connected peer.
    pub(crate) fn is_connected(&self, replica: &Replica, member: MemberId) -> bool {
        member == replica.id() || self.connected.contains_key(&member)
    }

    pub(crate) fn record_stop(&mut self, peer: MemberId) {
        if self.contains(peer) {
            self.stopped.insert(peer, 0);
        }
    }

    /// Returns whether a peer has said that it has stopped serving.
    pub(crate) fn has_stopped(&self, peer: MemberId) -> bool {
        self.stopped.contains_key(&peer)
    }

    /// Runs once per tick. A peer that could not store its stop serves again after a restart, so a notice expires while
    /// its sender is connected.
    pub(crate) fn age_stops(&mut self, replica: &Replica) {
        self.stopped.retain(|peer, age| {
            *age += usize::from(self.connected.contains_key(peer));
            *age <= STOP_NOTICE_TIMEOUTS * replica.config.election_ticks
        });
    }

    /// Returns whether no peer is known or connected.
    pub(crate) fn is_alone(&self) -> bool {
        self.urls.is_empty() && self.connected.is_empty()
    }
}
