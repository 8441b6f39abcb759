//! Opens or creates a member's WAL and database, which yields the state that the node starts from.
//!
//! If a WAL exists, the member restarts from it and the `--initial-*` flags are ignored. Otherwise the member
//! is new. It either creates the cluster that the flags describe, or joins an existing cluster that its peers
//! describe.
//!
//! Invariant: the WAL is created last. A process that dies during its first start leaves no WAL, and the next
//! start repeats the first start (see `missing_wal`).

mod database;
mod defrag;
mod dry_run;
mod first_start;
mod founder;
mod missing_wal;
mod peer_path;
mod preflight;
mod shadow;
mod successor;
mod takeover;

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use cairn_client::dial::Dialer;
use cairn_core::api::Member;
use cairn_core::backend::Table;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::cluster::Cluster;
use cairn_core::mvcc::Store;
use cairn_core::node::{BOOTSTRAP_TERM, Damage, Recovered, applied_position, force_new_cluster};
use cairn_core::types::MemberId;
use cairn_core::wal::{Append, HardState, LogStart, Metadata, Wal, WalOptions};
use cairn_datadir::backend_file::FileState;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::peer_urls::{resolve_host, same_urls};
use cairn_datadir::restart::{Files, rehearse, verify_without_log};
use cairn_datadir::shadow::Marker;
use cairn_datadir::wal_disk::FsDisk;

use crate::config::{Config, Url};
use crate::log::hex;

pub(crate) use self::defrag::defragment_above;
pub(crate) use self::dry_run::dry_run;
pub(crate) use self::first_start::{discard, removed_message};
pub(crate) use self::founder::{record_growth, record_refusal};
pub(crate) use self::takeover::take_over;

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
}

