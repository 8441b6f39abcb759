//! A rolling upgrade. The founders start as a version without any [`Feature`], and each is restarted as the
//! new version at its own time. Meanwhile the operator keeps trying to enable a feature.
//!
//! **Invariant:** a run without an upgrade draws no random numbers here.

use cairn_core::api::Request;
use cairn_core::feature::Feature;

use crate::clients::Requests;
use crate::cluster::Cluster;
use crate::world::World;

/// Restarts the members whose upgrade is due, and tries to enable a feature.
pub(super) fn advance(world: &mut World, cluster: &mut Cluster, requests: &mut Requests) {
    if !world.options.upgrade || !world.faults_enabled {
        return;
    }
    for id in cluster.members.running() {
        let is_old = cluster.members.process(id).is_some_and(|process| process.features.is_empty());
        if is_old && !cluster.supported_features(world, id).is_empty() {
            cluster.crash(world, id);
        }
    }
    if let Some(&id) = cluster.members.running().first() {
        requests.send_as_operator(world, cluster, id, Request::EnableFeature(Feature::V2));
    }
}
