//! Prometheus metrics under etcd's names.
//!
//! Names, types, label names and buckets are etcd's, so that dashboards and alert rules work unchanged.
//! Metrics that etcd lacks are named `cairn_*`. A family is exported if Cairn measures it, or if its true
//! value is zero (see `absent`). Go's `go_gc_*` and `go_memstats_*` are omitted.
//!
//! The driver records through the methods of [`Metrics`], the services through [`Metrics::calls`], and the
//! transport through [`PeerMetrics`]. [`Metrics::observe`] stores the status that the node publishes.
//!
//! The text is formatted here, because the usual crates rename etcd's metrics or add cost to the path of a request.
//!
//! Invariant: recording never blocks or fails, and [`Metrics::encode`] may be called at any time.

mod absent;
mod applies;
mod archive;
mod backup;
mod certificates;
mod damage;
mod grpc;
mod grpc_proxy;
mod health;
mod observations;
mod peer;
mod prefixes;
mod process;
mod proxy;
mod resources;
mod responses;
mod shadow;
mod stages;
mod state;
mod storage;
#[cfg(test)]
mod tests;
mod text;
mod throttling;
mod trend;
mod v2_keys;
mod watch;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use cairn_core::node::condition::Standing;
use cairn_core::node::{AppliedOps, NodeEvent, Role, Status};
use cairn_core::types::MemberId;
use cairn_net::admit::auth::Authenticator;
use cairn_net::fair::Counts;
use cairn_net::http::probes::HealthCheck;
use cairn_net::http::v2::KeysEvent;
use cairn_net::respond::WatchResponses;
use cairn_net::respond::budget::Budget;
use cairn_net::respond::trace::Tracer;
use tokio::runtime::Handle;

pub(crate) use grpc_proxy::GrpcProxyMetrics;
pub(crate) use peer::PeerMetrics;
pub(crate) use proxy::ProxyMetrics;
pub(crate) use shadow::{Problem, Verified};
pub(crate) use stages::{Stage as RequestStage, StageCounts};
pub(crate) use storage::LogTimes;

use applies::ApplyMetrics;
use archive::ArchiveMetrics;
use backup::BackupMetrics;
use cairn_net::respond::CallMetrics;
use certificates::Certificates;
use damage::DamageMetrics;
use grpc::GrpcMetrics;
use health::HealthMetrics;
use resources::ResourceMetrics;
use responses::ResponseBudget;
use shadow::ShadowMetrics;
use stages::StageMetrics;
use storage::StorageMetrics;
use text::{Counter, Gauge, Kind, Page};
use trend::TrendMetrics;
use v2_keys::KeysMetrics;
use watch::WatchMetrics;

use crate::config::{FeatureGates, Stage, Url};
use crate::security::{CertificateExpiry, Security};

/// All metrics of a member.
#[derive(Debug)]
pub(crate) struct Metrics {
    server_version: String,
    gates: Vec<(&'static str, &'static str, bool)>,
    storage: StorageMetrics,
    applies: ApplyMetrics,
    health: HealthMetrics,
    stages: StageMetrics,
    keys: KeysMetrics,
    watch: WatchMetrics,
    leader_changes: Counter,
    proposals_failed: Counter,
    slow_reads: Counter,
    failed_reads: Counter,
    late_heartbeats: Counter,
    audit_dropped: Counter,
    leases_expired: Counter,
    promotions: Counter,
    installs: Gauge,
    scrapes: Counter,
    grpc: Arc<GrpcMetrics>,
    peers: Mutex<BTreeMap<MemberId, Arc<PeerMetrics>>>,
    status: Mutex<Option<Status>>,
    runtimes: Mutex<Vec<Handle>>,
    certificates: Certificates,
    resources: ResourceMetrics,
    responses: ResponseBudget,
    held_back: Arc<Counts>,
    archive: ArchiveMetrics,
    backups: BackupMetrics,
    damage: DamageMetrics,
    shadow: ShadowMetrics,
    trend: TrendMetrics,
    tracer: OnceLock<Tracer>,
    /// The peers that this member reaches only on connections that they have dialled.
    lenders: Mutex<Vec<MemberId>>,
    peer_urls: OnceLock<[Vec<String>; 2]>,
    auth: OnceLock<Arc<Authenticator>>,
}

