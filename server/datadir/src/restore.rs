//! `snapshot restore`: creates the data directory of a new cluster's member from a snapshot file.
//!
//! Each member restores the same file, and together they form a cluster with new IDs. Keys keep their
//! revisions, versions and leases, and users keep their passwords and roles. The old cluster's members and
//! alarms are dropped. Leases start with their full TTL, because their holders could not renew them during
//! the outage.
//!
//! A copy of Cairn's database is first converted to a temporary snapshot, so both formats are imported in the
//! same way.

use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::Member;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend as _, Batch, Table};
use cairn_core::cluster::{Cluster, parse_initial_cluster};
use cairn_core::error::Fatal;
use cairn_core::export::{prefixes, v2};
use cairn_core::feature::Feature;
use cairn_core::lease::Lease;
use cairn_core::node::{apply_offline, bootstrap_batch, cluster_batch};
use cairn_core::types::MemberId;
use cairn_core::url::parse_urls;
use cairn_core::wal::{Append, HardState, Metadata};

use crate::data_dir::DataDir;
use crate::export;
use crate::import::{self, ImportSummary, Progress, Revisions, Source};
use crate::new_member::NewMember;
use crate::peer_urls::same_urls;
use crate::snapshot::SnapshotFile;

/// The size of one commit of v2 rows.
const BATCH_BYTES: usize = 8 << 20;
/// The node cache size for the new database.
const CACHE_BYTES: usize = 4 << 20;

/// The options of a restore.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// Whether a file without a digest is accepted.
    pub skip_hash_check: bool,
    /// The member's name.
    pub name: String,
    /// The data directory, which must be empty or missing.
    pub data_dir: PathBuf,
    /// The WAL directory; by default inside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// All members as `name=url,...`.
    pub initial_cluster: String,
    /// The token that makes the new IDs unique.
    pub initial_cluster_token: String,
    /// This member's peer URLs, comma separated.
    pub initial_advertise_peer_urls: String,
    /// The amount to add to the revision, so that clients never see a revision twice.
    pub bump_revision: u64,
    /// Whether to mark the snapshot's revisions as compacted, so that watchers have to resynchronize.
    pub mark_compacted: bool,
}

/// A summary of a completed restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The imported data.
    pub data: ImportSummary,
    /// The header of the snapshot's v2 data, if it has any.
    pub v2: Option<v2::Header>,
    /// The new cluster's ID.
    pub cluster_id: u64,
    /// This member's new ID.
    pub member_id: MemberId,
    /// The new cluster's members.
    pub members: Vec<Member>,
}

/// Restores a snapshot.
///
/// # Errors
/// A message with the problem and its remedy. No partial files remain.
pub fn restore(options: &RestoreOptions, progress: Progress<'_>) -> Result<RestoreSummary, String> {
    let open = |dir: &DataDir| {
        let mut snapshot = SnapshotFile::open(&options.snapshot)?;
        if !options.skip_hash_check {
            snapshot.verify()?;
        }
        if let Some(view) = snapshot.cairn_view()? {
            snapshot = export::temporary(view, &dir.snap()).map_err(|error| snapshot.describe(error))?;
        }
        Ok(snapshot)
    };
    restore_from(options, open, progress)
}

/// Restores the snapshot that `open` returns. `open` may put temporary files into the new directory.
pub(crate) fn restore_from(
    options: &RestoreOptions,
    open: impl FnOnce(&DataDir) -> Result<SnapshotFile, Fatal>,
    progress: Progress<'_>,
) -> Result<RestoreSummary, String> {
    let (cluster, member_id) = new_cluster(options)?;
    let bump = i64::try_from(options.bump_revision).map_err(|_| "--bump-revision is too large".to_owned())?;
    let root = options.data_dir.to_str().ok_or("the data directory's name is not UTF-8")?;
    let dir = DataDir::new(root, options.wal_dir.as_ref().and_then(|dir| dir.to_str()));
    let (member, file) = NewMember::create(&dir, |dir| {
        format!("data-dir {dir:?} not empty or could not be read; restore into a new directory")
    })?;
    let snapshot = open(&dir)?;
    let source = Source::open(&snapshot)?;

    // A small cache suffices, because each commit rereads only the nodes at which the previous commit ended.
    let tree = TreeOptions { cache_bytes: CACHE_BYTES, fsync: false, ..TreeOptions::default() };
    let backend = TreeBackend::open(file, tree)?;
    // A member whose restore was forgotten starts empty, with the same IDs. It must be behind the others, so that it gets
    // their data and none of their votes.
    let (_, mut start) = bootstrap_batch(&cluster);
    start.index = start.index.next();
    backend.commit(&cluster_batch(&cluster, start))?;
    if snapshot.compresses()? {
        let feature = (Table::Features, Feature::Compression.name().into(), Some(Bytes::new()));
        backend.commit(&Batch { changes: vec![feature] })?;
    }
    let revisions = Revisions { bump, mark_compacted: options.mark_compacted };
    let data = import::fill(&backend, &source, &dir.snap(), revisions, progress)?;
    reset_leases(&backend)?;
    import_prefixes(&backend, &source, data.revision)?;
    let v2 = v2::Header::read(&snapshot.reader()?).map_err(|error| snapshot.describe(error))?;
    if v2.is_some_and(|header| !header.withheld) {
        import_v2(&backend, &source)?;
    }
    // Only the last of several commits holds the complete state, so a fallback to an earlier one must be
    // impossible.
    backend.seal()?;

    let ids = Metadata { cluster_id: cluster.id(), member_id };
    // Load the state now, so that invalid data fails the restore instead of the member's first start.
    apply_offline(ids, Arc::new(backend), &[]).map_err(|fatal| snapshot.describe(fatal))?;
    let hard_state = HardState { term: start.term, vote: MemberId::NONE, commit: start.index };
    member
        .finish(ids, &Append { log_start: Some(start), hard_state: Some(hard_state), ..Append::default() })?;
    let members = cluster.members().cloned().collect();
    Ok(RestoreSummary { data, v2, cluster_id: ids.cluster_id, member_id, members })
}

