//! Carries out the [plan of a start](cairn_core::start): opens or creates a member's WAL and database, which yields the state
//! that the node starts from.
//!
//! Invariant: the WAL is created last. A process that dies during its first start leaves no WAL, and the next
//! start repeats the first start.

mod database;
mod defrag;
mod dry_run;
mod first_start;
mod founder;
mod liveness;
mod peer_path;
mod peers;
mod preflight;
mod shadow;
mod swap;
mod takeover;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use bytes::Bytes;
use cairn_client::dial::Dialer;
use cairn_core::api::Member;
use cairn_core::backend::Table;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::cluster::Cluster;
use cairn_core::error::Fatal;
use cairn_core::identity::Identity;
use cairn_core::mvcc::Store;
use cairn_core::node::{Damage, Recovered, applied_position, force_new_cluster};
use cairn_core::start::{Plan, Refused};
use cairn_core::types::{ClusterId, MemberId};
use cairn_core::wal::{Append, HardState, LogStart, Metadata, Wal, WalOptions};
use cairn_datadir::backend_file::FileState;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::peer_urls::{resolve_host, same_urls};
use cairn_datadir::records::{self, has_log};
use cairn_datadir::reserve::open_with_space;
use cairn_datadir::restart::{Files, rehearse};
use cairn_datadir::shadow::Marker;
use cairn_datadir::start::Findings;
use cairn_datadir::wal_disk::FsDisk;

use crate::config::{ClusterState, Config, Url};
use crate::log::hex;

pub(crate) use self::defrag::defragment_above;
pub(crate) use self::dry_run::dry_run;
pub(crate) use self::first_start::discard;
pub(crate) use self::peers::removed_detail;
pub(crate) use self::preflight::check_backups;
pub(crate) use self::takeover::take_over;

/// The warning for a forced start without a WAL.
const RISK_WITHOUT_WAL: &str =
    "without the log, the last few seconds of writes may be lost and their revisions reused";

/// The storage and identity that a node starts from.
pub(crate) struct InitialState {
    pub(crate) metadata: Metadata,
    pub(crate) wal: Wal<FsDisk>,
    pub(crate) recovered: Recovered,
    pub(crate) backend: Arc<TreeBackend>,
    pub(crate) backend_file: FileState,
    pub(crate) damage: Option<Damage>,
    /// Members to connect to before the replicated state lists them.
    pub(crate) peers: Vec<Member>,
    /// Whether the member existed before this start.
    pub(crate) restarted: bool,
    /// A number that no earlier start of this member used.
    pub(crate) boot: u64,
    /// The directory's part in a transition.
    pub(crate) marker: Marker,
    /// The wait before the first election, if this member founded its cluster alone.
    pub(crate) founder_wait: Option<Duration>,
    /// The identity that is stored with the log.
    pub(crate) identity: Identity,
    /// Whether the member must return before it takes part in Raft.
    pub(crate) has_lost_data: bool,
    /// Whether a peer has named a member that the flags lack since that loss.
    pub(crate) has_unlisted_member: bool,
}

impl InitialState {
    /// Removes all other members from the cluster. The change is durable in the WAL when this returns.
    fn force_new_cluster(&mut self, dir: &DataDir) -> Result<(), Fatal> {
        if self.recovered.promised.is_some() {
            tracing::warn!(
                "last-index" = self.recovered.last().index.0,
                "this member had not caught up after a snapshot or a damaged log; the new cluster lacks later writes"
            );
        }
        let append = force_new_cluster(self.metadata, self.boot, &mut self.recovered, self.backend.clone())?;
        self.wal.append(&append)?;
        records::set_founder(dir, false)?;
        tracing::info!(
            "cluster-id" = hex(self.metadata.cluster_id),
            "local-member-id" = hex(self.metadata.member_id),
            "commit-index" = self.recovered.hard_state.commit.0,
            "forcing restart member"
        );
        Ok(())
    }
}

/// Returns whether the member has no WAL yet, and therefore has to discover its peers.
pub(crate) fn is_new(dir: &DataDir) -> Result<bool, Fatal> {
    has_log(dir).map(|has_log| !has_log)
}

