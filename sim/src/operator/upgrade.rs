//! A rolling upgrade: members begin as a version without any [`Feature`], and each is replaced by the newer
//! version at a time of its own. Meanwhile the operator tries to use a feature.
//!
//! **Invariant:** nothing here touches the generators of other faults, so a seed without an upgrade runs as if
//! this file did not exist.

use std::collections::BTreeSet;

use cairn_core::api::Request;
use cairn_core::feature::Feature;
use cairn_core::node::Input;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use crate::options::MS;
use crate::simulation::Cluster;
use crate::world::queue::Event;

impl Cluster {
    /// What a process of the member supports that starts now. Members that join later are new.
    pub(crate) fn supports(&self, id: MemberId) -> BTreeSet<Feature> {
        let founder = self.options.upgrade && self.membership.member(id).is_some();
        if founder && self.now < self.upgraded_at(id) {
            BTreeSet::new()
        } else {
            BTreeSet::from(Feature::ALL)
        }
    }

    fn upgraded_at(&self, id: MemberId) -> u64 {
        Rng::derive(self.options.seed, &[0x7570, id]).below(self.options.chaos / 2 + 1)
    }

    /// Replaces the members whose time has come, and tries to use a feature.
    pub(crate) fn upgrade(&mut self) {
        if !self.options.upgrade || !self.chaotic {
            return;
        }
        for id in self.running() {
            let process = self.members.get(&id).and_then(|member| member.process.as_ref());
            let old = process.is_some_and(|process| process.features.is_empty());
            if old && !self.supports(id).is_empty() {
                self.crash(id);
            }
        }
        if let Some(id) = self.running().first() {
            self.ask(*id, Request::EnableFeature(Feature::V2), None);
        }
    }

    /// The connections of a process that has started: each side says what it supports.
    pub(crate) fn announce_all(&mut self, id: MemberId) {
        for other in self.running() {
            if other != id && self.network.open(id, other) && self.network.open(other, id) {
                self.announce(id, other);
                self.announce(other, id);
            }
        }
    }

    /// `from` has opened a connection to `to`.
    pub(crate) fn announce(&mut self, from: MemberId, to: MemberId) {
        let process = |id| self.members.get(&id)?.process.as_ref();
        let (Some(sender), Some(receiver)) = (process(from), process(to)) else { return };
        // Where nobody says what it supports, only a member without others uses a feature.
        if self.options.upgrade || self.options.auth_clients > 0 {
            let input = Input::PeerAnnounced { peer: from, features: sender.features.clone() };
            let boot = receiver.boot;
            self.schedule(MS, Event::Feed { member: to, boot, input });
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_checkers::Outcome;

    use super::*;
    use crate::options::{Options, SECOND};
    use crate::world::runtime::Runtime;

    #[test]
    fn a_feature_is_refused_until_the_last_member_is_replaced() {
        for seed in 1..6 {
            Runtime::run(seed, |runtime| {
                let options = Options { upgrade: true, ..Options::steady(seed, 25, 50) };
                let mut cluster = Cluster::new(options, runtime);
                let last = cluster.members.keys().map(|id| cluster.upgraded_at(*id)).max().unwrap_or(0);
                cluster.run_to(last);
                assert!(cluster.statuses().values().all(|status| status.features.is_empty()), "seed {seed}");
                cluster.run();
                assert_eq!(cluster.violation, None, "seed {seed}");
                assert!(cluster.now > 25 * SECOND);
                for status in cluster.statuses().values() {
                    assert_eq!(status.features, [Feature::V2], "seed {seed}");
                }
                let refused = |outcome: &Outcome| matches!(outcome, Outcome::Refused { .. });
                let refusals = cluster.history.iter().filter(|operation| refused(&operation.outcome));
                assert!(refusals.count() > 0, "seed {seed}: nothing was tried before");
            });
        }
    }
}