impl Metrics {
    /// Creates the metrics. `server_version` is the etcd version to report, and `extensive` (`--metrics
    /// extensive`) adds histograms of gRPC call durations.
    pub(crate) fn new(server_version: &str, extensive: bool, gates: &FeatureGates) -> Self {
        let stage = |stage| if stage == Stage::Alpha { "ALPHA" } else { "BETA" };
        Self {
            server_version: server_version.to_owned(),
            gates: gates.iter().map(|(name, maturity, on)| (name, stage(maturity), on)).collect(),
            storage: StorageMetrics::new(),
            applies: ApplyMetrics::new(),
            health: HealthMetrics::default(),
            stages: StageMetrics::new(),
            keys: KeysMetrics::default(),
            watch: WatchMetrics::new(),
            leader_changes: Counter::default(),
            proposals_failed: Counter::default(),
            slow_reads: Counter::default(),
            failed_reads: Counter::default(),
            late_heartbeats: Counter::default(),
            audit_dropped: Counter::default(),
            leases_expired: Counter::default(),
            promotions: Counter::default(),
            installs: Gauge::default(),
            scrapes: Counter::default(),
            grpc: Arc::new(GrpcMetrics::new(extensive)),
            peers: Mutex::default(),
            status: Mutex::default(),
            runtimes: Mutex::default(),
            certificates: Certificates::default(),
            resources: ResourceMetrics::default(),
            responses: ResponseBudget::default(),
            held_back: Arc::default(),
            archive: ArchiveMetrics::default(),
            backups: BackupMetrics::default(),
            damage: DamageMetrics::default(),
            shadow: ShadowMetrics::default(),
            trend: TrendMetrics::default(),
            tracer: OnceLock::new(),
            lenders: Mutex::default(),
            peer_urls: OnceLock::new(),
            auth: OnceLock::new(),
        }
    }

    /// Creates the metrics of a default configuration.
    #[cfg(test)]
    pub(crate) fn for_tests() -> Self {
        Self::new("3.7.1", false, &FeatureGates::default())
    }

    pub(crate) fn set_peer_urls(&self, advertised: &[Url], listened: &[Url]) {
        self.peer_urls
            .get_or_init(|| [advertised, listened].map(|urls| urls.iter().map(Url::to_string).collect()));
    }

    /// Returns the advertised peer URLs and the listen URLs, as the flags have them.
    pub(crate) fn peer_urls(&self) -> [Vec<String>; 2] {
        self.peer_urls.get().cloned().unwrap_or_default()
    }

    pub(crate) fn track_auth(&self, auth: Arc<Authenticator>) {
        self.auth.get_or_init(|| auth);
    }

    /// Returns whether any caller may learn about the clients.
    pub(crate) fn is_auth_off(&self) -> bool {
        self.knows_auth() && self.auth.get().is_some_and(|auth| !auth.is_enabled())
    }

    /// Returns whether the member knows if authentication is enabled. A member that waits for the cluster's data does not.
    fn knows_auth(&self) -> bool {
        self.status().is_some_and(|status| status.condition.standing != Standing::Unlisted)
    }

    pub(crate) fn set_lenders(&self, lenders: Vec<MemberId>) {
        *self.lenders.lock().unwrap_or_else(PoisonError::into_inner) = lenders;
    }