/// Opens the member's files, or creates them on the first start.
///
/// # Errors
/// A message for the operator, with the problem and its remedy.
pub(crate) async fn open_member(
    config: &Config,
    dir: &DataDir,
    dialer: &Dialer,
) -> Result<InitialState, Fatal> {
    let findings = Findings::collect(dir, config.force_new_cluster)?;
    let plan = findings.decide()?;
    for leftover in ["incoming", "defrag"] {
        let _ = fs::remove_file(dir.backend_with_suffix(leftover));
    }
    let mut state = match plan {
        Plan::AskPeers => first_start::start(config, &findings, dialer).await?,
        Plan::Examine => restart(config, &findings)?,
        Plan::ForceFromDatabase => start_without_wal(config, dir)?,
        _ => unreachable!("{plan:?} needs evidence that is not collected yet"),
    };
    // A refusal ends only once the new files or the new history are durable. A member that serves only reads has neither.
    if state.damage != Some(Damage::ReadOnly) && !state.has_lost_data {
        records::clear_refusal(dir)?;
    }
    state.identity = records::identity(dir)?;
    state.has_unlisted_member = records::has_unlisted_member(dir);
    if records::is_founder(dir) {
        state.founder_wait = Some(founder::wait(config, &state.recovered, dialer).await);
    }
    Ok(state)
}

/// Stores a proven refusal. The member stops in any case, so a failure is only logged.
pub(crate) fn store_refusal(dir: &DataDir, ids: Metadata, refused: &Refused) {
    if let Err(error) = records::store_refusal(dir, ids, refused) {
        tracing::warn!(error = error.message, "cannot record the refusal");
    }
}

/// Stores that the cluster has a member which the flags lack. The peer repeats that in each start, so a failure is only logged.
pub(crate) fn record_unlisted_member(dir: &DataDir) {
    if let Err(error) = records::set_unlisted_member(dir) {
        tracing::warn!(error = error.message, "cannot record that the cluster has further members");
    }
}

fn restart(config: &Config, findings: &Findings) -> Result<InitialState, Fatal> {
    let dir = findings.dir();
    if config.force_new_cluster {
        // A refused start must not rebuild the log, because a salvage may need the entries that this discards.
        rehearse(findings, false)?;
    }
    tracing::info!(
        data_dir = %dir.root().display(),
        "the server is already initialized as member before, starting as etcd member"
    );
    let Files { plan, ids: metadata, wal, log: recovered, database: (backend, backend_file), damage, .. } =
        open_with_space(dir, || {
            database::open_existing(config, findings, open_disk(dir)?, wal_options(config))
        })?;
    let mut state = InitialState {
        metadata,
        wal,
        recovered,
        damage,
        backend,
        backend_file,
        peers: Vec::new(),
        restarted: true,
        boot: boot_number(),
        marker: Marker::read(dir)?,
        has_lost_data: plan == Plan::Return,
        has_unlisted_member: false,
        founder_wait: None,
        identity: Identity::default(),
    };
    match plan {
        Plan::Force => state.force_new_cluster(dir)?,
        // The node learns the damage from its configuration and its log.
        Plan::Restart | Plan::Return | Plan::Repair | Plan::ReadOnly => {}
        _ => unreachable!("{plan:?} is no plan for examined files"),
    }
    Ok(state)
}

/// Starts a single-member cluster from the database alone, after the WAL was lost.
fn start_without_wal(config: &Config, dir: &DataDir) -> Result<InitialState, Fatal> {
    let (initial, local) = configured_cluster(config)?;
    let (backend, backend_file) = database::open(config, dir)?;
    let view = Store::open(backend.clone())?.view();
    let log_start = applied_position(&view)?;
    let rows = view.rows(Some((Table::Members, Bytes::new()))).collect::<Result<Vec<_>, _>>();
    let cluster = Cluster::load(initial.id(), rows?).map_err(Fatal::corrupt)?;
    let own = cluster.members().find(|member| same_urls(&member.peer_urls, &local.peer_urls).is_ok());
    let own = own.ok_or_else(|| Fatal::other("the database has no member with this member's peer URLs"))?;
    let metadata = Metadata { cluster_id: cluster.id(), member_id: own.id };
    tracing::warn!(
        data_dir = %dir.root().display(),
        risk = RISK_WITHOUT_WAL,
        "the log is lost; continuing from the database alone"
    );
    let mut state = InitialState {
        restarted: true,
        ..create_wal(config, dir, metadata, log_start, (backend, backend_file))?
    };
    state.force_new_cluster(dir)?;
    Ok(state)
}

