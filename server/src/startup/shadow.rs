//! Decides whether a member is a shadow, and refuses what a shadow cannot do.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::peers::{PeerKind, probe_peers};
use cairn_core::api::Member;
use cairn_core::cluster::Cluster;
use cairn_datadir::shadow::Marker;
use cairn_rafthttp::peer;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the part of the new member `own` in a transition. `url` is the peer that has described the cluster.
///
/// # Errors
/// The cluster runs etcd and a shadow cannot follow it.
pub(super) async fn marker_of_joiner(
    dialer: &Dialer,
    url: &str,
    cluster: &Cluster,
    own: &Member,
) -> Result<Marker, String> {
    match probe_peers(dialer, &[url.to_owned()], PROBE_TIMEOUT).await.pop() {
        Some((_, PeerKind::Etcd | PeerKind::Transition)) => {}
        Some((_, PeerKind::Silent(why))) => {
            return Err(format!("cannot fetch cluster info from peer urls: {url}: {why}"));
        }
        _ => return Ok(Marker::Absent),
    }
    if !own.is_learner {
        return Err(format!(
            "the peer at {url} runs etcd or is being converted, and Cairn can join etcd only as a learner: remove member {:x}, and add it again \
             with --learner",
            own.id
        ));
    }
    let urls = cluster.members().filter(|member| member.id != own.id).flat_map(|member| &member.peer_urls);
    let releases = futures::future::join_all(urls.map(|url| peer::release(dialer, url))).await;
    releases.iter().flatten().try_for_each(|release| release.check()).map(|()| Marker::Following)
}
