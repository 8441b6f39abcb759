//! HTTP requests to peer ports: fetches a cluster's members before a member joins, and detects whether a peer
//! runs etcd.
//!
//! All peers are queried concurrently, so that a peer that has bound its port but does not serve it yet
//! causes no delay. Nothing is cached.

use std::time::Duration;

use cairn_core::api::Member;
use cairn_core::types::{ClusterId, MemberId};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::HeaderName;
use http_body_util::{BodyExt, Limited};
use serde::{Deserialize, Serialize};

use crate::dial::Dialer;
use crate::http1::{Reply, Request, send_once};

/// Larger than any member list.
const BODY_BYTES_MAX: usize = 4 << 20;

/// The header that carries the cluster ID, in hexadecimal.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
/// Marks Cairn's response to `/raft/probing`. The value is always `false`, which keeps a peer of 0.5.0 from finishing by itself.
pub const IN_TRANSITION: &str = "x-cairn-provisional";
/// Carries [`cairn_core::node::Status::has_native_state`].
pub const NATIVE_STATE: &str = "x-cairn-native-state";
/// Names a member in a request for `/members`, in hexadecimal.
pub const ASKING_MEMBER: HeaderName = HeaderName::from_static("x-cairn-member");
/// Marks the response if that member was removed.
pub const REMOVED: HeaderName = HeaderName::from_static("x-cairn-removed");

/// A member as `/members` lists it. The fields are in etcd's order, and empty fields are omitted.
#[derive(Serialize, Deserialize)]
pub struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

impl From<Member> for MemberJson {
    fn from(member: Member) -> Self {
        let Member { id, name, peer_urls, client_urls, is_learner } = member;
        Self { id: id.0, peer_urls, is_learner, name, client_urls }
    }
}

impl From<MemberJson> for Member {
    fn from(json: MemberJson) -> Self {
        let MemberJson { id, peer_urls, is_learner, name, client_urls } = json;
        Self { id: MemberId(id), name, peer_urls, client_urls, is_learner }
    }
}

/// No peer returned the member list. The message is etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("could not retrieve cluster information from the given URLs")]
pub struct FetchError {
    /// The error for each URL, for the log.
    pub reasons: Vec<String>,
}

/// A cluster's ID and its members.
pub type MemberList = (ClusterId, Vec<Member>);

/// Returns the first list in which a member has client URLs. A list without any may come from a member that has lost
/// its data, so it is returned only if no peer has a better list within `timeout`.
///
/// # Errors
/// No peer responded with a member list.
pub fn fetch_members<'a>(
    dialer: &'a Dialer,
    peer_urls: &'a [String],
    timeout: Duration,
) -> BoxFuture<'a, Result<MemberList, FetchError>> {
    Box::pin(async move {
        let mut results = ask_all(dialer, peer_urls, timeout);
        let (mut initial, mut reasons) = (None, Vec::new());
        while let Some(result) = results.next().await {
            match result {
                Ok(list) if list.1.iter().any(|member| !member.client_urls.is_empty()) => return Ok(list),
                Ok(list) => initial = Some(list),
                Err(reason) => reasons.push(reason),
            }
        }
        initial.ok_or(FetchError { reasons })
    })
}

/// Returns the list of every peer that responds within `timeout`.
pub fn fetch_member_lists<'a>(
    dialer: &'a Dialer,
    peer_urls: &'a [String],
    timeout: Duration,
) -> BoxFuture<'a, Vec<MemberList>> {
    Box::pin(
        ask_all(dialer, peer_urls, timeout).filter_map(|result| std::future::ready(result.ok())).collect(),
    )
}

/// Returns whether a member of this cluster responds at one of the URLs. Silence is the expected case, and is not logged.
pub async fn serves_cluster(
    dialer: &Dialer,
    peer_urls: &[String],
    cluster: ClusterId,
    timeout: Duration,
) -> bool {
    let asked = peer_urls.iter().map(|url| tokio::time::timeout(timeout, members_at(dialer, url)));
    futures::future::join_all(asked).await.into_iter().flatten().flatten().any(|(id, _)| id == cluster)
}