    pub(crate) fn lenders(&self) -> Vec<MemberId> {
        self.lenders.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Exports the usage of the memory budget for large responses.
    pub(crate) fn track_response_budget(&self, budget: Budget) {
        self.responses.track(budget);
    }

    /// Returns the use of the resources that clients can exhaust.
    pub(crate) fn resources(&self) -> &ResourceMetrics {
        &self.resources
    }

    /// Returns the counters of delayed and rejected client requests.
    pub(crate) fn held_back(&self) -> &Arc<Counts> {
        &self.held_back
    }

    /// Exports the expiry of these certificates.
    pub(crate) fn track_certificates(&self, security: Security) {
        self.certificates.track(security);
    }

    /// Exports the number of traces that this tracer drops.
    pub(crate) fn track_tracer(&self, tracer: Tracer) {
        // Set once, when the member starts.
        let _ = self.tracer.set(tracer);
    }

    /// Returns the certificates in use, with the days until each expires.
    pub(crate) fn expiring(&self) -> Vec<CertificateExpiry> {
        self.certificates.expiring()
    }

    /// Returns the node's last published status.
    pub(crate) fn status(&self) -> Option<Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the metrics of the continuous archive.
    pub(crate) fn archive(&self) -> &ArchiveMetrics {
        &self.archive
    }

    /// Returns the metrics of scheduled backups.
    pub(crate) fn backups(&self) -> &BackupMetrics {
        &self.backups
    }

    /// Returns the metrics of the scrub and of damage.
    pub(crate) fn damage(&self) -> &DamageMetrics {
        &self.damage
    }

    /// Returns the metrics of a shadow.
    pub(crate) fn shadow(&self) -> &ShadowMetrics {
        &self.shadow
    }

    /// Returns a shadow's status as JSON.
    pub(crate) fn shadow_report(&self) -> serde_json::Value {
        self.shadow.report(self.status().as_ref())
    }

    /// Includes the tasks of these runtimes in `go_goroutines`.
    pub(crate) fn count_tasks(&self, runtimes: impl IntoIterator<Item = Handle>) {
        self.runtimes.lock().unwrap_or_else(PoisonError::into_inner).extend(runtimes);
    }

    /// Records a WAL append of `bytes`.
    pub(crate) fn wal_synced(&self, times: LogTimes, bytes: u64) {
        self.storage.wal_synced(times, bytes);
    }

    /// Records a backend commit, of which `in_file` was spent in writes and syncs.
    pub(crate) fn backend_committed(&self, took: Duration, in_file: Duration) {
        self.storage.committed(took, in_file);
    }

    /// Records the start of a defragmentation. [`Metrics::defragmented`] records its end.
    pub(crate) fn defragment_started(&self) {
        self.storage.defragment_started();
    }

    /// Records the end of a defragmentation, successful or not.
    pub(crate) fn defragmented(&self, took: Duration) {
        self.storage.defragmented(took);
    }

    /// Records a batch of a physical compaction that removed `keys` revisions.
    pub(crate) fn compacted_batch(&self, took: Duration, keys: u64) {
        self.storage.compacted_batch(took, keys);
    }

    /// Records the end of a physical compaction.
    pub(crate) fn compacted(&self, took: Duration) {
        self.storage.compacted(took);
    }

    /// Records a snapshot that was streamed to a client or a backup file.
    pub(crate) fn snapshot_streamed(&self, took: Duration) {
        self.storage.snapshot_streamed(took);
    }

    /// Records a snapshot that was received from a peer, of which `sync` was spent making it durable.
    pub(crate) fn snapshot_saved(&self, took: Duration, sync: Duration) {
        self.storage.snapshot_saved(took, sync);
    }

    /// Records that a received snapshot replaced the database, of which `sync` was spent making that durable.
    pub(crate) fn snapshot_placed(&self, took: Duration, sync: Duration) {
        self.storage.snapshot_placed(took, sync);
    }

    /// Counts an open read transaction until the returned guard is dropped.
    pub(crate) fn view_opened(&self) -> OpenView<'_> {
        self.storage.open_views.add(1);
        OpenView(&self.storage.open_views)
    }

    /// Records the start of a snapshot install. The node's event `SnapshotInstalled` records its end.
    pub(crate) fn snapshot_install_started(&self) {
        self.installs.set(1);
    }

    /// Records the result of an HTTP health check.
    pub(crate) fn health_checked(&self, check: HealthCheck) {
        self.health.checked(check);
    }

