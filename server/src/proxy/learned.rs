//! Members that the gateway discovers from the cluster, and the check that runs before a client is connected
//! to such a member.
//!
//! Invariant: at most one check of a member is in progress, and its result is shared. An address that leads
//! back to the gateway, through NAT for instance, therefore cannot cause a chain of connections.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use cairn_client::advertised::{check_cluster, cluster_at};
use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send};
use cairn_core::types::ClusterId;
use serde::Deserialize;
use tokio::net::lookup_host;
use tokio::sync::Mutex;

/// The timeout for fetching the member list.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// An advertised client URL.
#[derive(Debug)]
pub(super) struct AdvertisedUrl {
    pub(super) url: String,
    pub(super) cluster: ClusterId,
    dialer: Dialer,
    /// When the last check ended, and its result.
    checked: Mutex<Option<(Instant, Result<(), String>)>>,
}

impl AdvertisedUrl {
    pub(super) fn new(url: String, cluster: ClusterId, dialer: Dialer) -> Self {
        Self { url, cluster, dialer, checked: Mutex::default() }
    }

    /// Checks that the URL leads to the cluster that advertised it. The caller may share a check that ended after `since`.
    pub(super) async fn check(&self, since: Instant) -> Result<(), String> {
        let mut checked = self.checked.lock().await;
        if let Some((_, result)) = checked.as_ref().filter(|(ended, _)| *ended > since) {
            return result.clone();
        }
        let found = cluster_at(&self.dialer, &self.url).await;
        let result = found.and_then(|found| check_cluster(found, self.cluster));
        *checked = Some((Instant::now(), result.clone()));
        result
    }
}

/// Returns whether `address` refers to the listener at `own`.
pub(super) async fn is_own(address: &str, own: SocketAddr) -> bool {
    let Ok(found) = lookup_host(address).await else { return false };
    found.filter(|found| found.port() == own.port()).any(|found| match own.ip().is_unspecified() {
        // Only an address of this host can be bound.
        true => UdpSocket::bind((found.ip(), 0)).is_ok(),
        false => found.ip().to_canonical() == own.ip().to_canonical() || found.ip().is_unspecified(),
    })
}

/// Fetches the cluster ID and each member's client URLs from `url`.
pub(super) async fn list_members(dialer: &Dialer, url: &str) -> Option<(ClusterId, Vec<Vec<String>>)> {
    #[derive(Deserialize)]
    struct List {
        members: Vec<Member>,
    }
    #[derive(Deserialize)]
    struct Member {
        #[serde(rename = "clientURLs")]
        urls: Option<Vec<String>>,
    }
    let request = Request::new("GET", &format!("{}/v2/members", url.trim_end_matches('/')));
    let list = async {
        let mut reply = send(dialer, request).await.ok()?;
        let cluster = ClusterId::from_str_radix(reply.header("x-etcd-cluster-id")?, 16).ok()?;
        let list: List = serde_json::from_slice(&reply.read(1 << 20).await.ok()?).ok()?;
        let urls: Vec<Vec<String>> = list.members.into_iter().filter_map(|member| member.urls).collect();
        // A member of an older release lists nothing while it has no state.
        urls.iter().any(|urls| !urls.is_empty()).then_some((cluster, urls))
    };
    dialer.timeout(url, LIST_TIMEOUT, list).await.ok()?
}
