//! The features and capabilities that peers announce, and the checks before the first use of a [`Feature`]. A
//! downgrade in progress forbids any first use.
//!
//! A feature's command is proposed only if the feature is already in use, or if every member has announced
//! support for it. For the oldest features, a quorum suffices if the other members are silent. Applying the first such
//! command enables the feature permanently. Afterwards, a release without the feature can neither read the log nor
//! open the database.

use std::collections::BTreeSet;

use super::Peers;
use crate::capability::Capability;
use crate::cluster::quorum;
use crate::error::Error;
use crate::feature::Feature;
use crate::node::Output;
use crate::node::outbox::Outbox;
use crate::node::peer_message::Introduction;
use crate::node::replica::Replica;
use crate::types::MemberId;

impl Peers {
    pub(crate) fn record_features(
        &mut self,
        replica: &Replica,
        outbox: &mut Outbox,
        peer: MemberId,
        features: BTreeSet<Feature>,
    ) {
        self.features.insert(peer, features);
        if replica.state.is_in_transition() {
            outbox.emit(Output::SetProtocol { peer, is_etcd: false });
        }
    }

    /// Records that a peer has returned to etcd, which keeps the member's ID and announces nothing.
    pub(crate) fn record_etcd(&mut self, replica: &Replica, outbox: &mut Outbox, peer: MemberId) {
        if replica.state.is_in_transition() {
            self.forget_announcements(peer);
            outbox.emit(Output::SetProtocol { peer, is_etcd: true });
        }
    }

    pub(crate) fn record_capabilities(&mut self, peer: MemberId, capabilities: BTreeSet<Capability>) {
        self.identities.record_capabilities(peer, &capabilities);
        self.applies_returns.insert(peer, capabilities.contains(&Capability::Return));
        self.capabilities.insert(peer, capabilities);
    }

    /// Records the announcements of a relayed probe, and returns whether the peer's features have changed.
    pub(crate) fn record_introduction(&mut self, peer: MemberId, sender: &Introduction) -> bool {
        self.record_capabilities(peer, Capability::announced(&sender.capabilities));
        let features = Feature::announced(&sender.features);
        self.features.insert(peer, features.clone()) != Some(features)
    }

    /// Returns whether both this member and the peer have a capability. It is false until the peer has announced it,
    /// and during a transition for all but [`Capability::Stop`] and [`Capability::Progress`].
    pub(crate) fn supports(&self, replica: &Replica, peer: MemberId, capability: Capability) -> bool {
        replica.config.capabilities.contains(&capability)
            && (matches!(capability, Capability::Stop | Capability::Progress)
                || !replica.state.is_in_transition())
            && self.capabilities.get(&peer).is_some_and(|announced| announced.contains(&capability))
    }

    /// Returns whether a peer is known to run etcd or a release before 0.4.0.
    pub(crate) fn has_older(&self, replica: &Replica) -> bool {
        let is_older =
            |peer| self.capabilities.get(&peer).is_some_and(|it| !it.contains(&Capability::Progress));
        replica.state.is_in_transition() || self.ids().any(is_older)
    }

    /// Returns whether a peer would skip a return, by its last announcement. A peer that is down would skip it at its next start.
    pub(crate) fn any_skips_returns(&self) -> bool {
        self.ids().any(|peer| self.applies_returns.get(&peer) == Some(&false))
    }

    /// Checks that a command of this feature may be proposed.
    pub(crate) fn check_feature(&self, replica: &Replica, feature: Feature) -> Result<(), Error> {
        // In a transition, the encoder refuses what etcd lacks.
        let is_etcds = replica.state.is_in_transition() && feature != Feature::Converted;
        if replica.state.uses(feature) || is_etcds {
            return Ok(());
        }
        if let Some(target) = replica.state.downgrade() {
            return Err(Error::NotSupported(format!(
                "\"{}\" cannot be used for the first time while a downgrade to {target} is in progress; it ends \
                 with \"downgrade cancel\"",
                feature.name()
            )));
        }
        // After the finish, no member of etcd could replace such a member.
        if let Some(id) = self.ids().find(|id| feature == Feature::Converted && self.has_stopped(*id)) {
            return Err(Error::NotSupported(format!(
                "member {id:x} has stopped serving: replace it before the conversion is finished"
            )));
        }
        let supports = |id: &MemberId| {
            let announced = self.features.get(id);
            let own = (*id == replica.id()).then_some(&replica.config.features);
            own.or(announced).is_some_and(|features| features.contains(&feature))
        };
        if replica.state.cluster().member(replica.id()).is_none() {
            return Err(Error::NotSupported(format!(
                "the first use of \"{}\" needs the support of every member, and this member does not \
                 know the membership yet: try again",
                feature.name()
            )));
        }
        let voters = replica.voters();
        let has_quorum = voters.iter().filter(|id| supports(id)).count() >= quorum(voters.len());
        // A connected peer is about to announce its features.
        let is_silent = |id| !self.features.contains_key(&id) && !self.is_connected(replica, id);
        let is_exempt = |id| feature.needs_only_quorum() && has_quorum && is_silent(id);
        let members = replica.state.cluster().members();
        let missing = members.filter(|member| !supports(&member.id) && !is_exempt(member.id));
        let missing: Vec<String> =
            missing.map(|member| format!("{:x} ({})", member.id, member.name)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Error::NotSupported(format!(
            "the first use of \"{}\" needs the support of every member, and has none from {}: upgrade or start \
             these members, or remove them, and try again",
            feature.name(),
            missing.join(", ")
        )))
    }

    /// Returns whether a peer must be treated as a member of etcd. Only Cairn's members announce features.
    pub(crate) fn may_be_etcd(&self, replica: &Replica, peer: MemberId) -> bool {
        replica.state.is_in_transition() && peer != replica.id() && !self.features.contains_key(&peer)
    }
}
