//! The v2 discovery protocol (`--discovery`), which finds the initial members through a directory of etcd's
//! v2 API.
//!
//! The key `_config/size` holds the cluster size. Each member creates a key with its ID and peer URLs, and
//! waits until enough members have registered. Later members get the error "cluster is full". An unreachable
//! service is retried indefinitely, with exponential backoff.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::escape;
use cairn_client::http1::{Request, send};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::config::parse_cluster;

/// The timeout for every request except a long poll.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times the backoff is doubled.
const DOUBLINGS_MAX: u32 = 8;
/// The limit on a response body, which is larger than any cluster's directory.
const BODY_BYTES_MAX: usize = 4 << 20;
/// The error codes of the v2 API that matter here.
const KEY_NOT_FOUND: i64 = 100;
const NODE_EXISTS: i64 = 105;

/// A discovery failure. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("discovery: invalid URL")]
    InvalidUrl,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: size key not found")]
    SizeNotFound,
    #[error("discovery: found duplicate id")]
    DuplicateId,
    #[error("discovery: found duplicate name")]
    DuplicateName(String),
    /// Contains the members of the full cluster.
    #[error("discovery: cluster is full")]
    Full(String),
    #[error("discovery: bad discovery endpoint")]
    BadEndpoint,
    #[error("{0}")]
    Refused(String),
}

/// A client for one discovery URL.
#[derive(Debug)]
pub(crate) struct Discovery {
    url: String,
    proxy: String,
    dialer: Dialer,
}

#[derive(Debug, Deserialize)]
struct Event {
    node: Node,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Node {
    key: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    nodes: Vec<Node>,
    #[serde(rename = "createdIndex", default)]
    created_index: u64,
}

impl Node {
    fn id(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }
}

#[derive(Debug, Deserialize)]
struct ApiError {
    #[serde(rename = "errorCode")]
    code: i64,
    message: String,
}

/// The failure of one request.
enum Failure {
    /// The service is unreachable or has no leader, so a retry may succeed.
    Unreachable(String),
    Refused(ApiError),
    /// The response is not from a v2 API.
    NotV2,
    /// The size key is not a positive number.
    BadSize,
}

/// The directory's contents: the members in order of registration, the cluster size, and the response's etcd
/// index.
struct Registrations {
    nodes: Vec<Node>,
    size: usize,
    index: u64,
}

impl Discovery {
    /// Creates a client for `url`. Requests go through the HTTP proxy `proxy` unless that is empty.
    pub(crate) fn new(url: &str, proxy: &str, dialer: Dialer) -> Result<Self, String> {
        if !(url.starts_with("http://") || url.starts_with("https://")) {
            return Err(format!("the discovery URL {url:?} must start with http:// or https://"));
        }
        if !proxy.is_empty() {
            // The URL may contain a password.
            tracing::info!("proxy-url" = proxy.rsplit('@').next(), "running proxy with discovery");
        }
        Ok(Self { url: url.trim_end_matches('/').to_owned(), proxy: proxy.to_owned(), dialer })
    }

    /// Registers this member, waits for the others, and returns all members as `name=url,...`.
    pub(crate) async fn join(&self, id: &str, own: &str) -> Result<String, DiscoveryError> {
        // Check first, to avoid registering with a full cluster.
        self.registered(Some(id)).await?;
        self.register(id, own).await?;
        self.wait(Some(id)).await
    }

    /// Returns the members without registering, for a proxy.
    pub(crate) async fn members(&self) -> Result<String, DiscoveryError> {
        match self.wait(None).await {
            Err(DiscoveryError::Full(members)) => Ok(members),
            found => found,
        }
    }

    async fn register(&self, id: &str, own: &str) -> Result<(), DiscoveryError> {
        let request = Request::new("PUT", &format!("{}/{id}?prevExist=false", self.url))
            .body("application/x-www-form-urlencoded", format!("value={}", escape::component(own)));
        match self.send_request(request, Some(REQUEST_TIMEOUT)).await {
            Ok(_) => Ok(()),
            Err(Failure::Refused(ApiError { code: NODE_EXISTS, .. })) => Err(DiscoveryError::DuplicateId),
            Err(Failure::Refused(error)) => Err(DiscoveryError::Refused(error.message)),
            Err(Failure::Unreachable(reason)) => Err(DiscoveryError::Refused(reason)),
            Err(Failure::NotV2 | Failure::BadSize) => Err(DiscoveryError::BadEndpoint),
        }
    }

    /// Waits until all members have registered.
    async fn wait(&self, id: Option<&str>) -> Result<String, DiscoveryError> {
        let mut announced = 0;
        loop {
            let Registrations { nodes, size, index } = self.registered(id).await?;
            for node in nodes.iter().skip(announced) {
                let what = if Some(node.id()) == id { "self" } else { "peer" };
                tracing::info!(
                    "discovery-url" = self.url,
                    member = node.id(),
                    "found {what} from discovery server"
                );
            }
            announced = nodes.len();
            if nodes.len() >= size {
                tracing::info!(
                    "discovery-url" = self.url,
                    "found-peers" = nodes.len(),
                    "found all needed peers from discovery server"
                );
                return list(&nodes[..size]);
            }
            tracing::info!(
                "discovery-url" = self.url,
                "found-peers" = nodes.len(),
                "needed-peers" = size - nodes.len(),
                "found peers from discovery server; waiting for more"
            );
            // Read the directory again regardless of the event, because a long poll may end without one.
            let poll = format!("{}?wait=true&recursive=true&waitIndex={}", self.url, index + 1);
            if let Err(Failure::Unreachable(reason)) =
                self.send_request(Request::new("GET", &poll), None).await
            {
                self.back_off(0, &reason).await;
            }
        }
    }