    /// Records an event of the v2 keys API.
    pub(crate) fn keys(&self, event: KeysEvent) {
        self.keys.count(event);
    }

    /// Records a batch of the event loop that raised the counts of applied commands from `before` to `now`.
    pub(crate) fn applied(&self, before: &AppliedOps, now: &AppliedOps, took: Duration, slow: bool) {
        self.applies.record(before, now, took, slow);
    }

    /// Records the time that one request spent in a stage.
    pub(crate) fn stage(&self, stage: RequestStage, time: Duration) {
        self.stages.observe(stage, time);
    }

    /// Adds the accumulated stage times of many requests, and resets `counts`.
    pub(crate) fn add_stages(&self, counts: &mut StageCounts) {
        self.stages.add(&std::mem::take(counts));
    }

    /// Records a late heartbeat of the leader.
    pub(crate) fn heartbeat_late(&self) {
        self.late_heartbeats.inc();
    }

    /// Records a dropped line of the audit log.
    pub(crate) fn audit_dropped(&self) {
        self.audit_dropped.inc();
    }

    /// Records an event of the node.
    pub(crate) fn event(&self, event: &NodeEvent) {
        match event {
            NodeEvent::LeaderElected { .. } => self.leader_changes.inc(),
            NodeEvent::ProposalFailed => self.proposals_failed.inc(),
            NodeEvent::ReadIndexSlow => self.slow_reads.inc(),
            NodeEvent::ReadIndexFailed => self.failed_reads.inc(),
            NodeEvent::LeaseExpired { .. } => self.leases_expired.inc(),
            // As in etcd, only the leader counts promotions.
            NodeEvent::MemberPromoted { .. } if self.leads() => self.promotions.inc(),
            NodeEvent::SnapshotInstalled { .. } => self.installs.set(0),
            NodeEvent::DatabaseRepaired { .. } => self.damage.repaired(),
            _ => {}
        }
    }

    fn leads(&self) -> bool {
        let status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        status.as_ref().is_some_and(|status| status.role == Role::Leader)
    }

    /// Stores the node's status for the next scrape.
    pub(crate) fn observe(&self, status: &Status) {
        *self.status.lock().unwrap_or_else(PoisonError::into_inner) = Some(status.clone());
    }

