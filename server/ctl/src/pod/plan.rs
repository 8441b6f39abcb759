//! The decisions of the `pod` commands, without I/O.

use cairn_core::api::Member;
use cairn_core::types::{ClusterId, MemberId};

use super::identity::Identity;

/// The StatefulSet's annotation with which a pod takes a new ID after the loss of its volume.
pub(super) const REPLACE_WIPED: &str = "cairn/replace-wiped";

/// What the operator has set on the StatefulSet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spec {
    pub(super) replicas: u32,
    pub(super) replaces_wiped: bool,
}

impl Spec {
    /// Returns whether a pod's member must leave. Zero replicas only stop the cluster.
    pub(super) fn is_surplus(self, ordinal: u32) -> bool {
        self.replicas > 0 && ordinal >= self.replicas
    }
}

/// What Kubernetes remembers of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Record {
    Absent,
    /// The operator says that a volume has the cluster, whose ID is still to be recorded.
    Blank,
    Cluster(ClusterId),
}

/// The next step of a pod without data.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Found,
    /// Remove the earlier member of this pod.
    Remove(MemberId),
    /// Add a learner, and start it.
    Join,
    /// Start this pod's member, which gets its data back under its ID.
    Return,
}

/// Returns the next step of a pod without data, or the reason to wait. `running` is the response of a quorum.
pub(super) fn next_step(
    pod: &Identity,
    spec: Spec,
    record: Record,
    running: Option<(ClusterId, &[Member])>,
) -> Result<Step, String> {
    if pod.ordinal >= spec.replicas {
        return Err("this pod is beyond the number of replicas".into());
    }
    let members = match (record, running) {
        (Record::Absent, None) if pod.ordinal == 0 => return Ok(Step::Found),
        (Record::Absent | Record::Blank, _) => return Err("no pod has recorded the cluster's ID yet".into()),
        (Record::Cluster(id), Some((running, members))) if id == running => members,
        (Record::Cluster(id), _) => {
            return Err(format!(
                "this pod has no data, and no quorum of cluster {id:x} responds; if that quorum is lost, use \
                 cairnctl recover on the volumes that are left (docs/statefulset.md, \"A lost quorum\"); only if all \
                 volumes are gone for good, delete the ConfigMap {}-cluster to allow a new cluster",
                pod.set
            ));
        }
    };
    match members.iter().find(|member| pod.ordinal_of(member) == Some(pod.ordinal)) {
        None => Ok(Step::Join),
        // A member without client URLs is left from an interrupted attempt. It may have acknowledged entries, so its
        // ID is not used again either.
        Some(old) if old.client_urls.is_empty() || spec.replaces_wiped => Ok(Step::Remove(old.id)),
        Some(_) => Ok(Step::Return),
    }
}

/// Returns the members to remove. They stay until a remaining pod votes, because only they may have the data.
pub(super) fn surplus(pod: &Identity, spec: Spec, members: &[Member]) -> Vec<MemberId> {
    let pods = members.iter().filter_map(|member| Some((member, pod.ordinal_of(member)?)));
    let (leaving, staying): (Vec<_>, Vec<_>) = pods.partition(|(_, ordinal)| spec.is_surplus(*ordinal));
    if staying.iter().all(|(member, _)| member.is_learner) {
        return Vec::new();
    }
    leaving.iter().map(|(member, _)| member.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: Spec = Spec { replicas: 3, replaces_wiped: true };

    fn pod(ordinal: u64) -> Identity {
        let url = format!("http://c-{ordinal}.c:1");
        Identity::new(&format!("c-{ordinal}"), &url, &url).unwrap()
    }

    fn member(ordinal: u64) -> Member {
        let urls = vec![pod(ordinal).peer_url];
        Member { id: MemberId(10 + ordinal), peer_urls: urls.clone(), client_urls: urls, ..Member::default() }
    }

    #[test]
    fn a_pod_acts_only_on_the_recorded_cluster_or_as_the_first_founder() {
        let (members, mut steps) = ([member(2)], Vec::new());
        for ordinal in [0, 1, 3] {
            for record in [Record::Absent, Record::Blank, Record::Cluster(7)] {
                for running in [None, Some(7), Some(8)] {
                    let step = next_step(&pod(ordinal), SPEC, record, running.map(|id| (id, &members[..])));
                    steps.extend(step.map(|step| (ordinal, record, running, step)));
                }
            }
        }
        let join = |ordinal| (ordinal, Record::Cluster(7), Some(7), Step::Join);
        assert_eq!(steps, [(0, Record::Absent, None, Step::Found), join(0), join(1)]);
    }

    #[test]
    fn a_member_that_has_run_is_replaced_only_with_permission() {
        let step = |old, replaces_wiped| {
            next_step(
                &pod(0),
                Spec { replaces_wiped, ..SPEC },
                Record::Cluster(7),
                Some((7, &[member(1), old])),
            )
        };
        assert_eq!(step(member(0), false), Ok(Step::Return));
        assert_eq!(step(member(0), true), Ok(Step::Remove(MemberId(10))));
        assert_eq!(
            step(Member { client_urls: Vec::new(), ..member(0) }, false),
            Ok(Step::Remove(MemberId(10)))
        );
    }

    #[test]
    fn members_leave_only_if_a_voting_pod_stays() {
        let outside = Member { peer_urls: vec!["http://other:1".into()], ..member(9) };
        let members = [Member { is_learner: true, ..member(0) }, member(1), member(2), outside];
        let leaving = [0, 1, 2, 3].map(|replicas| surplus(&pod(0), Spec { replicas, ..SPEC }, &members));
        assert_eq!(leaving, [vec![], vec![], vec![MemberId(12)], vec![]]);
    }
}
