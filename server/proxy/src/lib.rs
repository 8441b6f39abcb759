//! The gRPC proxy: serves etcd's API out of that of the members behind it.
//!
//! Calls are passed on as they are, with the client's token and deadline, so the members judge permissions and word
//! the errors. What many clients ask alike costs the members one question: serializable ranges ([`cache`]), watches
//! ([`watch`]) and renewals of leases ([`lease`]). A proxy that owns keys answers all reads of them ([`leasing`]).
//!
//! Invariant: what was asked with one client's credentials is never told to a client with others.

mod cache;
mod calls;
mod feed;
mod hub;
mod lease;
mod leasing;
mod members;
mod namespace;
mod owned;
mod session;
mod watch;
mod watch_check;

use std::fmt::Write as _;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use bytes::Bytes;
use cairn_client::Pool;
use cairn_client::proto::etcdserverpb::RangeRequest;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_net::fair::Source;
use tonic::Code;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use self::cache::Cache;
use self::lease::Renewals;
use self::leasing::Leasing;
use self::namespace::Namespace;
use self::watch::Watches;

/// How long a member may take to answer a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// How a proxy presents itself, and what it changes.
#[derive(Clone, Debug, Default)]
pub struct ProxyOptions {
    /// Stands before all keys, unseen by clients.
    pub namespace: Bytes,
    /// The address at which clients reach it.
    pub advertise_client_url: String,
    /// Its name in lists of members.
    pub name: String,
    /// Where leasing keys are, among the clients' keys; empty if the proxy is to own none.
    pub leasing_prefix: Bytes,
    /// Where proxies are registered, so that each lists all; empty for nowhere.
    pub resolver_prefix: String,
    /// Whether a serializable read may not show an older state than an earlier one.
    pub serializable_ordering: bool,
    /// The largest request that is taken.
    pub receive_bytes_max: usize,
}

/// See the module.
#[derive(Debug)]
pub struct GrpcProxy {
    pool: Pool,
    /// The same members, for what the proxy itself wants to know.
    own: Pool,
    options: ProxyOptions,
    namespace: Namespace,
    cache: Mutex<Cache>,
    watches: Watches,
    renewals: Renewals,
    leasing: Option<Leasing>,
    /// The newest revision that a read has shown; with leasing, also a write.
    seen_revision: AtomicI64,
}

/// What is counted about watches.
#[derive(Debug, Default)]
struct WatchCounts {
    /// Watchers that share a watcher of the member with an earlier one.
    coalesced: AtomicI64,
    /// Responses that were sent without one of the member's own.
    events: AtomicU64,
}

impl GrpcProxy {
    /// A proxy in front of `pool`, which itself asks as `own` does. Must be called inside a runtime.
    pub fn new(pool: Pool, own: Pool, options: ProxyOptions) -> Arc<Self> {
        Arc::new(Self {
            namespace: Namespace(options.namespace.clone()),
            cache: Mutex::default(),
            watches: Watches::new(pool.clone(), Namespace(options.namespace.clone())),
            renewals: Renewals::default(),
            leasing: Leasing::new(&options.leasing_prefix),
            seen_revision: AtomicI64::new(0),
            pool,
            own,
            options,
        })
    }

    /// The services of its port.
    pub fn routes(self: &Arc<Self>) -> Routes {
        let proxy = self.clone();
        let answer = move |request: Request| {
            let proxy = proxy.clone();
            async move { proxy.answer(request).await }
        };
        Router::new().fallback(answer).into()
    }

    /// Returns the pool for a request of the current client connection.
    fn upstream(&self) -> Pool {
        self.pool.on_behalf_of(Source::current().as_ref().map(Source::number))
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, Cache> {
        cairn_net::panics::lock(&self.cache)
    }

    /// Whether a member answers a read; the reason if none does.
    ///
    /// # Errors
    /// Why the cluster is not healthy.
    pub async fn check_health(&self) -> Result<(), String> {
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        let answer = async { KvClient::new(self.own.clone()).range(request).await };
        match tokio::time::timeout(HEALTH_TIMEOUT, answer).await {
            Ok(Ok(_)) => Ok(()),
            // A refusal is an answer: the cluster works.
            Ok(Err(status)) if status.code() == Code::PermissionDenied => Ok(()),
            Ok(Err(status)) if status.message().contains("user name is empty") => Ok(()),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("no answer in time".to_owned()),
        }
    }

    /// Its own metrics, under etcd's names.
    pub fn metrics(&self) -> String {
        let (hits, misses, keys) = {
            let cache = self.cache();
            (cache.hits, cache.misses, cache.len())
        };
        let hits = hits + self.leasing.as_ref().map_or(0, Leasing::hits);
        let counts = self.watches.counts();
        let mut text = String::new();
        let mut add = |name: &str, kind: &str, help: &str, value: &dyn std::fmt::Display| {
            let name = format!("etcd_grpc_proxy_{name}");
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
        };
        add("cache_hits_total", "gauge", "Total number of cache hits", &hits);
        add("cache_keys_total", "gauge", "Total number of keys/ranges cached", &keys);
        add("cache_misses_total", "gauge", "Total number of cache misses", &misses);
        add(
            "connection_panics_total",
            "counter",
            "Panics that ended a connection",
            &cairn_net::panics::contained(),
        );
        let events = counts.events.load(Relaxed);
        add("events_coalescing_total", "counter", "Total number of events coalescing", &events);
        let watchers = counts.coalesced.load(Relaxed);
        add("watchers_coalescing_total", "gauge", "Total number of current watchers coalescing", &watchers);
        text
    }
}

/// What a request proves about its client. Two requests with the same are the same client to a member.
fn credentials(metadata: &MetadataMap) -> Vec<u8> {
    let mut found = Vec::new();
    for name in CREDENTIALS {
        if let Some(value) = metadata.get(name) {
            found.extend_from_slice(name.as_bytes());
            found.push(0);
            found.extend_from_slice(value.as_encoded_bytes());
            found.push(0);
        }
    }
    found
}

/// The metadata in which clients send their tokens.
const CREDENTIALS: [&str; 2] = ["token", "authorization"];
