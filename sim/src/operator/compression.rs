//! Enables the compression in the middle of a run, so that plain and compressed rows mix.
//!
//! **Invariant:** a run without compression draws no random numbers here.

use cairn_core::api::Request;
use cairn_core::feature::Feature;
use cairn_core::node::Status;

use crate::clients::Requests;
use crate::cluster::Cluster;
use crate::world::World;

/// Repeats the command from its time on, until `status` shows the feature.
pub(super) fn advance(world: &mut World, cluster: &mut Cluster, requests: &mut Requests, status: &Status) {
    let is_due =
        world.faults_enabled && world.options.compresses_from.is_some_and(|at| 0 < at && at <= world.now);
    if is_due && !status.is_in_transition && !status.features.contains(&Feature::Compression) {
        requests.send_as_operator(
            world,
            cluster,
            status.member_id,
            Request::EnableFeature(Feature::Compression),
        );
    }
}
