//! The features that peers announce, and the checks before the first use of a [`Feature`]. A downgrade in progress forbids
//! any first use.
//!
//! A feature's command is proposed only if the feature is in use or common, or if every member has announced support for it.
//! Applying the first such command enables the feature permanently. Afterwards, a release without the feature can neither
//! read the log nor open the database.

use std::collections::BTreeSet;

use super::Peers;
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

    /// Records the announcements of a relayed probe, and returns whether the peer's features have changed.
    pub(crate) fn record_introduction(&mut self, peer: MemberId, sender: &Introduction) -> bool {
        self.identities.introduce(peer);
        let features = Feature::announced(&sender.features);
        self.features.insert(peer, features.clone()) != Some(features)
    }

    /// Returns whether a peer has introduced itself as Cairn.
    pub(crate) fn runs_cairn(&self, peer: MemberId) -> bool {
        self.identities.introduced().contains(&peer)
    }

    /// Returns whether a peer may get any message. A transition allows only reports of progress and of a stop.
    pub(crate) fn is_native(&self, replica: &Replica, peer: MemberId) -> bool {
        self.runs_cairn(peer) && !replica.state.is_in_transition()
    }

    /// Returns whether a peer has announced other features, but not this one.
    pub(crate) fn any_lacks(&self, feature: Feature) -> bool {
        self.features.values().any(|features| !features.contains(&feature))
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
        if replica.config.common_features.contains(&feature) {
            return Ok(());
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
        let members = replica.state.cluster().members();
        let missing = members.filter(|member| !supports(&member.id));
        let missing: Vec<String> =
            missing.map(|member| format!("{:x} ({})", member.id, member.name)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let remedy = if feature == Feature::Converted { "start Cairn on" } else { "upgrade or start" };
        Err(Error::NotSupported(format!(
            "the first use of \"{}\" needs the support of every member, and has none from {}: {remedy} \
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
