//! Publishes this member's name and client URLs. A starting member serves clients once it has applied them.

use std::time::Duration;

use super::NodeEvent;
use super::condition::{Duties, Health, Limit};
use super::replica::{BOOTSTRAP_TERM, Replica};
use crate::command::{ClusterChange, Op};
use crate::feature::Feature;
use crate::time::Time;
use crate::types::MemberId;

/// The interval at which unpublished attributes are proposed again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of publishing.
#[derive(Debug, Default)]
pub(crate) struct Publish {
    is_done: bool,
    due: Time,
}

impl Publish {
    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns the time of the next proposal. The member needs a leader, and must not be blank after a restart. It is
    /// not, once it has applied a leader's entry, because applied entries are durable.
    pub(crate) fn next_deadline(&self, replica: &Replica) -> Option<Time> {
        (!replica.leader.is_none() && replica.state.applied().term > BOOTSTRAP_TERM).then_some(self.due)
    }

    /// Makes the next proposal due at once.
    pub(crate) fn retry_now(&mut self, now: Time) {
        self.due = now;
    }

    /// Returns the command to propose at the deadline. The leader first proposes the cluster version if there is none,
    /// so a member that is ready for clients always has a cluster version.
    pub(crate) fn take_proposal(&mut self, replica: &Replica, duties: Duties) -> Option<Op> {
        let (config, cluster, member) = (&replica.config, replica.state.cluster(), replica.id());
        let publish = |client_urls| Op::Publish { member, name: config.name.clone(), client_urls };
        self.due = replica.now + RETRY_INTERVAL;
        if cluster.version().is_none() && !replica.state.is_in_transition() {
            replica.is_leader().then(|| Op::Cluster(ClusterChange::Version(config.cluster_version.clone())))
        } else if duties.serve.has(Limit::Shadow) {
            // Without URLs, no client discovers a shadow.
            cluster.member(member).is_some_and(|own| own.name.is_empty()).then(|| publish(Vec::new()))
        } else if !self.is_done && duties.propose {
            Some(publish(config.client_urls.clone()))
        } else {
            self.due = Time(u64::MAX);
            None
        }
    }

    /// Handles the applied attributes of a member. Returns the event that makes this member ready, if they are its own.
    pub(crate) fn handle_applied(
        &mut self,
        replica: &Replica,
        duties: Duties,
        member: MemberId,
        name: &str,
        client_urls: &[String],
    ) -> Option<NodeEvent> {
        if member != replica.id() {
            return None;
        }
        // After a restart, the log may contain outdated attributes from the previous run.
        if name != replica.config.name || client_urls != replica.config.client_urls {
            // The shadow's proposal, which has no URLs, may arrive after the voter's.
            if replica.state.uses(Feature::Transition) {
                (self.is_done, self.due) = (false, replica.now);
            }
            return None;
        }
        // Without a leader, the member is only replaying its log, and may lack writes that it has acknowledged.
        (!self.is_done && !duties.serve.has(Limit::Repair) && !replica.leader.is_none()).then(|| {
            self.due = replica.now;
            self.finish(replica)
        })
    }

    /// If a full disk keeps the member from applying its attributes, those from an earlier run must do, so that the
    /// member serves serializable reads. Returns the event that makes the member ready.
    pub(crate) fn skip_on_full_disk(&mut self, replica: &Replica, duties: Duties) -> Option<NodeEvent> {
        let (config, limits) = (&replica.config, duties.serve);
        let own = replica.state.cluster().member(replica.id());
        let may_skip = !self.is_done
            && limits.has(Limit::NoWrites)
            && own.is_some_and(|own| own.name == config.name && own.client_urls == config.client_urls)
            && !limits.has(Limit::Repair)
            && !limits.has(Limit::Shadow)
            && duties.health != Health::Absent;
        may_skip.then(|| self.finish(replica))
    }

    fn finish(&mut self, replica: &Replica) -> NodeEvent {
        self.is_done = true;
        NodeEvent::Published {
            name: replica.config.name.clone(),
            client_urls: replica.config.client_urls.clone(),
        }
    }
}
