//! A node's configuration, which never changes while the node runs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{EtcdEncoder, unsupported_in_transition};
use crate::api::Member;
use crate::feature::Feature;
use crate::identity::Identity;
use crate::lease::LessorOptions;
use crate::state::StateOptions;
use crate::types::{ClusterId, MemberId};
use crate::watch::WatchOptions;

/// The automatic compaction policy (etcd's `--auto-compaction-mode`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep about this much time of history.
    Periodic(Duration),
    /// Keep this many revisions; checked every five minutes.
    Revision(i64),
}

/// The condition of a database in which damage was found or suspected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The database is intact: it has been replaced, or the error was transient. The member catches up before
    /// it serves.
    Gone,
    /// The only member's database is damaged, but its log can be applied.
    ReadOnly,
    /// The database is unusable. The node starts with an empty backend and fetches a peer's state.
    Lost {
        /// The members, as far as they are known. Peers that connect are asked too.
        members: Vec<Member>,
        /// The removed members, as far as they are known. Their states belong to an abandoned history.
        removed: BTreeSet<MemberId>,
    },
}

/// The policy of `--auto-defrag`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutoDefrag {
    /// The least free space that is worth reclaiming, unless a quarter of the quota is less.
    pub free_bytes_min: u64,
    /// How long the space must have been free, and how long a NOSPACE alarm stays active at least.
    pub delay: Duration,
    /// The minimum time between two automatic defragmentations of one member.
    pub interval: Duration,
}

impl Default for AutoDefrag {
    fn default() -> Self {
        Self { free_bytes_min: 16 << 20, delay: Duration::from_secs(5), interval: Duration::from_secs(300) }
    }
}

/// A node's settings, including the limit of every queue that a peer or a client can fill.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID.
    pub member_id: MemberId,
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// The name that this member publishes.
    pub name: String,
    /// The client URLs that this member publishes.
    pub client_urls: Vec<String>,
    /// A number that differs for every start of this member. It is part of every command ID.
    pub boot: u64,
    /// The seed of all randomness.
    pub seed: u64,
    /// The heartbeat interval, which is also the length of a tick.
    pub heartbeat: Duration,
    /// The election timeout in ticks. The effective timeout lies between this value and twice this value.
    pub election_ticks: usize,
    /// Whether to start with most of the first election timeout already elapsed.
    pub initial_election_tick_advance: bool,
    /// Whether to run a pre-vote before each election (Raft thesis 9.6).
    pub pre_vote: bool,
    /// The number of applied entries that accumulate beyond `catchup_entries` before they are dropped from
    /// memory.
    pub snapshot_count: u64,
    /// The number of applied entries that stay in memory for slow followers.
    pub catchup_entries: u64,
    /// The maximum size of the log in memory. It overrides the two entry counts above. A leader of a large database
    /// may exceed it while a member catches up from a snapshot.
    pub log_bytes_max: usize,
    /// The same limit for entries that no member is known to lack.
    pub log_shared_bytes_max: usize,
    /// The backend size above which writes are rejected; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// The maximum number of operations in a transaction.
    pub txn_ops_max: usize,
    /// The maximum size of a request.
    pub request_bytes_max: usize,
    /// The maximum number of pending requests.
    pub requests_max: usize,
    /// The maximum total size of the pending requests' keys and values. A single request is always admitted.
    pub requests_bytes_max: usize,
    /// The number of accepted proposals that a leader remembers per follower, to detect duplicates.
    pub proposals_remembered: usize,
    /// Whether to reject membership changes that would endanger the quorum.
    pub strict_reconfig: bool,
    /// How long a peer must have been connected to count as healthy (etcd's `HealthInterval`).
    pub health_interval: Duration,
    /// The maximum number of learners.
    pub learners_max: usize,
    /// The automatic compaction policy, if any.
    pub auto_compaction: Option<AutoCompaction>,
    /// The automatic defragmentation policy, if any.
    pub auto_defrag: Option<AutoDefrag>,
    /// The number of rows that a read may visit on the node's thread before it moves to another thread. 4 KiB
    /// of values count as one row.
    pub inline_rows_max: usize,
    /// The number of rows, counted in the same way, that a command may visit on the node's thread. Larger
    /// commands are applied on another thread.
    pub apply_rows_max: usize,
    /// The work after which the node stops applying entries to take inputs again, in the units of
    /// [`crate::work`].
    pub slice_work_max: u64,
    /// The limits of watch streams. The progress interval and the fragment size are derived from other
    /// settings.
    pub watch: WatchOptions,
    /// The limits of lease expiry and checkpointing.
    pub lessor: LessorOptions,
    /// The number of overlay rows that triggers a flush.
    pub flush_entries_max: usize,
    /// The size of the overlay, or of the entries applied since the last flush, that triggers a flush.
    pub flush_bytes_max: usize,
    /// The number of log appends that triggers a flush. Each append takes at least one block of the disk until two
    /// flushes have followed it.
    pub flush_appends_max: u64,
    /// The maximum number of appends to a follower that await their acknowledgement.
    pub inflight_appends_max: usize,
    /// The maximum size of unflushed changes. Above it, the node stops applying entries.
    pub unflushed_bytes_max: usize,
    /// The maximum time that applied changes stay unflushed.
    pub flush_age_max: Duration,
    /// The interval of progress notifications, for watchers that request them.
    pub watch_progress_interval: Duration,
    /// The cluster version that the first leader sets.
    pub cluster_version: String,
    /// The features that this member supports. Tests use a subset to imitate an older release.
    pub features: BTreeSet<Feature>,
    /// The result of [`diagnose`](super::diagnose), if the start had a reason to call it.
    pub damage: Option<Damage>,
    /// The features that every peer supports, so that their first use needs no announcement.
    pub common_features: BTreeSet<Feature>,
    /// Whether the member keeps identities. Tests turn that off to write data as releases before 0.4.0 did, and to imitate etcd.
    pub has_identities: bool,
    /// Whether the member relays messages, and uses relays. An experiment turns that off.
    pub uses_relays: bool,
    /// When this member's data directory was created, in Unix milliseconds.
    pub created_at: u64,
    /// When an undo of a takeover last discarded this member's log, in Unix milliseconds, or 0. Relayed messages of a
    /// peer with an older data directory are dropped.
    pub undone_at: u64,
    /// The reason of the [`Input::Diverged`](super::Input::Diverged) that an earlier process has received, if any.
    pub stop_reason: Option<String>,
    /// Set if this member founded its cluster alone, in an empty data directory, and has never had a peer.
    /// Its first election waits this long, so that the peers of a lost data directory can connect.
    pub founder_wait: Option<Duration>,
    /// Whether an empty member may found its cluster although some initial members are silent.
    pub allows_missing_founders: bool,
    /// Whether a cluster that this member founds uses [`Feature::Compression`]. The server always sets it.
    pub compresses_new_cluster: bool,
    /// The last [`NodeEvent::Identified`](super::NodeEvent::Identified) of this directory. It is stored with the log, so it
    /// outlives the database.
    pub identity: Identity,
    /// The member is known to have been wiped or rolled back, and has not [returned](super::NodeEvent::Returned) yet.
    pub has_lost_data: bool,
    /// Since that loss, a peer has named [a member that the flags lack](super::NodeEvent::UnlistedMember).
    pub has_unlisted_member: bool,
    /// The cluster that the member's flags would found in an empty data directory, if they name no peer.
    pub cluster_of_flags: Option<ClusterId>,
    /// Encodes the proposals of a transition.
    pub etcd_encoder: EtcdEncoder,
}