fn ask_all<'a>(
    dialer: &'a Dialer,
    peer_urls: &'a [String],
    timeout: Duration,
) -> FuturesUnordered<BoxFuture<'a, Result<MemberList, String>>> {
    let ask = |url: &'a String| -> BoxFuture<'a, _> {
        Box::pin(async move {
            let result = dialer.timeout(url, timeout, members_at(dialer, url)).await;
            result.unwrap_or_else(|_| Err("timed out waiting for a response".to_owned())).map_err(|reason| {
                tracing::warn!(url, reason, "cannot get the cluster's members from a peer");
                format!("{url}: {reason}")
            })
        })
    };
    peer_urls.iter().map(ask).collect()
}

/// The kind of server at a peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerKind {
    /// An etcd server.
    Etcd,
    /// Cairn in a transition.
    Transition,
    /// Another HTTP server, such as Cairn outside a transition.
    Other,
    /// There was no HTTP response, for this reason.
    Silent(String),
}

/// Probes all `urls` concurrently. Both servers report etcd's version, but Cairn serves the paths under
/// `/raft` only in a transition.
pub fn probe_peers<'a>(
    dialer: &'a Dialer,
    urls: &'a [String],
    timeout: Duration,
) -> BoxFuture<'a, Vec<(&'a String, PeerKind)>> {
    let probe = move |url: &'a String| async move {
        let kind = match dialer.timeout(url, timeout, get(dialer, url, "/raft/probing")).await {
            Ok(Ok(response)) if response.status() / 100 == 2 => match response.headers().get(IN_TRANSITION) {
                None => PeerKind::Etcd,
                Some(_) => PeerKind::Transition,
            },
            Ok(Ok(_)) => PeerKind::Other,
            Ok(Err(reason)) => PeerKind::Silent(reason),
            Err(_) => PeerKind::Silent("timed out waiting for a response".to_owned()),
        };
        (url, kind)
    };
    Box::pin(futures::future::join_all(urls.iter().map(probe)))
}

/// Returns whether a server of the kind [`PeerKind::Other`] is a member of `cluster` whose state has passed through no
/// transition.
pub async fn has_native_state(dialer: &Dialer, url: &str, cluster: ClusterId, timeout: Duration) -> bool {
    let Ok(Ok(reply)) = dialer.timeout(url, timeout, get(dialer, url, "/members")).await else {
        return false;
    };
    let is_member = reply.headers().get(CLUSTER_ID).is_some_and(|id| *id == format!("{cluster:x}"));
    is_member && reply.headers().get(NATIVE_STATE).is_some_and(|value| value == "true")
}

/// Returns whether the peer at `url` knows that a member was removed. etcd and 0.5.0 do not say that.
pub async fn has_removed(dialer: &Dialer, url: &str, member: MemberId, timeout: Duration) -> bool {
    let request = request(url, "/members").header(ASKING_MEMBER, &format!("{member:x}"));
    let reply = dialer.timeout(url, timeout, send_once(dialer, &request)).await;
    matches!(reply, Ok(Ok(reply)) if reply.headers().contains_key(REMOVED))
}

fn request(url: &str, path: &str) -> Request {
    Request::new("GET", &format!("{}{path}", url.trim_end_matches('/')))
}

async fn get(dialer: &Dialer, url: &str, path: &str) -> Result<Reply, String> {
    Ok(send_once(dialer, &request(url, path)).await?)
}

async fn members_at(dialer: &Dialer, url: &str) -> Result<MemberList, String> {
    let response = get(dialer, url, "/members").await?.into_response();
    if !response.status().is_success() {
        return Err(format!("unexpected status {}", response.status()));
    }
    let cluster = response.headers().get(CLUSTER_ID).and_then(|value| value.to_str().ok());
    let cluster = cluster
        .and_then(|text| u64::from_str_radix(text, 16).ok())
        .ok_or("the response has no cluster ID")?;
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    let members: Vec<MemberJson> = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    if members.is_empty() {
        return Err("the peer has no state yet".to_owned());
    }
    Ok((cluster, members.into_iter().map(Member::from).collect()))
}
