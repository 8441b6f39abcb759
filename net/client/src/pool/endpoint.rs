//! One endpoint of a pool, and its connection.
//!
//! Invariant: a connection to an advertised URL carries no request until the server has reported the expected cluster ID.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use cairn_core::types::ClusterId;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

use super::mode::{DialEvent, Mode};
use crate::advertised;
use crate::dial::Dialer;
use crate::proto::health::HealthCheckRequest;
use crate::proto::health::health_client::HealthClient;

/// How long an endpoint does not count as an alternative after a failure.
const FAILURE_MEMORY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) url: String,
    /// The cluster that advertised the URL; `None` for a configured endpoint.
    pub(super) cluster: Option<ClusterId>,
    link: Mutex<Option<Link>>,
    /// Held while dialing. Contains the end time and the error of the last failed attempt.
    dialing: tokio::sync::Mutex<Option<(Instant, String)>>,
    /// Copies of this endpoint with their own connections, by the caller whose bulk streams they carry.
    dedicated: Mutex<HashMap<u64, Weak<Endpoint>>>,
    /// When an attempt to connect last failed.
    pub(super) unreachable: FailureTime,
    /// When the pool last moved on from this endpoint, for any reason.
    pub(super) demoted: FailureTime,
}

#[derive(Debug, Default)]
pub(super) struct FailureTime(Mutex<Option<Instant>>);

impl FailureTime {
    pub(super) fn record(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(super) fn is_recent(&self) -> bool {
        let time = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        time.is_some_and(|time| time.elapsed() < FAILURE_MEMORY)
    }
}

/// An open channel, with an ID that distinguishes it from earlier and later channels.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) channel: Channel,
}

impl Endpoint {
    pub(super) fn new(url: String, cluster: Option<ClusterId>) -> Arc<Self> {
        let (link, dialing, dedicated, unreachable, demoted) = Default::default();
        Arc::new(Self { url, cluster, link, dialing, dedicated, unreachable, demoted })
    }

    /// Returns a copy of this endpoint whose connection only `caller` uses.
    pub(super) fn dedicated_to(&self, caller: u64) -> Arc<Self> {
        let mut dedicated = self.dedicated.lock().unwrap_or_else(PoisonError::into_inner);
        dedicated.retain(|_, endpoint| endpoint.strong_count() > 0);
        let existing = dedicated.get(&caller).and_then(Weak::upgrade);
        let endpoint = existing.unwrap_or_else(|| Self::new(self.url.clone(), self.cluster));
        dedicated.insert(caller, Arc::downgrade(&endpoint));
        endpoint
    }

    fn link(&self) -> MutexGuard<'_, Option<Link>> {
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.link().is_some()
    }

    pub(super) async fn last_failure(&self) -> Option<String> {
        let failure = self.dialing.lock().await;
        failure.as_ref().map(|(_, reason)| format!("cannot connect to {}: {reason}", self.url))
    }

    /// Returns the connection, and dials if there is none. Concurrent callers share the result of one attempt.
    pub(super) async fn connect(
        &self,
        dialer: &Dialer,
        mode: &Mode,
        has_others: bool,
    ) -> Result<Link, String> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        if let Some(link) = self.link().clone() {
            return Ok(link);
        }
        let start = Instant::now();
        let mut last_failure = self.dialing.lock().await;
        if let Some(link) = self.link().clone() {
            return Ok(link);
        }
        if let Some((_, reason)) = last_failure.as_ref().filter(|(end, _)| *end > start) {
            return Err(reason.clone());
        }
        let dialed = self.dial(dialer, mode, has_others).await;
        let channel = dialed.inspect_err(|reason| *last_failure = Some((Instant::now(), reason.clone())))?;
        Ok(self.link().insert(Link { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), channel }).clone())
    }

    async fn dial(&self, dialer: &Dialer, mode: &Mode, has_others: bool) -> Result<Channel, String> {
        mode.report(DialEvent::Started { url: &self.url });
        // A channel that reconnects by itself would skip the cluster ID check.
        let reconnects = self.cluster.is_none();
        let channel = dialer.open_channel(&self.url, |endpoint| mode.configure(endpoint), reconnects).await?;
        if let Some(expected) = self.cluster {
            advertised::check_cluster(advertised::cluster_of(channel.clone()).await?, expected)?;
        }
        // A hung process still accepts connections. Any response to a health check, even an error, shows that it runs.
        if let Mode::Waiting(options) = mode
            && has_others
        {
            let mut health = HealthClient::new(channel.clone());
            if timeout(options.dial_timeout, health.check(HealthCheckRequest::default())).await.is_err() {
                return Err("timed out waiting for a response".to_owned());
            }
        }
        Ok(channel)
    }

    /// Drops the connection, provided that it is still `expected` if that is given. Returns whether it did.
    pub(super) fn disconnect(&self, expected: Option<&Link>) -> bool {
        self.link().take_if(|link| expected.is_none_or(|expected| expected.id == link.id)).is_some()
    }
}