/// Creates an empty WAL that continues the database at `log_start`.
fn create_wal(
    config: &Config,
    dir: &DataDir,
    metadata: Metadata,
    log_start: LogStart,
    (backend, backend_file): (Arc<TreeBackend>, FileState),
) -> Result<InitialState, Fatal> {
    assert!(!has_log(dir)?, "a new log replaces no other");
    let hard_state = HardState { term: log_start.term, vote: MemberId::NONE, commit: log_start.index };
    let first = Append { log_start: Some(log_start), hard_state: Some(hard_state), ..Append::default() };
    let wal = Wal::create(open_disk(dir)?, metadata, &first, wal_options(config))?;
    let recovered = Recovered { log_start, hard_state, ..Recovered::default() };
    Ok(InitialState {
        metadata,
        wal,
        recovered,
        backend,
        backend_file,
        peers: Vec::new(),
        damage: None,
        restarted: false,
        boot: boot_number(),
        marker: Marker::Absent,
        has_lost_data: false,
        has_unlisted_member: false,
        founder_wait: None,
        identity: Identity::default(),
    })
}

fn open_disk(dir: &DataDir) -> Result<FsDisk, Fatal> {
    let disk = FsDisk::open(dir.wal()).map_err(|error| Fatal::io(dir.wal().display(), &error))?;
    dir.check_in_place()?;
    Ok(disk)
}

fn wal_options(config: &Config) -> WalOptions {
    WalOptions { fsync: !config.unsafe_no_fsync, ..cairn_datadir::miniature::wal_options() }
}

/// Returns a number that identifies this start. Only its uniqueness matters, so the digits below a
/// millisecond are random, in case the clock repeats itself. The rest is the time, because lease IDs begin with it, as in
/// etcd.
fn boot_number() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
    (since.as_millis() as u64).wrapping_mul(1_000_000).wrapping_add(1 + random % 999_999)
}

/// Returns the cluster that the flags would found in an empty data directory, if they name no peer.
pub(crate) fn cluster_of_flags(config: &Config) -> Option<ClusterId> {
    if config.initial_cluster_state != ClusterState::New {
        return None;
    }
    // A restart must not wait for a name server, so all hosts count as equal.
    let (cluster, _) = cluster_with(config, &|_| Ok(vec![Ipv4Addr::LOCALHOST.into()])).ok()?;
    (cluster.members().len() == 1).then(|| cluster.id())
}

/// Returns the cluster that the flags describe, and this member's entry in it. Host names are resolved only
/// if the URLs differ as strings.
fn configured_cluster(config: &Config) -> Result<(Cluster, Member), Fatal> {
    cluster_with(config, &resolve_host)
}

fn cluster_with(
    config: &Config,
    resolve: &dyn Fn(&str) -> io::Result<Vec<IpAddr>>,
) -> Result<(Cluster, Member), Fatal> {
    let initial = config.bootstrap_cluster(resolve).map_err(|error| {
        let mut text = error.text;
        for note in error.notes {
            text.push_str("; ");
            text.push_str(&note);
        }
        Fatal::other(text)
    })?;
    let texts = |urls: &[Url]| urls.iter().map(ToString::to_string).collect();
    let initial: Vec<(String, Vec<String>)> =
        initial.iter().map(|(name, urls)| (name.clone(), texts(urls))).collect();
    let cluster = Cluster::from_initial(&config.initial_cluster_token, &initial)
        .map_err(|error| Fatal::other(error.to_string()))?;
    let local = cluster.members().find(|member| member.name == config.name).cloned();
    let local = local.ok_or_else(|| Fatal::other("this member is not in its own initial cluster"))?;
    Ok((cluster, local))
}
