//! Checks of client URLs that members advertise, as opposed to endpoints that the operator gave.
//!
//! From another host, an advertised URL may lead to another cluster or back to a proxy. The cluster ID alone does not
//! rule that out, because all clusters with default peer URLs share one ID.
//!
//! Invariant: the checks send no credentials and change nothing.

use std::time::Duration;

use cairn_core::types::{ClusterId, MemberId};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::dial::{Dialer, Target};
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest};

/// The timeout for connecting, and again for the server to report its cluster ID.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether `url` may replace the `given` endpoints: it must not drop TLS or be the loopback address
/// of a remote host.
pub fn is_usable(url: &str, given: &[String]) -> bool {
    let Ok(target) = Target::parse(url) else { return false };
    let given = || given.iter().filter_map(|url| Target::parse(url).ok());
    (target.is_tls() || !given().any(|given| given.is_tls()))
        && (!target.is_local() || given().any(|given| given.is_local()))
}

/// Returns the URLs of one member to which a client may send credentials. A client that uses TLS ignores the plain URLs of a
/// member that also advertises TLS.
pub fn keep_tls(urls: &[String], uses_tls: bool) -> Vec<String> {
    let is_tls = |url: &String| Target::parse(url).is_ok_and(|target| target.is_tls());
    let needs_tls = uses_tls && urls.iter().any(is_tls);
    urls.iter().filter(|url| is_tls(url) || !needs_tls).cloned().collect()
}

/// Returns the usable URLs of a member list, which has the client URLs of each member. `known` are the URLs
/// in use.
pub fn select(mut members: Vec<Vec<String>>, given: &[String], known: &[String]) -> Vec<String> {
    members.retain(|urls| !urls.is_empty());
    // A sole member has just responded at a known URL. Its other URLs would add risk but no failover.
    let has_others = members.len() > 1;
    let urls = members.into_iter().flatten();
    urls.filter(|url| (has_others || known.contains(url)) && is_usable(url, given)).collect()
}

/// Returns the ID of the cluster at `url`, or 0 for a gRPC proxy.
///
/// # Errors
/// The server did not report its cluster ID in time.
pub async fn cluster_at(dialer: &Dialer, url: &str) -> Result<ClusterId, String> {
    cluster_of(dialer.channel(url, |endpoint| endpoint.connect_timeout(TIMEOUT)).await?).await
}

/// Checks that `url` leads to one member of one cluster.
///
/// # Errors
/// The server reported other IDs, or none in time.
pub async fn check_member_at(
    dialer: &Dialer,
    url: &str,
    cluster: ClusterId,
    member: MemberId,
) -> Result<(), String> {
    let header = header_of(dialer.channel(url, |endpoint| endpoint.connect_timeout(TIMEOUT)).await?).await?;
    check_cluster(header.cluster_id, cluster)?;
    if MemberId(header.member_id) == member {
        Ok(())
    } else {
        Err(format!("it leads to member {:x}", header.member_id))
    }
}

/// Like [`cluster_at`], for an open connection.
pub(crate) async fn cluster_of(channel: Channel) -> Result<ClusterId, String> {
    header_of(channel).await.map(|header| header.cluster_id)
}

/// Creates an invalid watcher, because its rejection has a response header even without a user or a leader.
async fn header_of(channel: Channel) -> Result<ResponseHeader, String> {
    let invalid = WatchCreateRequest {
        key: "b".into(),
        range_end: "a".into(),
        start_revision: -1,
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(invalid)) };
    // The request stream ends when this function returns, so that the connection can close.
    let (_open, rest) = mpsc::channel(1);
    let requests = tokio_stream::once(request).chain(ReceiverStream::new(rest));
    let response = async { WatchClient::new(channel).watch(requests).await?.into_inner().message().await };
    let response = timeout(TIMEOUT, response).await.map_err(|_| "timed out waiting for a response")?;
    let response = response.map_err(|status| status.message().to_owned())?;
    Ok(response.and_then(|response| response.header).unwrap_or_default())
}

/// Checks that an advertised URL leads to the cluster that advertised it.
///
/// # Errors
/// The cluster IDs differ.
pub fn check_cluster(found: ClusterId, expected: ClusterId) -> Result<(), String> {
    if found == expected {
        Ok(())
    } else {
        Err(format!("cluster ID mismatch: {found:x}, expected {expected:x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_url_keeps_tls_and_stays_remote() {
        for (given, url, expected) in [
            ("https://a:1", "https://b:1", true),
            ("https://a:1", "http://b:1", false),
            ("unixs://a:1", "unix://b:1", false),
            ("http://a:1", "https://b:1", true),
            ("http://a:1", "http://localhost:1", false),
            ("http://a:1", "http://0.0.0.0:1", false),
            ("http://a:1", "http://[::1]:1", false),
            ("http://a:1", "unix://b:1", false),
            ("http://127.0.0.1:1", "http://localhost:2", true),
        ] {
            assert_eq!(is_usable(url, &[given.to_owned()]), expected, "{url} for {given}");
        }
    }

    #[test]
    fn a_client_with_tls_ignores_the_plain_url_of_a_member_with_tls() {
        let urls = ["http://a:1".to_owned(), "https://a:2".to_owned()];
        assert_eq!(keep_tls(&urls, true), urls[1..]);
        assert_eq!(keep_tls(&urls, false), urls);
        assert_eq!(keep_tls(&urls[..1], true), urls[..1]);
    }

    #[test]
    fn a_sole_member_keeps_the_url_in_use() {
        let (a, b) = (vec!["http://a:1".to_owned()], vec!["http://b:1".to_owned()]);
        assert!(select(vec![b.clone(), Vec::new()], &a, &a).is_empty());
        assert_eq!(select(vec![b.clone()], &a, &b), b);
        assert_eq!(select(vec![a.clone(), b], &a, &a).len(), 2);
    }
}