impl Config {
    /// Returns a configuration with etcd's defaults.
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
            auto_defrag: None,
            inline_rows_max: 256,
            apply_rows_max: 1000,
            slice_work_max: 100_000,
            watch: WatchOptions::default(),
            lessor: LessorOptions::default(),
            flush_entries_max: 50_000,
            flush_bytes_max: 32 << 20,
            flush_appends_max: 8192,
            inflight_appends_max: 256,
            unflushed_bytes_max: 256 << 20,
            flush_age_max: Duration::from_secs(10),
            watch_progress_interval: Duration::from_secs(600),
            cluster_version: "3.7.0".to_owned(),
            features: BTreeSet::from(Feature::ALL),
            damage: None,
            common_features: Feature::ALL.into_iter().filter(|feature| feature.is_common()).collect(),
            has_identities: true,
            uses_relays: true,
            created_at: 0,
            undone_at: 0,
            stop_reason: None,
            founder_wait: None,
            allows_missing_founders: false,
            compresses_new_cluster: false,
            has_lost_data: false,
            has_unlisted_member: false,
            cluster_of_flags: None,
            identity: Identity::default(),
            etcd_encoder: |_, _, _, _| Err(unsupported_in_transition("a write")),
        }
    }

    /// Returns the settings that the replicated state needs.
    pub fn state_options(&self) -> StateOptions {
        // The minimum TTL is 1.5 election timeouts, rounded up to whole seconds.
        let lease_ttl_min = (self.election_timeout().as_millis() * 3).div_ceil(2000);
        StateOptions {
            cluster_id: self.cluster_id,
            features: self.features.clone(),
            lease_ttl_min: i64::try_from(lease_ttl_min).unwrap_or(i64::MAX),
            lessor: self.lessor.clone(),
            apply_rows_max: self.apply_rows_max,
            leases_checked_max: self.inline_rows_max,
            keeps_lineage: self.has_identities,
        }
    }

    /// Returns the election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.heartbeat * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }

    /// Returns the request timeout: 5 s plus two election timeouts, like etcd's `ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout()
    }
}
