//! Reads a cluster's v2 keys, for `migrate`.
//!
//! Hidden keys are not copied, because listings omit them.

use cairn_core::switch::Failure;
use cairn_core::v2::{CopiedNode, Path};

use super::client::{Client, Request, Response};
use super::keys::{Event, Node};
use crate::args::Global;
use crate::client::urls;

const ROOT: &str = "/v2/keys/?recursive=true&quorum=true";

/// Returns the first response that is not a server error, or else the last server error.
async fn get(global: &Global, path: &str) -> Result<Response, Failure> {
    let dialer = global.tls.dialer()?;
    let mut last = Err(String::new());
    for endpoint in urls(&global.endpoints, global.is_secure()) {
        let client = Client {
            endpoints: vec![endpoint],
            dialer: dialer.clone(),
            timeout: global.command_timeout,
            credentials: None,
            debug: global.debug,
        };
        match client.any(&Request::new("GET", path)).await {
            Ok(response) if response.status < 500 => return Ok(response),
            Err(_) if last.is_ok() => {}
            other => last = other,
        }
    }
    last.map_err(Failure::Transient)
}

/// Returns whether a cluster serves the v2 keys API, even if it currently responds with errors.
pub(crate) async fn is_served(global: &Global) -> bool {
    get(global, "/v2/keys/").await.is_ok_and(|response| response.status != 404)
}

/// Returns whether the v2 API has users. With authentication enabled, it refuses to list them.
pub(crate) async fn has_users(global: &Global) -> bool {
    get(global, "/v2/auth/users").await.is_ok_and(|response| {
        let listed: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        response.status == 401 || listed["users"].get(0).is_some()
    })
}

/// Returns the v2 index and all nodes, parents first, or `None` if the cluster does not serve the v2 API.
pub(crate) async fn keys(global: &Global) -> Result<Option<(u64, Vec<CopiedNode>)>, Failure> {
    let response = get(global, ROOT).await?;
    let unreadable =
        || format!("the v2 keys cannot be read: {}", String::from_utf8_lossy(&response.body).trim());
    let listed: Event = match response.status {
        200 => serde_json::from_slice(&response.body)
            .map_err(|error| Failure::Permanent(format!("the v2 keys cannot be read: {error}")))?,
        404 => return Ok(None),
        500.. => return Err(Failure::Transient(unreadable())),
        _ => return Err(Failure::Permanent(unreadable())),
    };
    let mut copied = Vec::new();
    let mut left = listed.node.nodes.unwrap_or_default();
    while let Some(Node { key, dir, value, nodes, ttl, expiration, created_index, modified_index }) =
        left.pop()
    {
        let too_deep = || Failure::Permanent(format!("the v2 key {key} has too many levels"));
        copied.push(CopiedNode {
            path: Path::new(key.as_bytes()).ok_or_else(too_deep)?,
            value: (!dir).then(|| value.into()),
            // A node that has expired but is not removed yet must not become permanent.
            ttl: expiration.map(|_| ttl.max(1).unsigned_abs()),
            created: created_index,
            modified: modified_index,
        });
        left.extend(nodes.unwrap_or_default());
    }
    Ok(Some((response.index, copied)))
}
