//! Conversions of leases. Most lease messages contain only a few numbers, which the service fills in itself.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::types::LeaseId;

/// Converts a list of leases to protobuf messages.
pub fn leases(leases: Vec<LeaseId>) -> Vec<pb::LeaseStatus> {
    leases.into_iter().map(|id| pb::LeaseStatus { id }).collect()
}
