//! What a node is told once, at its start.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::feature::Feature;
use crate::lease::LessorOptions;
use crate::state::StateOptions;
use crate::types::{ClusterId, MemberId};
use crate::watch::WatchOptions;

/// When old revisions are compacted without being asked, as by etcd's `--auto-compaction-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep about this much time of history.
    Periodic(Duration),
    /// Keep this many revisions; checked every five minutes.
    Revision(i64),
}

/// A node's settings. Every queue that a peer or a client can fill has its bound here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member.
    pub member_id: MemberId,
    /// Its cluster.
    pub cluster_id: ClusterId,
    /// The name that it publishes.
    pub name: String,
    /// The client URLs that it publishes.
    pub client_urls: Vec<String>,
    /// A number that no earlier start of this member used: the top of every command id.
    pub boot: u64,
    /// The seed of all randomness.
    pub seed: u64,
    /// The time of one tick: the heartbeat interval.
    pub heartbeat: Duration,
    /// Ticks without a leader before a campaign; the actual number is drawn between this and twice it.
    pub election_ticks: usize,
    /// Count as if most of the first election timeout had passed already.
    pub initial_election_tick_advance: bool,
    /// Ask before campaigning (Raft thesis 9.6).
    pub pre_vote: bool,
    /// Applied entries that gather beyond `catchup_entries` before they are dropped from memory.
    pub snapshot_count: u64,
    /// Applied entries that stay in memory for slow followers.
    pub catchup_entries: u64,
    /// Bytes of log entries that may stay in memory, whatever the two numbers above say.
    pub log_bytes_max: usize,
    /// The same for entries that no member is known to lack.
    pub log_shared_bytes_max: usize,
    /// Backend bytes above which writes are refused; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// Operations in one transaction.
    pub txn_ops_max: usize,
    /// Bytes of one request.
    pub request_bytes_max: usize,
    /// Requests that wait for an answer.
    pub requests_max: usize,
    /// Bytes of their keys and values; one request always has a place.
    pub requests_bytes_max: usize,
    /// Accepted proposals that a leader remembers for each follower, to know copies of them.
    pub proposals_remembered: usize,
    /// Refuse membership changes that would endanger the quorum.
    pub strict_reconfig: bool,
    /// How long a peer must have been connected to count as there (etcd's `HealthInterval`).
    pub health_interval: Duration,
    /// Learners in the cluster.
    pub learners_max: usize,
    /// Automatic compaction.
    pub auto_compaction: Option<AutoCompaction>,
    /// Rows that a read may look at on the node's own thread before it is moved to another; 4 KiB of values
    /// count as a row.
    pub inline_rows_max: usize,
    /// Rows that a command may look at where it is applied, counted in the same way; what visits more is
    /// applied on another thread.
    pub apply_rows_max: usize,
    /// Work after which the node applies no more entries before it takes inputs again, in the units of
    /// [`crate::work`].
    pub slice_work_max: u64,
    /// Limits of watch streams, but for the two that have settings of their own.
    pub watch: WatchOptions,
    /// Limits of the leases' upkeep.
    pub lessor: LessorOptions,
    /// Overlay entries that start a flush.
    pub flush_entries_max: usize,
    /// Overlay bytes that start a flush.
    pub flush_bytes_max: usize,
    /// Bytes of changes that may wait to be flushed; past it nothing more is applied.
    pub unflushed_bytes_max: usize,
    /// The longest that applied changes stay unflushed.
    pub flush_age_max: Duration,
    /// How often a watcher that asked for it hears of progress.
    pub watch_progress_interval: Duration,
    /// The version that the first leader gives to the cluster.
    pub cluster_version: String,
    /// The features that this member supports. Fewer than all stand for an older version, in tests.
    pub features: BTreeSet<Feature>,
}

impl Config {
    /// etcd's defaults for a member.
    pub fn new(member_id: MemberId, cluster_id: ClusterId, boot: u64, seed: u64) -> Self {
        Self {
            member_id,
            cluster_id,
            name: "default".to_owned(),
            client_urls: Vec::new(),
            boot,
            seed,
            heartbeat: Duration::from_millis(100),
            election_ticks: 10,
            initial_election_tick_advance: true,
            pre_vote: true,
            snapshot_count: 10_000,
            catchup_entries: 5_000,
            log_bytes_max: 128 << 20,
            log_shared_bytes_max: 16 << 20,
            quota_bytes: Some(2 << 30),
            txn_ops_max: 128,
            request_bytes_max: 1_572_864,
            requests_max: 50_000,
            requests_bytes_max: 1 << 30,
            proposals_remembered: 16_384,
            strict_reconfig: true,
            health_interval: Duration::from_secs(5),
            learners_max: 1,
            auto_compaction: None,
            inline_rows_max: 256,
            apply_rows_max: 1000,
            slice_work_max: 100_000,
            watch: WatchOptions::default(),
            lessor: LessorOptions::default(),
            flush_entries_max: 50_000,
            flush_bytes_max: 32 << 20,
            unflushed_bytes_max: 256 << 20,
            flush_age_max: Duration::from_secs(10),
            watch_progress_interval: Duration::from_secs(600),
            cluster_version: "3.7.0".to_owned(),
            features: BTreeSet::from(Feature::ALL),
        }
    }

    /// What the replicated state is told of it.
    pub(super) fn state_options(&self) -> StateOptions {
        // A lease lives at least one and a half election timeouts, in whole seconds.
        let lease_ttl_min = (self.election_timeout().as_millis() * 3).div_ceil(2000);
        StateOptions {
            cluster_id: self.cluster_id,
            features: self.features.clone(),
            lease_ttl_min: i64::try_from(lease_ttl_min).unwrap_or(i64::MAX),
            lessor: self.lessor.clone(),
            apply_rows_max: self.apply_rows_max,
            leases_checked_max: self.inline_rows_max,
        }
    }

    /// The election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.heartbeat * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }

    /// How long a request may wait: 5 s and two election timeouts, as in etcd's `ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout()
    }
}
