//! Writes the new database and log that a plan describes.
//!
//! The files are written without syncs and synced once at the end: no member uses them before the exchange.

use std::path::Path;

use bytes::Bytes;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend as _, Batch, Table};
use cairn_core::etcd_release::EtcdRelease;
use cairn_core::feature::Feature;
use cairn_core::node::{alarm_key, cluster_batch, transition_rows};
use cairn_core::v2::import::MemoryRows;
use cairn_core::wal::{Append, HardState, Wal, WalOptions};

use super::Transition;
use super::plan::Plan;
use crate::backend_file::BackendFile;
use crate::data_dir::{DataDir, sync_dir};
use crate::import::{self, ImportSummary, Progress, Revisions, Source};
use crate::shadow::Marker;
use crate::wal_disk::FsDisk;

/// The node cache size for the new database.
const CACHE_BYTES: usize = 4 << 20;
/// The size of one WAL append.
const APPEND_BYTES: usize = 4 << 20;

/// Writes the new files below `to`. Returns what was imported, and the number of v2 keys and directories.
pub(super) fn build(
    plan: &Plan,
    transition: Option<Transition<'_>>,
    to: &DataDir,
    progress: Progress<'_>,
) -> Result<(ImportSummary, usize), String> {
    let Plan { database, start, replay, alarms, .. } = plan;
    let source = Source::open(database)?;
    let locked = to.open()?;
    let failed = |path: &Path, error: String| format!("{}: {error}", path.display());
    let (backend_file, _) =
        BackendFile::open(&to.backend()).map_err(|error| failed(&to.backend(), error.to_string()))?;
    let tree = TreeOptions { cache_bytes: CACHE_BYTES, fsync: false, ..TreeOptions::default() };
    let backend = TreeBackend::open(backend_file, tree)?;
    let mut batch = cluster_batch(&replay.cluster, *start);
    batch
        .changes
        .extend(alarms.iter().copied().map(|alarm| (Table::Alarms, alarm_key(alarm), Some(Bytes::new()))));
    // A transition does not count the v2 index, so its members begin without a v2 store.
    let v2_nodes = add_v2(&mut batch, replay.v2().filter(|_| transition.is_none()));
    if transition.is_some() {
        batch.changes.extend(transition_rows(plan.cluster_version.as_deref()));
        Marker::Following.write(to)?;
    }
    batch.changes.sort();
    backend.commit(&batch)?;
    let data = import::fill(&backend, &source, &to.snap(), Revisions::default(), progress)?;
    backend.seal()?;
    drop(backend);
    std::fs::File::open(to.backend())
        .and_then(|file| file.sync_all())
        .map_err(|error| failed(&to.backend(), error.to_string()))?;
    write_log(to, plan, transition)?;
    drop(locked);
    let member = to.root().join("member");
    // Only this process has used the lock file.
    let _ = std::fs::remove_file(member.join("lock"));
    // The files and their names are durable before the exchange makes them the live ones.
    for directory in [to.snap(), to.wal().to_owned(), member, to.root().to_owned()] {
        sync_dir(&directory).map_err(|error| failed(&directory, error.to_string()))?;
    }
    Ok((data, v2_nodes))
}

/// Adds the rows of the v2 store; returns how many keys and directories there are.
fn add_v2(batch: &mut Batch, v2: Option<&MemoryRows>) -> usize {
    let Some(rows) = v2 else { return 0 };
    let nodes = rows.nodes();
    let feature = Bytes::from_static(Feature::V2.name().as_bytes());
    batch.changes.push((Table::Features, feature, Some(Bytes::new())));
    batch.changes.extend(rows.0.iter().map(|(key, value)| (Table::V2, key.clone(), Some(value.clone()))));
    nodes
}

/// Writes the entries after the plan's start.
fn write_log(to: &DataDir, plan: &Plan, transition: Option<Transition<'_>>) -> Result<(), String> {
    let Plan { ref commands, start, .. } = *plan;
    let log = &commands.log;
    // The patch release makes no difference, because a takeover refuses the entries for which it would.
    let release = plan.latest_version.as_deref().and_then(EtcdRelease::last_of);
    let HardState { term, vote, commit } = log.hard_state;
    let initial = HardState { term: term.max(start.term), vote, commit: start.index };
    let first = Append { log_start: Some(start), hard_state: Some(initial), ..Append::default() };
    let disk = FsDisk::open(to.wal()).map_err(|error| format!("{}: {error}", to.wal().display()))?;
    let options = WalOptions { fsync: false, ..crate::miniature::wal_options() };
    let mut wal = Wal::create(disk, log.metadata, &first, options).map_err(|error| error.to_string())?;
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let last = plan.last();
    for index in start.index.next().through(last) {
        let entry = match transition {
            Some(Transition { import_entry, .. }) => import_entry(commands.original(index)?, release)?,
            None => commands.entry(index)?,
        };
        bytes += entry.size();
        entries.push(entry);
        if bytes >= APPEND_BYTES || index == last {
            let append = Append { entries: std::mem::take(&mut entries), ..Append::default() };
            wal.append(&append).map_err(|error| error.to_string())?;
            bytes = 0;
        }
    }
    let hard_state = Some(HardState { commit: commit.clamp(start.index, last), ..initial });
    wal.append(&Append { hard_state, ..Append::default() }).map_err(|error| error.to_string())?;
    wal.seal().map_err(|error| error.to_string())?;
    drop(wal);
    for entry in std::fs::read_dir(to.wal()).map_err(|error| error.to_string())? {
        let path = entry.map_err(|error| error.to_string())?.path();
        std::fs::File::open(&path)
            .and_then(|file| file.sync_all())
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}
