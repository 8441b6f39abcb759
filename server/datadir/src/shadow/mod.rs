//! The files of a member in a transition, which has joined a cluster of etcd as a shadow or taken a member's place.

pub mod compare;
mod marker;

use std::fs::{self, File};

use bytes::Bytes;
use cairn_core::api::AlarmMember;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend as _, Table};
use cairn_core::cluster::Cluster;
use cairn_core::error::Fatal;
use cairn_core::node::{alarm_key, cluster_batch, transition_rows};
use cairn_core::wal::LogStart;

pub use self::marker::{Marker, Report};
use crate::data_dir::{DataDir, new_private_file};
use crate::import::{self, ImportSummary, Revisions, Source};
use crate::snapshot::SnapshotFile;

/// Creates a file without a name beside the database, so its space is freed however its use ends. Concurrent callers
/// need different values of `purpose`.
///
/// # Errors
/// The directory cannot be written.
pub fn scratch_file(dir: &DataDir, purpose: &str) -> Result<File, Fatal> {
    let path = dir.backend_with_suffix(purpose);
    let file = new_private_file(&path).and_then(|file| fs::remove_file(&path).map(|()| file));
    file.map_err(|error| Fatal::io(path.display(), &error))
}

/// Fills an empty backend with the snapshot that etcd's leader has sent. It covers the log up to `start`.
///
/// # Errors
/// The database is damaged or newer than `start`, or the backend cannot be written.
pub fn import_snapshot(
    backend: &TreeBackend,
    dir: &DataDir,
    database: &SnapshotFile,
    cluster: &Cluster,
    start: LogStart,
) -> Result<ImportSummary, Fatal> {
    let source = Source::open(database)?;
    // A leader that has just restarted applies entries again that its database already covers.
    let applied = source.consistent_index()?;
    if applied > start.index {
        return Err(Fatal::corrupt(format!(
            "the snapshot is at entry {}, but its database has applied entry {applied}",
            start.index
        )));
    }
    let mut batch = cluster_batch(&import::with_omitted_names(cluster.clone(), &source)?, start);
    let row = |alarm: AlarmMember| (Table::Alarms, alarm_key(alarm), Some(Bytes::new()));
    batch.changes.extend(source.alarms()?.into_iter().map(row));
    batch.changes.extend(transition_rows(source.cluster_version()?.as_deref()));
    batch.changes.sort();
    backend.commit(&batch)?;
    import::fill(backend, &source, &dir.snap(), Revisions::default(), &mut |_, _| ())
}
