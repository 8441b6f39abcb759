//! etcd's v2 API over HTTP. Keys and users require `--enable-v2`. Members, machines and statistics are always
//! served, because operators' tools use them.
//!
//! Bodies, headers and errors match etcd 3.4 byte for byte, because scripts parse them. The semantics of keys
//! are implemented in `cairn_core::v2`.
//!
//! The requests go through hyper and axum. A custom parser would save CPU time, but would be a second path of
//! admission.

mod auth;
mod call;
mod form;
mod json;
mod keys;
mod members;
mod stats;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::SystemTime;

use axum::response::Response;
use axum::routing::{MethodRouter, any};
use cairn_core::api::{ResponseBody, V2Request, V2Result};
use cairn_core::error::Error;
use cairn_core::types::{Index, Term};
use cairn_core::v2::WAITERS_MAX;
use http::{HeaderName, HeaderValue, StatusCode};
use tokio::sync::Semaphore;

use crate::admit::{Admission, Policy};
use crate::http_response::{JSON, respond};
use crate::respond::budget::Claim;
use crate::respond::reply::Reply;
use crate::routes::{Port, RouteTable};
use call::V2Call;
pub use keys::{KeysEvent, KeysServed};
pub use stats::{FollowerStats, MessageStats};
use stats::{Gets, Messages};

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// The state of the v2 routes.
#[derive(Clone)]
pub struct V2Http {
    admission: Admission,
    /// `--enable-v2`.
    keys: bool,
    started: SystemTime,
    gets: Arc<Gets>,
    messages: Messages,
    observer: Arc<dyn Fn(KeysEvent) + Send + Sync>,
    auth: Arc<auth::Store>,
    /// One permit for each long poll.
    polls: Arc<Semaphore>,
}

impl std::fmt::Debug for V2Http {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("V2Http").field("keys", &self.keys).finish_non_exhaustive()
    }
}

/// The v2 store's result, with the values for the response headers.
struct StoreReply {
    result: V2Result,
    index: u64,
    raft_index: Index,
    raft_term: Term,
    claim: Option<Claim>,
}

impl From<Reply> for StoreReply {
    fn from(mut reply: Reply) -> Self {
        let (claim, response) = (reply.take_claim(), reply.response);
        let ResponseBody::V2(found) = response.body else {
            unreachable!("unexpected response to a v2 request: {:?}", response.body)
        };
        let raft_term = response.header.raft_term;
        Self { result: found.result, index: found.index, raft_index: found.raft_index, raft_term, claim }
    }
}

impl V2Http {
    /// Creates the API for a starting member. `messages` returns the statistics of peer messages.
    pub fn new(admission: Admission, keys: bool, messages: Messages) -> Self {
        Self {
            admission,
            keys,
            started: SystemTime::now(),
            gets: Arc::default(),
            messages,
            observer: Arc::new(|_| ()),
            auth: Arc::default(),
            polls: Arc::new(Semaphore::new(WAITERS_MAX)),
        }
    }

    /// Sets the callback that counts requests for keys.
    #[must_use]
    pub fn with_observer(self, observer: Arc<dyn Fn(KeysEvent) + Send + Sync>) -> Self {
        Self { observer, ..self }
    }

    /// Reads the store with the member's own privileges.
    async fn read_own(&self, request: V2Request) -> Result<StoreReply, Error> {
        self.admission.read_v2(request).await.map(StoreReply::from)
    }

    fn cluster_id(&self) -> HeaderValue {
        let id = self.admission.with_status(|status| status.cluster_id);
        HeaderValue::try_from(format!("{id:x}")).expect("hexadecimal digits form a valid header value")
    }
}

/// Registers the routes. The routes for keys and users exist only with `--enable-v2`.
pub(super) fn register(table: &mut RouteTable, state: V2Http) {
    let state = Arc::new(state);
    let mut add = |path: &str, policy, handler: MethodRouter<Arc<V2Http>>| {
        table.http(path, policy, Port::HTTP, handler.with_state(state.clone()));
    };
    let (reads, membership) =
        if state.keys { (Policy::Anybody, Policy::V2Members) } else { (Policy::User, Policy::Members) };
    for path in ["/v2/members", "/v2/members/", "/v2/members/{id}"] {
        add(path, membership, any(members::members));
    }
    add("/v2/machines", reads, any(members::machines));
    add("/v2/stats/self", reads, any(stats::member));
    add("/v2/stats/leader", reads, any(stats::leader));
    add("/v2/stats/store", reads, any(stats::store));
    if state.keys {
        add("/v2/auth/enable", Policy::V2, any(auth::enable));
        for rest in ["", "/", "/{*name}"] {
            add(&format!("/v2/keys{rest}"), Policy::V2, any(keys::keys));
            add(&format!("/v2/auth/users{rest}"), Policy::V2, any(auth::records));
            add(&format!("/v2/auth/roles{rest}"), Policy::V2, any(auth::records));
        }
    }
}

/// Builds an error response in the format that all routes except `/v2/keys` use.
fn message(status: StatusCode, text: &str) -> Response {
    let mut body = b"{\"message\":".to_vec();
    json::string(&mut body, text.as_bytes());
    body.push(b'}');
    respond(status, JSON, body)
}
