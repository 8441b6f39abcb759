//! A new cluster compresses without a command. Its first leader proposes the feature once every member has announced it.
//!
//! **Invariant:** a cluster that has had a member of an older release keeps its way back. The wish therefore ends with
//! the process, and when any peer lacks the feature.

use super::peers::Peers;
use super::replica::Replica;
use crate::command::Op;
use crate::feature::Feature;
use crate::time::Time;

#[derive(Debug, Default)]
pub(crate) struct FirstFeatures {
    /// The time of the next proposal, while this member wants the feature.
    due: Option<Time>,
}

impl FirstFeatures {
    /// Notes that this member proposes the first cluster version. Restored data and those of etcd are no new cluster.
    pub(crate) fn record_founding(&mut self, replica: &Replica) {
        let is_new = !replica.state.has_data() && replica.state.etcd_version().is_none();
        if replica.config.compresses_new_cluster && is_new {
            self.due.get_or_insert(replica.now);
        }
    }

    /// Returns the command to propose. It may be lost, and is repeated after an election timeout.
    pub(crate) fn take_proposal(&mut self, replica: &Replica, peers: &Peers) -> Option<Op> {
        let feature = Feature::Compression;
        self.due.take_if(|_| replica.state.uses(feature) || peers.any_lacks(feature));
        let due = self.due.as_mut().filter(|due| **due <= replica.now)?;
        peers.check_feature(replica, feature).ok()?;
        *due = replica.now + replica.config.election_timeout();
        Some(Op::EnableFeature(feature))
    }
}