    /// Returns a peer's metrics, which the caller may keep. They are exported until the peer is removed.
    pub(crate) fn peer(&self, id: MemberId) -> Arc<PeerMetrics> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        peers.entry(id).or_insert_with(|| Arc::new(PeerMetrics::new())).clone()
    }

    /// Records the time taken to write responses of a watch stream.
    pub(crate) fn watched(&self, responses: WatchResponses, took: Duration) {
        self.watch.written(responses, took);
    }

    /// Returns the seconds for which the oldest unsent watch response has waited.
    pub(crate) fn watch_lag(&self) -> &Gauge {
        &self.watch.lag
    }

    /// Returns the metrics of gRPC calls.
    pub(crate) fn calls(&self) -> Arc<dyn CallMetrics> {
        self.grpc.clone()
    }

    /// Renders all metrics in Prometheus text format 0.0.4.
    pub(crate) fn encode(&self) -> String {
        let mut page = Page::default();
        self.storage.encode(&mut page);
        self.applies.encode(&mut page);
        self.health.encode(&mut page);
        self.stages.encode(&mut page);
        self.watch.encode(&mut page);
        self.encode_server(&mut page);
        self.encode_scrapes(&mut page);
        self.grpc.encode(&mut page);
        process::encode(&mut page, &self.runtimes.lock().unwrap_or_else(PoisonError::into_inner));
        absent::encode(&mut page);
        self.certificates.encode(&mut page);
        self.resources.encode(&mut page);
        observations::encode(&mut page);
        self.responses.encode(&mut page);
        throttling::encode(&mut page, &self.held_back);
        self.archive.encode(&mut page);
        self.backups.encode(&mut page);
        self.damage.encode(&mut page);
        self.shadow.encode(&mut page);
        self.trend.encode(&mut page);
        let status = self.status();
        let v2_changes = status.as_ref().map(|status| status.v2_changes).unwrap_or_default();
        self.keys.encode(&mut page, &v2_changes);
        let local = status.as_ref().map_or(MemberId::NONE, |status| status.member_id);
        if let Some(status) = &status {
            state::encode(&mut page, status);
            prefixes::encode(&mut page, &status.prefixes);
            state::encode_lenders(&mut page, status, &self.lenders());
        }
        // A removed member may still call, and a removal that arrives in a snapshot causes no event.
        let removed = status.map(|status| status.removed_members).unwrap_or_default();
        let peers = {
            let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
            peers.retain(|id, _| !removed.contains(id));
            peers.clone()
        };
        for (id, peer) in peers {
            peer.encode(&mut page, &format!("{local:x}"), &format!("{id:x}"));
        }
        page.finish()
    }

    fn encode_server(&self, page: &mut Page) {
        let labels = [("server_version", self.server_version.as_str())];
        page.sample("etcd_server_version", Kind::Gauge, "Which version is running.", &labels, 1);
        let help = "Which version of Go the server runs on.";
        let labels = [("server_go_version", "none")];
        page.sample("etcd_server_go_version", Kind::Gauge, help, &labels, 1);
        for (name, stage, on) in &self.gates {
            let labels = [("name", *name), ("stage", *stage)];
            let help = "Whether a feature is enabled.";
            page.sample("etcd_server_feature_enabled", Kind::Gauge, help, &labels, u8::from(*on));
        }
        let mut counter = |name, help: &str, counter| page.counter(name, help, &[], counter);
        let help = "The number of leader changes seen.";
        counter("etcd_server_leader_changes_seen_total", help, &self.leader_changes);
        let help = "The total number of failed proposals seen.";
        counter("etcd_server_proposals_failed_total", help, &self.proposals_failed);
        let help = "The total number of linearizable reads that were slow to be confirmed by the leader.";
        counter("etcd_server_slow_read_indexes_total", help, &self.slow_reads);
        let help = "The total number of linearizable reads that the leader did not confirm.";
        counter("etcd_server_read_indexes_failed_total", help, &self.failed_reads);
        let help = "The total number of heartbeats that this leader was late to send.";
        counter("etcd_server_heartbeat_send_failures_total", help, &self.late_heartbeats);
        let help = "The total number of lines that the audit log dropped.";
        counter("cairn_audit_log_dropped_total", help, &self.audit_dropped);
        if let Some(tracer) = self.tracer.get() {
            let help = "The total number of traces that could not be exported.";
            page.sample("cairn_traces_dropped_total", Kind::Counter, help, &[], tracer.dropped());
        }
        let mut counter = |name, help: &str, counter| page.counter(name, help, &[], counter);
        let help = "The total number of expired leases.";
        counter("etcd_debugging_server_lease_expired_total", help, &self.leases_expired);
        let help = "The total number of learners promoted while this member was the leader.";
        counter("etcd_server_learner_promote_successes", help, &self.promotions);
        let help = "Whether a received snapshot is replacing the state.";
        page.gauge("etcd_server_snapshot_apply_in_progress_total", help, &[], &self.installs);
    }

    /// Scrapes always succeed, and are short enough to report this one as the only scrape in flight.
    fn encode_scrapes(&self, page: &mut Page) {
        let help = "Current number of scrapes being served.";
        page.sample("promhttp_metric_handler_requests_in_flight", Kind::Gauge, help, &[], 1);
        for (code, count) in [("200", self.scrapes.value()), ("500", 0), ("503", 0)] {
            let help = "Total number of scrapes by HTTP status code.";
            let labels = [("code", code)];
            page.sample("promhttp_metric_handler_requests_total", Kind::Counter, help, &labels, count);
        }
        self.scrapes.inc();
    }
}

/// Counts a view as open until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenView<'a>(&'a Gauge);

impl Drop for OpenView<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}
