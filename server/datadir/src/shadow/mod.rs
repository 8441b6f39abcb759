//! The files of a member in a transition, which has joined a cluster of etcd as a shadow.
//!
//! `member/snap/db.shadow` marks the directory until the transition ends. It is empty until the member stops, and then holds the report.

pub mod compare;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;

use bytes::Bytes;
use cairn_core::api::AlarmMember;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend as _, Table};
use cairn_core::bolt::rows::CLUSTER_VERSION;
use cairn_core::cluster::Cluster;
use cairn_core::node::{alarm_key, cluster_batch, transition_rows};
use cairn_core::wal::LogStart;

use crate::data_dir::{DataDir, new_private_file, private_file, sync_parent};
use crate::import::{self, ImportSummary, Revisions, Source};
use crate::snapshot::SnapshotFile;

fn marker(dir: &DataDir) -> PathBuf {
    dir.backend_with_suffix("shadow")
}

/// Returns `None` for an ordinary member. In a transition, returns its report, which is empty unless it has stopped.
///
/// # Errors
/// The file cannot be read.
pub fn read_marker(dir: &DataDir) -> Result<Option<String>, String> {
    match fs::read(marker(dir)) {
        Ok(report) => Ok(Some(String::from_utf8_lossy(&report).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{}: {error}", marker(dir).display())),
    }
}

/// Durably stores what [`read_marker`] returns. An existing marker is changed in place, so no crash can lose it.
///
/// # Errors
/// The directory cannot be written.
pub fn write_marker(dir: &DataDir, report: Option<&str>) -> Result<(), String> {
    let path = marker(dir);
    let write = || -> io::Result<()> {
        match report {
            Some(report) => {
                let mut file = private_file(&path)?;
                file.set_len(0)?;
                file.write_all(report.as_bytes())?;
                file.sync_all()?;
            }
            None if path.exists() => fs::remove_file(&path)?,
            None => return Ok(()),
        }
        sync_parent(&path)
    };
    write().map_err(|error| format!("{}: {error}", path.display()))
}

/// Creates a file without a name beside the database, so its space is freed however its use ends. Concurrent callers
/// need different values of `purpose`.
///
/// # Errors
/// The directory cannot be written.
pub fn scratch_file(dir: &DataDir, purpose: &str) -> Result<File, String> {
    let path = dir.backend_with_suffix(purpose);
    let file = new_private_file(&path).and_then(|file| fs::remove_file(&path).map(|()| file));
    file.map_err(|error| format!("{}: {error}", path.display()))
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
) -> Result<ImportSummary, String> {
    let source = Source::open(database)?;
    // A leader that has just restarted applies entries again that its database already covers.
    let applied = source.consistent_index()?;
    if applied > start.index {
        return Err(format!(
            "the snapshot is at entry {}, but its database has applied entry {applied}",
            start.index
        ));
    }
    let mut batch = cluster_batch(cluster, start);
    let row = |alarm: AlarmMember| (Table::Alarms, alarm_key(alarm), Some(Bytes::new()));
    batch.changes.extend(source.alarms()?.into_iter().map(row));
    let version =
        source.value("cluster", CLUSTER_VERSION)?.map(|row| String::from_utf8_lossy(&row).into_owned());
    batch.changes.extend(transition_rows(version.as_deref()));
    batch.changes.sort();
    backend.commit(&batch)?;
    import::fill(backend, &source, &dir.snap(), Revisions::default(), &mut |_, _| ())
}