    /// Reads the directory, with retries. Fails if the cluster is full and does not include the member `id`.
    async fn registered(&self, id: Option<&str>) -> Result<Registrations, DiscoveryError> {
        let mut attempt = 0;
        loop {
            match self.read().await {
                Ok(found) => return check_not_full(found, id),
                Err(Failure::Unreachable(reason)) => self.back_off(attempt, &reason).await,
                Err(Failure::Refused(ApiError { code: KEY_NOT_FOUND, .. })) => {
                    return Err(DiscoveryError::SizeNotFound);
                }
                Err(Failure::BadSize) => return Err(DiscoveryError::BadSize),
                Err(Failure::Refused(error)) => return Err(DiscoveryError::Refused(error.message)),
                Err(Failure::NotV2) => return Err(DiscoveryError::BadEndpoint),
            }
            attempt += 1;
        }
    }

    async fn read(&self) -> Result<Registrations, Failure> {
        let get = |path: &str| {
            self.send_request(Request::new("GET", &format!("{}{path}", self.url)), Some(REQUEST_TIMEOUT))
        };
        let (size, _) = get("/_config/size").await?;
        let size = size.value.trim().parse().ok().filter(|size| *size > 0);
        let size = size.ok_or(Failure::BadSize)?;
        let (directory, index) = get("").await?;
        let mut nodes = directory.nodes;
        nodes.retain(|node| node.id() != "_config");
        nodes.sort_by_key(|node| node.created_index);
        Ok(Registrations { nodes, size, index })
    }

    async fn send_request(
        &self,
        mut request: Request,
        limit: Option<Duration>,
    ) -> Result<(Node, u64), Failure> {
        if !self.proxy.is_empty() {
            request = request.through(&self.proxy);
        }
        self.dialer.look_up(request.first_hop()).await;
        let future = async {
            let mut reply = send(&self.dialer, request).await?;
            let index = reply.header("x-etcd-index").and_then(|text| text.parse().ok()).unwrap_or(0);
            let body = reply.read(BODY_BYTES_MAX).await?;
            Ok::<_, String>((reply.status(), index, body))
        };
        let result = match limit {
            Some(limit) => timeout(limit, future).await.unwrap_or_else(|_| Err("timed out".to_owned())),
            None => future.await,
        };
        let (status, index, body) = result.map_err(Failure::Unreachable)?;
        if status >= 500 {
            return Err(Failure::Unreachable(format!("status {status}")));
        }
        if let Ok(event) = serde_json::from_slice::<Event>(&body) {
            return Ok((event.node, index));
        }
        Err(serde_json::from_slice::<ApiError>(&body).map_or(Failure::NotV2, Failure::Refused))
    }

    async fn back_off(&self, attempt: u32, reason: &str) {
        let backoff = Duration::from_secs(2 << attempt.min(DOUBLINGS_MAX - 1));
        tracing::warn!(
            "discovery-url" = self.url,
            reason,
            backoff = format!("{backoff:?}"),
            "retry connecting to discovery service"
        );
        sleep(backoff).await;
    }
}

/// Fails if the cluster is full and does not include the member `id`.
fn check_not_full(found: Registrations, id: Option<&str>) -> Result<Registrations, DiscoveryError> {
    let first = &found.nodes[..found.size.min(found.nodes.len())];
    let belongs = first.iter().any(|node| Some(node.id()) == id);
    if first.len() == found.size && !belongs {
        return Err(DiscoveryError::Full(list(first)?));
    }
    Ok(found)
}

/// Joins the registered values into `name=url,...` and validates the result.
fn list(nodes: &[Node]) -> Result<String, DiscoveryError> {
    let text = nodes.iter().map(|node| node.value.as_str()).collect::<Vec<_>>().join(",");
    let members = parse_cluster(&text).map_err(|_| DiscoveryError::InvalidUrl)?;
    if members.len() == nodes.len() { Ok(text) } else { Err(DiscoveryError::DuplicateName(text)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, value: &str, created_index: u64) -> Node {
        Node { key: format!("/token/{id}"), value: value.to_owned(), created_index, ..Node::default() }
    }

    fn three() -> Vec<Node> {
        ["a", "b", "c"].iter().zip(1..).map(|(id, i)| node(id, &format!("{id}=http://{id}:1"), i)).collect()
    }

    #[test]
    fn only_late_members_find_the_cluster_full() {
        let found = |size| Registrations { nodes: three(), size, index: 9 };
        assert!(check_not_full(found(3), Some("c")).is_ok());
        assert!(check_not_full(found(4), Some("d")).is_ok());
        match check_not_full(found(2), Some("c")) {
            Err(DiscoveryError::Full(members)) => assert_eq!(members, "a=http://a:1,b=http://b:1"),
            _ => panic!("the cluster should be full"),
        }
    }

    #[test]
    fn names_and_urls_are_checked() {
        assert_eq!(list(&three()).expect("three members"), "a=http://a:1,b=http://b:1,c=http://c:1");
        let twice = [node("1", "a=http://a:1", 1), node("2", "a=http://b:1", 2)];
        assert!(matches!(list(&twice), Err(DiscoveryError::DuplicateName(_))));
        assert!(matches!(list(&[node("1", "a=nothing", 1)]), Err(DiscoveryError::InvalidUrl)));
    }
}
