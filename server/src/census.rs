//! Measures the use, the limit and the largest holder of each resource that clients can exhaust.
//!
//! A task repeats the census for the member's report and its metrics, which get the numbers without the names.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use cairn_core::api::{Request, ResponseBody};
use cairn_core::node;
use cairn_core::types::{ClusterId, MemberId};
use cairn_core::v2::WAITERS_MAX;
use cairn_diagnosis::{Resource, ResourceTrend, ResourceUse};
use cairn_net::admit::auth::checks;
use cairn_net::dispatch::handle::Handle;
use cairn_net::listener::Slots;
use cairn_net::respond::budget::Budget;
use cairn_net::respond::meter::Meter;
use cairn_usage::Holding;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::driver::{Event, Inbox, LARGE_READS_MAX};
use crate::metrics::Metrics;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The number of samples over which the use of the CPU is averaged.
const CPU_SAMPLES: usize = 10;

/// One resource at one member. Members exchange these values.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Measured {
    pub(crate) resource: Resource,
    pub(crate) limit: Option<u64>,
    pub(crate) holding: Holding,
}

/// The parts of a member that have resources.
pub(crate) struct Census {
    meter: Arc<Meter>,
    inbox: Inbox,
    handle: Handle,
    budget: Budget,
    metrics: Arc<Metrics>,
    /// `--max-concurrent-streams`, if it is set.
    streams_max: Option<u64>,
    requests_max: u64,
    cores: u64,
    connections: OnceLock<Arc<Slots>>,
    /// The process's CPU time at the latest samples, oldest first.
    cpu_times: Mutex<Vec<(Instant, Duration)>>,
}

impl Census {
    pub(crate) fn new(
        meter: Arc<Meter>,
        inbox: Inbox,
        handle: Handle,
        budget: Budget,
        metrics: Arc<Metrics>,
        streams_max: u32,
    ) -> Self {
        Self {
            meter,
            inbox,
            handle,
            budget,
            metrics,
            streams_max: (1..u32::MAX).contains(&streams_max).then_some(streams_max.into()),
            // No flag changes this limit of the node.
            requests_max: node::Config::new(MemberId::NONE, ClusterId::default(), 0, 0).requests_max as u64,
            cores: std::thread::available_parallelism().map_or(1, usize::from) as u64,
            connections: OnceLock::new(),
            cpu_times: Mutex::default(),
        }
    }

    /// Adds the connections of the client ports, which are bound before the member starts.
    pub(crate) fn track_connections(&self, slots: &Arc<Slots>) {
        self.connections.get_or_init(|| slots.clone());
    }

    /// Publishes a census at regular times, until the member stops.
    pub(crate) async fn sample(self: Arc<Self>) {
        let started = Instant::now();
        let mut trend = ResourceTrend::default();
        let mut was_full = false;
        while let Some(measured) = self.take().await {
            self.sample_cpu();
            let uses = measured.iter().map(|Measured { resource, limit, holding }| ResourceUse {
                resource: *resource,
                used: holding.used,
                limit: *limit,
                held: holding.held,
                ..ResourceUse::default()
            });
            self.metrics.resources().set(trend.add(started.elapsed().as_secs_f64(), uses.collect()));
            let full = measured.iter().find(|it| it.resource == Resource::Connections && it.is_full());
            if let Some(Measured { holding, .. }) = full.filter(|_| !was_full) {
                // No tool can connect to this member, so the log must name the client.
                let client = holding.holder().map(|client| client.to_string());
                tracing::info!(
                    client,
                    held = holding.held,
                    limit = holding.used,
                    "this client holds the most connections"
                );
            }
            was_full = full.is_some();
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Adds the leases and the quota, which all members share, to a census. `None` if the member has stopped.
    pub(crate) async fn take_all(&self) -> Option<Vec<Measured>> {
        let mut measured = self.take().await?;
        if let Ok(reply) = self.handle.request(Request::LeaseLeases, None).await
            && let ResponseBody::LeaseLeases { leases } = &reply.response.body
        {
            measured.push(Measured {
                resource: Resource::Leases,
                limit: None,
                holding: self.meter.lease_holding(leases),
            });
        }
        if let Some(status) = self.metrics.status() {
            let holding = Holding { used: status.db_size_in_use, ..Holding::default() };
            measured.push(Measured {
                resource: Resource::Quota,
                limit: status.quota_bytes.try_into().ok(),
                holding,
            });
        }
        Some(measured)
    }

    async fn take(&self) -> Option<Vec<Measured>> {
        let (reply, counted) = oneshot::channel();
        self.inbox.send(Event::TakeCensus(reply)).ok()?;
        let in_loop = counted.await.ok()?;
        let slots = self.connections.get();
        let port = slots.map(|slots| slots.holdings()).unwrap_or_default();
        let (logins, logins_max) = checks::queue();
        let (password_cpu, password_cpu_max) = checks::cpu();
        let all = [
            (Resource::Connections, slots.map(|slots| slots.count() as u64), port.connections),
            (Resource::Streams, None, port.streams),
            (Resource::Watchers, None, in_loop.watchers),
            (Resource::UnsentEvents, None, in_loop.unsent_events),
            (Resource::ResponseMemory, Some(self.budget.bytes_max() as u64), self.budget.holding()),
            (Resource::Requests, Some(self.requests_max), in_loop.requests),
            (Resource::LargeReads, Some(LARGE_READS_MAX as u64), in_loop.large_reads),
            (Resource::LongPolls, Some(WAITERS_MAX as u64), in_loop.long_polls),
            (Resource::Logins, Some(logins_max), logins),
            (Resource::PasswordCpu, Some(password_cpu_max), password_cpu),
            (Resource::Cpu, Some(1000 * self.cores), Holding { used: self.cpu_use(), ..Holding::default() }),
        ];
        let busiest =
            self.streams_max.map(|max| (Resource::ConnectionStreams, Some(max), port.busiest_connection));
        Some(
            all.into_iter()
                .chain(busiest)
                .map(|(resource, limit, holding)| Measured { resource, limit, holding })
                .collect(),
        )
    }

    fn sample_cpu(&self) {
        let mut times = self.cpu_times.lock().unwrap_or_else(PoisonError::into_inner);
        if times.len() == CPU_SAMPLES {
            times.remove(0);
        }
        times.push((Instant::now(), process_cpu_time()));
    }

    /// Returns the recent use of the CPU in thousandths of a core.
    fn cpu_use(&self) -> u64 {
        let times = self.cpu_times.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((at, before)) = times.first() else { return 0 };
        let used = process_cpu_time().saturating_sub(*before);
        (used.as_micros() / at.elapsed().max(SAMPLE_INTERVAL).as_millis()) as u64
    }
}

impl Measured {
    fn is_full(&self) -> bool {
        self.limit.is_some_and(|limit| self.holding.used >= limit)
    }
}

fn process_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
