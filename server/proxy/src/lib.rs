//! The gRPC proxy, which serves etcd's API on behalf of the members behind it.
//!
//! [`GrpcProxy`] is the service, configured by [`ProxyOptions`]. It reaches the members through a [`Pool`].
//! The command `cairn grpc-proxy`, in `cairn-server`, parses the flags and serves [`GrpcProxy::routes`].
//!
//! Requests are forwarded with the client's token and deadline, so the members check permissions and produce
//! the error messages. The proxy reduces the members' load in four ways:
//! - `cache` serves repeated serializable ranges.
//! - `watch` and `hub` share one upstream watcher among identical client watchers.
//! - `lease` coalesces renewals of the same lease.
//! - `leasing` serves linearizable reads of keys that the proxy owns.
//!
//! Invariant: a response that was obtained with one client's credentials is never sent to a client with other
//! credentials.

mod cache;
mod calls;
mod feed;
mod hub;
mod lease;
mod leasing;
mod members;
mod message_log;
mod namespace;
mod outbox;
mod owned;
mod reads;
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
use cairn_client::method::{Trait, path_has};
use cairn_client::proto::etcdserverpb::RangeRequest;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::{Pool, convert, error, referral};
use cairn_core::error::Error;
use cairn_net::fair::Source;
use cairn_net::respond::budget::Budget;
use tokio::sync::Semaphore;
use tonic::Code;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use self::cache::Cache;
use self::lease::Renewals;
use self::leasing::Leasing;
pub use self::message_log::log_messages;
use self::namespace::Namespace;
use self::watch::Watches;

/// The maximum number of calls that wait for the start of their response. Each takes about 30 KB.
const PENDING_MAX: usize = 10_000;
/// The timeout of a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// The proxy's configuration.
#[derive(Clone, Debug, Default)]
pub struct ProxyOptions {
    /// A prefix that is added to all keys and hidden from clients.
    pub namespace: Bytes,
    /// The address at which clients reach the proxy. If it is empty, member lists show the cluster's members.
    pub advertise_client_url: String,
    /// The proxy's name in member lists.
    pub name: String,
    /// The prefix of leasing keys, within the namespace. Empty disables leasing.
    pub leasing_prefix: Bytes,
    /// The prefix under which proxies register, so that each can list all of them. Empty disables
    /// registration.
    pub resolver_prefix: String,
    /// Whether a serializable read must never return an older revision than an earlier read.
    pub serializable_ordering: bool,
    /// The maximum request size.
    pub receive_bytes_max: usize,
    /// The memory for large responses, which the listeners share.
    pub budget: Budget,
}

/// The state of a gRPC proxy.
#[derive(Debug)]
pub struct GrpcProxy {
    pool: Pool,
    /// The same members, for the proxy's own requests. May be logged in.
    own: Pool,
    options: ProxyOptions,
    namespace: Namespace,
    cache: Mutex<Cache>,
    watches: Watches,
    renewals: Renewals,
    leasing: Option<Leasing>,
    /// The highest revision that a read has returned. With leasing, writes count too.
    seen_revision: AtomicI64,
}

/// Watch metrics.
#[derive(Debug, Default)]
struct WatchCounts {
    /// Watchers that share an upstream watcher with an earlier watcher.
    coalesced: AtomicI64,
    /// Responses that were copied for such watchers.
    events: AtomicU64,
}

impl GrpcProxy {
    /// Creates a proxy that forwards to `pool` and sends its own requests through `own`. Must be called
    /// inside a runtime.
    pub fn new(pool: Pool, own: Pool, options: ProxyOptions) -> Arc<Self> {
        let pool = pool.with_referral_timeout(referral::TIMEOUT);
        Arc::new(Self {
            namespace: Namespace(options.namespace.clone()),
            cache: Mutex::default(),
            watches: Watches::new(pool.clone(), Namespace(options.namespace.clone()), options.budget.clone()),
            renewals: Renewals::default(),
            leasing: Leasing::new(&options.leasing_prefix),
            seen_revision: AtomicI64::new(0),
            pool,
            own,
            options,
        })
    }

    /// Returns the gRPC routes to serve.
    pub fn routes(self: &Arc<Self>) -> Routes {
        let proxy = self.clone();
        let limits = [(); 2].map(|()| Arc::new(Semaphore::new(PENDING_MAX)));
        let handler = move |request: Request| {
            let proxy = proxy.clone();
            // Calls that wait for other clients must not displace the calls of those clients.
            let limit = limits[usize::from(path_has(request.uri().path(), Trait::Waits))].clone();
            async move {
                match limit.try_acquire() {
                    // Boxed, so that a refused call takes little memory.
                    Ok(_permit) => Box::pin(proxy.handle(request)).await,
                    Err(_) => convert::status(Error::TooManyRequests).into_http(),
                }
            }
        };
        Router::new().fallback(handler).into()
    }

    /// Returns the pool for a request of the current client connection.
    fn upstream(&self) -> Pool {
        self.pool.on_behalf_of(Source::current().as_ref().map(Source::number))
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, Cache> {
        cairn_net::panics::lock(&self.cache)
    }

    /// Checks that the cluster serves a linearizable read.
    ///
    /// # Errors
    /// The read failed or timed out.
    pub async fn check_health(&self) -> Result<(), String> {
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        let response = async { KvClient::new(self.own.clone()).range(request).await };
        match tokio::time::timeout(HEALTH_TIMEOUT, response).await {
            Ok(Ok(_)) => Ok(()),
            // An authorization error still shows that the cluster works.
            Ok(Err(status)) if status.code() == Code::PermissionDenied => Ok(()),
            Ok(Err(status)) if error::of(&status) == Error::UserEmpty => Ok(()),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("timed out waiting for a response".to_owned()),
        }
    }

    /// Returns the proxy's own metrics, under etcd's names.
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

/// Returns a key that identifies a request's credentials. A member treats requests with equal keys as the
/// same user.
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

/// Returns only the metadata that carries a client's credentials.
fn token_metadata(metadata: &MetadataMap) -> MetadataMap {
    let mut kept = MetadataMap::new();
    for name in CREDENTIALS {
        if let Some(value) = metadata.get(name) {
            kept.insert(name, value.clone());
        }
    }
    kept
}

/// The metadata keys in which clients send their tokens.
const CREDENTIALS: [&str; 2] = ["token", "authorization"];
