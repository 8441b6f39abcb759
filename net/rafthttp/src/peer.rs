//! Queries to the peer port of an etcd member.

use std::ops::RangeInclusive;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send_once};
use cairn_client::peers::CLUSTER_ID;
use cairn_core::state::parse_version;
use cairn_core::types::ClusterId;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The minor versions of etcd 3 that Cairn can share a cluster with.
const MINOR_VERSIONS: RangeInclusive<u64> = 4..=7;
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// A hash reads the whole database.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// A member's release. The cluster's version says less: it is 3.0 until every member has responded once.
#[derive(Clone, Debug, Deserialize)]
pub struct Release {
    /// The member's release, such as `3.6.4`.
    #[serde(rename = "etcdserver")]
    pub server: String,
    #[serde(skip)]
    is_downgrading: bool,
}

impl Release {
    /// Checks that Cairn can share a cluster with this member.
    ///
    /// # Errors
    /// The reason and the alternative, for the operator.
    pub fn check(&self) -> Result<(), String> {
        let version = parse_version(&self.server).ok();
        if !version.is_some_and(|(major, minor)| major == 3 && MINOR_VERSIONS.contains(&minor)) {
            let (first, last) = MINOR_VERSIONS.into_inner();
            return Err(format!(
                "a member runs etcd {:?}, but Cairn can join only 3.{first} to 3.{last}; upgrade the older of the two \
                 programs first",
                self.server
            ));
        }
        if self.is_downgrading {
            return Err(
                "the cluster is being downgraded; finish or cancel the downgrade without a Cairn member"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

/// A member's hash of the keys' history.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Hash {
    header: Header,
    /// The hash.
    #[serde(default)]
    pub hash: u32,
    /// The member's compact revision.
    #[serde(default)]
    pub compact_revision: i64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Header {
    revision: i64,
}

impl Hash {
    /// Returns the member's current revision.
    pub fn revision(&self) -> i64 {
        self.header.revision
    }
}

/// Fetches the release of the member at a peer URL.
///
/// # Errors
/// The member does not respond as etcd does.
pub async fn release(dialer: &Dialer, url: &str) -> Result<Release, String> {
    let release = query(dialer, get(url, "/version"), QUERY_TIMEOUT).await?;
    // etcd 3.4 has no downgrades, and a member without a quorum cannot tell.
    let is_downgrading = query(dialer, get(url, "/downgrade/enabled"), QUERY_TIMEOUT).await == Ok(true);
    Ok(Release { is_downgrading, ..release })
}

/// Has the member at a peer URL compute its hash up to `revision`, or up to its current revision for 0.
///
/// # Errors
/// The member does not respond with a hash.
pub async fn hash(dialer: &Dialer, url: &str, cluster_id: ClusterId, revision: i64) -> Result<Hash, String> {
    let request = get(url, "/members/hashkv").header(CLUSTER_ID, &format!("{cluster_id:x}"));
    let body = serde_json::json!({ "revision": revision }).to_string();
    query(dialer, request.body("application/json", body), HASH_TIMEOUT).await
}

fn get(url: &str, path: &str) -> Request {
    Request::new("GET", &format!("{}{path}", url.trim_end_matches('/')))
}

async fn query<T: DeserializeOwned>(dialer: &Dialer, request: Request, limit: Duration) -> Result<T, String> {
    let query = async {
        let mut reply = send_once(dialer, &request).await?;
        let body = reply.read(RESPONSE_BYTES_MAX).await?;
        match reply.status() {
            200 => serde_json::from_slice(&body).map_err(|error| format!("unexpected response: {error}")),
            status => Err(format!("status {status}: {:.200}", String::from_utf8_lossy(&body).trim())),
        }
    };
    dialer.timeout(request.first_hop(), limit, query).await.map_err(|_| "timed out waiting for a response")?
}