impl InitialState {
    /// Removes all other members from the cluster. The change is durable in the WAL when this returns.
    fn force_new_cluster(&mut self) -> Result<(), String> {
        if self.recovered.promised.is_some() {
            tracing::warn!(
                "last-index" = self.recovered.last().index.0,
                "this member had not caught up after a snapshot or a damaged log; the new cluster lacks later writes"
            );
        }
        let append = force_new_cluster(self.metadata, &mut self.recovered, self.backend.clone())?;
        self.wal.append(&append).map_err(|error| error.to_string())?;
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
pub(crate) fn is_new(dir: &DataDir) -> Result<bool, String> {
    let exists = FsDisk::open(dir.wal()).and_then(|disk| Wal::exists(&disk));
    exists.map(|exists| !exists).map_err(|error| format!("{}: {error}", dir.wal().display()))
}

/// Opens the member's files, or creates them on the first start.
///
/// # Errors
/// A message for the operator, with the problem and its remedy.
pub(crate) async fn open_member(
    config: &Config,
    dir: &DataDir,
    dialer: &Dialer,
) -> Result<InitialState, String> {
    let disk = FsDisk::open(dir.wal()).map_err(|error| format!("{}: {error}", dir.wal().display()))?;
    let exists = Wal::exists(&disk).map_err(|error| format!("{}: {error}", dir.wal().display()))?;
    for leftover in ["incoming", "defrag"] {
        let _ = fs::remove_file(dir.backend_with_suffix(leftover));
    }
    let marker = check_transition(config, dir)?;
    if config.force_new_cluster && exists {
        // A refused start must not rebuild the log, because a salvage may need the entries that this discards.
        rehearse(dir, true, false)?;
        founder::clear(dir)?;
    }
    let mut state = if exists {
        let founder_wait = founder::check(config, dir)?;
        InitialState { marker, founder_wait, ..restart(config, dir, disk)? }
    } else {
        if let Some(found) = missing_wal::clear(dir, config.force_new_cluster)? {
            if config.force_new_cluster {
                return start_without_wal(config, dir, disk);
            }
            return Err(missing_wal::error_message(dir, &found));
        }
        if config.force_new_cluster {
            tracing::warn!(
                data_dir = %dir.root().display(),
                "--force-new-cluster found no data; starting as a new member"
            );
        }
        Marker::Absent.write(dir)?;
        founder::clear(dir)?;
        let state = first_start::start(config, dir, disk, dialer).await?;
        InitialState { founder_wait: founder::check(config, dir)?, ..state }
    };
    // A founder waits only until it has led once.
    if let Some(wait) = &mut state.founder_wait
        && state.recovered.last().term <= BOOTSTRAP_TERM
    {
        *wait += founder::lookup_delay(config, dialer).await;
        // A peer's handshake must fit into that wait.
        if config.listen_peer_urls.iter().any(|url| url.is_tls()) {
            cairn_client::tls::warm_up();
        }
    }
    Ok(state)
}

/// Returns the directory's marker, unless a transition forbids the flags.
fn check_transition(config: &Config, dir: &DataDir) -> Result<Marker, String> {
    let marker = Marker::read(dir)?;
    if marker.is_in_transition() && config.force_new_cluster {
        return Err(
            "--force-new-cluster does not work before \"cairnctl convert finish\"; use a member of etcd, or restore a snapshot".to_owned()
        );
    }
    Ok(marker)
}

fn restart(config: &Config, dir: &DataDir, disk: FsDisk) -> Result<InitialState, String> {
    tracing::info!(
        data_dir = %dir.root().display(),
        "the server is already initialized as member before, starting as etcd member"
    );
    let Files { ids: metadata, wal, log: recovered, database: (backend, backend_file), mut damage, .. } =
        database::open_existing(config, dir, disk, wal_options(config))?;
    // Peers of release 0.1.0 do not announce their URLs, so the flags replace an unreadable membership.
    if let Some(Damage::Lost { members, .. }) = &mut damage
        && members.is_empty()
        && let Ok((initial, _)) = configured_cluster(config)
        && initial.id() == metadata.cluster_id
    {
        members.extend(initial.members().cloned());
    }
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
        marker: Marker::Absent,
        founder_wait: None,
    };
    // A member that serves only reads has no other members to remove.
    if config.force_new_cluster && state.damage != Some(Damage::ReadOnly) {
        state.force_new_cluster()?;
    }
    Ok(state)
}

/// Starts a single-member cluster from the database alone, after the WAL was lost.
fn start_without_wal(config: &Config, dir: &DataDir, disk: FsDisk) -> Result<InitialState, String> {
    let (initial, local) = configured_cluster(config)?;
    verify_without_log(dir)?;
    let (backend, backend_file) = database::open(config, dir)?;
    let view = Store::open(backend.clone())?.view();
    let log_start = applied_position(&view)?;
    let rows = view.rows(Some((Table::Members, Bytes::new()))).collect::<Result<Vec<_>, _>>();
    let cluster = Cluster::load(initial.id(), rows?)?;
    let own = cluster.members().find(|member| same_urls(&member.peer_urls, &local.peer_urls).is_ok());
    let own = own.ok_or("the database has no member with this member's peer URLs")?;
    let metadata = Metadata { cluster_id: cluster.id(), member_id: own.id };
    tracing::warn!(
        data_dir = %dir.root().display(),
        risk = missing_wal::RISK,
        "the log is lost; continuing from the database alone"
    );
    founder::clear(dir)?;

    let mut state = InitialState {
        restarted: true,
        ..create_wal(config, disk, metadata, log_start, (backend, backend_file))?
    };
    state.force_new_cluster()?;
    Ok(state)
}

/// Creates an empty WAL that continues the database at `log_start`.
fn create_wal(
    config: &Config,
    disk: FsDisk,
    metadata: Metadata,
    log_start: LogStart,
    (backend, backend_file): (Arc<TreeBackend>, FileState),
) -> Result<InitialState, String> {
    let hard_state = HardState { term: log_start.term, vote: MemberId::NONE, commit: log_start.index };
    let first = Append { log_start: Some(log_start), hard_state: Some(hard_state), ..Append::default() };
    let wal = Wal::create(disk, metadata, &first, wal_options(config)).map_err(|error| error.to_string())?;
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
        founder_wait: None,
    })
}

fn wal_options(config: &Config) -> WalOptions {
    WalOptions { fsync: !config.unsafe_no_fsync, ..cairn_datadir::miniature::wal_options() }
}

/// Returns a number that identifies this start. Only its uniqueness matters to this release, so the digits below a
/// millisecond are random, in case the clock repeats itself. The rest is the time, because lease IDs begin with it, as in
/// etcd, and because a leader of 0.2.0 ignores the reports of a lower number.
fn boot_number() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
    (since.as_millis() as u64).wrapping_mul(1_000_000).wrapping_add(1 + random % 999_999)
}

/// Returns the cluster that the flags describe, and this member's entry in it. Host names are resolved only
/// if the URLs differ as strings.
fn configured_cluster(config: &Config) -> Result<(Cluster, Member), String> {
    let initial = config.bootstrap_cluster(&resolve_host).map_err(|error| {
        let mut text = error.text;
        for note in error.notes {
            text.push_str("; ");
            text.push_str(&note);
        }
        text
    })?;
    let texts = |urls: &[Url]| urls.iter().map(ToString::to_string).collect();
    let initial: Vec<(String, Vec<String>)> =
        initial.iter().map(|(name, urls)| (name.clone(), texts(urls))).collect();
    let cluster =
        Cluster::from_initial(&config.initial_cluster_token, &initial).map_err(|error| error.to_string())?;
    let local = cluster.members().find(|member| member.name == config.name).cloned();
    let local = local.ok_or("this member is not in its own initial cluster")?;
    Ok((cluster, local))
}
