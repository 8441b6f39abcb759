//! Adds the client URLs that members advertise to a pool, behind the configured endpoints.

use std::time::Duration;

use cairn_core::types::ClusterId;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Pool;
use super::endpoint::Endpoint;
use crate::advertised;
use crate::dial::Dialer;
use crate::error::is_refusal;
use crate::proto::etcdserverpb::MemberListRequest;
use crate::proto::etcdserverpb::cluster_client::ClusterClient;

/// The timeout of a member list request.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

impl Pool {
    /// Creates a fail-fast pool for a URL that a member of `cluster` advertises.
    pub fn advertised(dialer: Dialer, cluster: ClusterId, url: String) -> Self {
        let pool = Self::new(dialer, Vec::new());
        pool.endpoints().push(Endpoint::new(url, Some(cluster)));
        pool
    }

    /// Returns [`Self::urls`] without the advertised URLs that have no verified connection.
    pub fn trusted_urls(&self) -> Vec<String> {
        let endpoints = self.endpoints();
        let trusted =
            endpoints.iter().filter(|endpoint| endpoint.cluster.is_none() || endpoint.is_connected());
        trusted.map(|endpoint| endpoint.url.clone()).collect()
    }

    /// Replaces the advertised endpoints with `urls`. Configured endpoints stay, because advertised URLs may be
    /// unreachable from this host.
    pub fn learn(&self, cluster: ClusterId, urls: &[String]) {
        let mut endpoints = self.endpoints();
        endpoints.retain(|known| known.cluster.is_none_or(|id| id == cluster && urls.contains(&known.url)));
        for url in urls {
            if !endpoints.iter().any(|known| known.url == *url) {
                tracing::info!(endpoint = url, "added an endpoint that a member advertises");
                endpoints.push(Endpoint::new(url.clone(), Some(cluster)));
            }
        }
    }

    /// Follows membership changes forever. Reads the member list every `period`, and soon after an endpoint has failed.
    pub fn follow(self, period: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut has_warned = false;
            loop {
                if let Ok(Err(status)) = timeout(LIST_TIMEOUT, self.refresh()).await
                    && is_refusal(&status)
                    && !std::mem::replace(&mut has_warned, true)
                {
                    tracing::warn!(error = status.message(), "cannot follow the membership; check --user");
                }
                let _ = timeout(period, self.shared.failed.notified()).await;
                sleep(period.min(Duration::from_secs(1))).await;
            }
        })
    }

    async fn refresh(&self) -> Result<(), Status> {
        let request = MemberListRequest { linearizable: false };
        let list = ClusterClient::new(self.clone()).member_list(request).await?.into_inner();
        // A list from another proxy has no cluster ID, so its URLs cannot be verified.
        if let Some(header) = list.header.filter(|header| header.cluster_id != 0) {
            let voters = list.members.into_iter().filter(|member| !member.is_learner);
            let members = voters.map(|member| member.client_ur_ls).collect();
            self.learn(
                header.cluster_id,
                &advertised::select(members, &self.shared.configured, &self.urls()),
            );
        }
        Ok(())
    }
}
