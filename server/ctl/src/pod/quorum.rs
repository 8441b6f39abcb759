//! Finds out whether the cluster keeps its quorum without this pod.

use std::collections::BTreeMap;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::health::HealthCheckRequest;
use cairn_client::proto::health::health_check_response::ServingStatus;
use cairn_client::proto::health::health_client::HealthClient;
use cairn_client::{Pool, referral};
use cairn_core::api::Member;
use cairn_core::cluster::quorum;
use futures::future::join_all;
use pb::cluster_client::ClusterClient;

use super::context::Running;
use super::identity::Identity;
use crate::client::Client;
use crate::error::Outcome;

/// The state of the quorum, as it concerns one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quorum {
    /// The other voters that serve are a quorum.
    Safe,
    /// The voters that serve are a quorum only together with this pod.
    NeedsPod,
    /// Even with this pod, too few voters serve.
    Lost,
}

/// Connections to the voters, by their client URLs. Keeping them saves a login for each check.
#[derive(Default)]
pub(super) struct Voters(BTreeMap<Vec<String>, Pool>);

impl Voters {
    /// Asks each voter whether it serves.
    pub(super) async fn check(&mut self, pod: &Identity, running: &Running) -> Quorum {
        let voters: Vec<&Member> = running.members.iter().filter(|member| !member.is_learner).collect();
        // A member may also advertise the URL of a service, which leads to any pod.
        let urls_of = |voter: &Member| match pod.ordinal_of(voter) {
            Some(ordinal) => vec![pod.client_url_of(ordinal)],
            None => voter.client_urls.clone(),
        };
        for urls in voters.iter().map(|voter| urls_of(voter)) {
            if !self.0.contains_key(&urls)
                && let Ok(pool) = running.client.advertised(running.id, &urls).await
            {
                self.0.insert(urls, pool);
            }
        }
        let pools = &self.0;
        let checks = voters.iter().map(|voter| async move {
            let pool = pools.get(&urls_of(voter))?;
            let is_own = pod.ordinal_of(voter) == Some(pod.ordinal);
            serves(&running.client, pool, voter).await.ok()?.then_some(is_own)
        });
        let serving: Vec<bool> = join_all(checks).await.into_iter().flatten().collect();
        let others = serving.iter().filter(|is_own| !**is_own).count();
        let majority = quorum(voters.len());
        if others >= majority {
            Quorum::Safe
        } else if serving.len() >= majority {
            Quorum::NeedsPod
        } else {
            Quorum::Lost
        }
    }
}

/// Returns whether a voter has caught up with its leader and can store entries. Alarms do not count, because they concern
/// all members alike.
async fn serves(client: &Client, pool: &Pool, voter: &Member) -> Outcome<bool> {
    let mut cluster = ClusterClient::new(pool.clone());
    let listed = client.call(cluster.member_list(pb::MemberListRequest { linearizable: true })).await?;
    // A sick member passes reads on to a peer. With this header, it reports its own health.
    let mut check = tonic::Request::new(HealthCheckRequest::default());
    referral::declare_alternative(check.metadata_mut().as_mut(), true);
    let health = client.call(HealthClient::new(pool.clone()).check(check)).await?;
    // A pod's name may still resolve to an address that another pod has taken.
    let is_asked_voter = listed.header.unwrap_or_default().member_id == voter.id.0;
    Ok(is_asked_voter && health.status() == ServingStatus::Serving)
}
