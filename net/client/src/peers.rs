//! HTTP requests to peer ports: fetches a cluster's members before a member joins, and detects whether a peer
//! runs etcd.
//!
//! All peers are queried concurrently, so that a peer that has bound its port but does not serve it yet
//! causes no delay. Nothing is cached.

use std::time::Duration;

use cairn_core::api::Member;
use cairn_core::types::ClusterId;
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
        Self { id, peer_urls, is_learner, name, client_urls }
    }
}

impl From<MemberJson> for Member {
    fn from(json: MemberJson) -> Self {
        let MemberJson { id, peer_urls, is_learner, name, client_urls } = json;
        Self { id, name, peer_urls, client_urls, is_learner }
    }
}

/// No peer returned the member list. The message is etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("could not retrieve cluster information from the given URLs")]
pub struct FetchError {
    /// The error for each URL, for the log.
    pub reasons: Vec<String>,
}

/// Returns the cluster ID and the members from the first of `peer_urls` that responds within `timeout`.
///
/// # Errors
/// No peer responded with a member list.
pub fn fetch_members<'a>(
    dialer: &'a Dialer,
    peer_urls: &'a [String],
    timeout: Duration,
) -> BoxFuture<'a, Result<(ClusterId, Vec<Member>), FetchError>> {
    Box::pin(async move {
        let requests = peer_urls.iter().map(|url| async move {
            let result = tokio::time::timeout(timeout, members_at(dialer, url)).await;
            (url, result.unwrap_or_else(|_| Err("timed out waiting for a response".to_owned())))
        });
        let mut results: FuturesUnordered<_> = requests.collect();
        let mut reasons = Vec::new();
        while let Some((url, result)) = results.next().await {
            match result {
                Ok(found) => return Ok(found),
                Err(reason) => {
                    tracing::warn!(url, reason, "cannot get the cluster's members from a peer");
                    reasons.push(format!("{url}: {reason}"));
                }
            }
        }
        Err(FetchError { reasons })
    })
}

/// The kind of server at a peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerKind {
    /// An etcd server.
    Etcd,
    /// Another HTTP server, such as Cairn.
    Other,
    /// There was no HTTP response, for this reason.
    Silent(String),
}

/// Probes all `urls` concurrently. Both servers report etcd's version, but only etcd serves the paths under
/// `/raft`.
pub fn probe_peers<'a>(
    dialer: &'a Dialer,
    urls: &'a [String],
    timeout: Duration,
) -> BoxFuture<'a, Vec<(&'a String, PeerKind)>> {
    let probe = move |url: &'a String| async move {
        let kind = match tokio::time::timeout(timeout, get(dialer, url, "/raft/probing")).await {
            Ok(Ok(response)) if response.status() / 100 == 2 => PeerKind::Etcd,
            Ok(Ok(_)) => PeerKind::Other,
            Ok(Err(reason)) => PeerKind::Silent(reason),
            Err(_) => PeerKind::Silent("timed out waiting for a response".to_owned()),
        };
        (url, kind)
    };
    Box::pin(futures::future::join_all(urls.iter().map(probe)))
}

async fn get(dialer: &Dialer, url: &str, path: &str) -> Result<Reply, String> {
    Ok(send_once(dialer, &Request::new("GET", &format!("{}{path}", url.trim_end_matches('/')))).await?)
}

async fn members_at(dialer: &Dialer, url: &str) -> Result<(ClusterId, Vec<Member>), String> {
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
    Ok((cluster, members.into_iter().map(Member::from).collect()))
}