/// Returns the cluster that the options describe, and this member's ID.
pub(crate) fn new_cluster(options: &RestoreOptions) -> Result<(Cluster, MemberId), String> {
    let initial = parse_initial_cluster(&options.initial_cluster).map_err(|error| error.to_string())?;
    let cluster =
        Cluster::from_initial(&options.initial_cluster_token, &initial).map_err(|e| e.to_string())?;
    let local = cluster.members().find(|member| member.name == options.name);
    let local = local.ok_or_else(|| {
        format!("couldn't find local name {:?} in the initial cluster configuration", options.name)
    })?;
    let advertised: Vec<&str> = options.initial_advertise_peer_urls.split(',').collect();
    let advertised = parse_urls(&advertised).map_err(|error| error.to_string())?;

    if advertised != local.peer_urls
        && let Err(why) = same_urls(&advertised, &local.peer_urls)
    {
        return Err(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({why})",
            local.peer_urls.iter().map(|url| format!("{}={url}", local.name)).collect::<Vec<_>>().join(","),
            advertised.join(",")
        ));
    }
    let id = local.id;
    Ok((cluster, id))
}

/// Removes the checkpoints of leases.
fn reset_leases(backend: &TreeBackend) -> Result<(), Fatal> {
    let mut batch = Batch::default();
    for row in backend.view()?.range(Table::Leases, Bound::Unbounded, Bound::Unbounded)? {
        let (key, value) = row?;
        let mut lease = Lease::decode(&key, &value)?;
        if std::mem::take(&mut lease.remaining_ttl) != 0 {
            batch.changes.push((Table::Leases, key, Some(lease.encode().into())));
        }
    }
    backend.commit(&batch)
}

fn import_prefixes(backend: &TreeBackend, source: &Source<'_>, revision: i64) -> Result<(), Fatal> {
    let mut changes = Vec::new();
    for row in source.rows(prefixes::BUCKET)? {
        let (key, value) = row?;
        let unknown = || source.damaged("the limits of a prefix are damaged, or come from a later release");
        changes.push(prefixes::import(&key, &value, revision).ok_or_else(unknown)?);
    }
    if changes.is_empty() {
        return Ok(());
    }
    changes.push((Table::Features, Feature::Prefixes.name().into(), Some(Bytes::new())));
    changes.sort();
    backend.commit(&Batch { changes })
}

fn import_v2(backend: &TreeBackend, source: &Source<'_>) -> Result<(), Fatal> {
    let feature = Bytes::from_static(Feature::V2.name().as_bytes());
    let mut batch = Batch { changes: vec![(Table::Features, feature, Some(Bytes::new()))] };
    let (mut previous, mut bytes) = (Bytes::new(), 0);
    for row in source.rows(v2::BUCKET)?.skip(1) {
        let (key, value) = v2::decode_row(&row?.1).map_err(|error| source.damaged(error))?;
        if key <= previous {
            return Err(source.damaged("the rows of the v2 data are not in order"));
        }
        previous = key.clone();
        bytes += key.len() + value.len();
        batch.changes.push((Table::V2, key, Some(value)));
        if bytes >= BATCH_BYTES {
            bytes = 0;
            backend.commit(&std::mem::take(&mut batch))?;
        }
    }
    backend.commit(&batch)
}
