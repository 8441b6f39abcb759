//! Writes snapshot files in etcd's format: from a view, from a data directory, or from a copied database.
//!
//! Invariant: a snapshot gets its name only after it was synced, read back and verified.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};
use cairn_core::bolt::write::{Plan, Rows, WriteError};
use cairn_core::error::Fatal;
use cairn_core::export::Snapshot;
use cairn_core::mvcc::StoreView;

use crate::data_dir::{DataDir, new_private_file};
use crate::member_files::MemberFiles;
use crate::position::{self, Position};
use crate::snapshot::{SnapshotFile, SnapshotStatus, is_cairn_database};
use crate::unfinished::Unfinished;

/// The number of bytes between syncs. Frequent syncs keep a WAL on the same disk from stalling.
const CHUNK_BYTES: usize = 256 << 10;

/// Writes the state in a member's database and log, with the log's position. Returns that position.
///
/// # Errors
/// The member's files are missing or damaged, or the snapshot cannot be written.
pub fn from_member(dir: &DataDir, path: &Path) -> Result<Position, Fatal> {
    MemberFiles::read(dir, |files| {
        let (view, position) = (files.state(dir)?, files.position()?);
        write_snapshot(view, path, &position.encode()).map(|_| position)
    })
}

/// Writes the state of a view.
///
/// # Errors
/// The view cannot be read, or the snapshot cannot be written. No partial file remains.
pub fn from_view(view: StoreView, path: &Path) -> Result<SnapshotStatus, Fatal> {
    write_snapshot(view, path, &[])
}

fn write_snapshot(view: StoreView, path: &Path, position: &[u8]) -> Result<SnapshotStatus, Fatal> {
    if path.exists() && (!path.is_file() || is_cairn_database(path)) {
        return Err(Fatal::other(format!(
            "{} exists and is not a snapshot; choose another file name",
            path.display()
        )));
    }
    let rows = Snapshot::new(view)?;
    let failed = |error: std::io::Error| Fatal::io(format!("cannot write {}", path.display()), &error);
    let unfinished = Unfinished::create(path).map_err(failed)?;
    let mut file = unfinished.file();
    let digest = write_pages(file, unfinished.path(), (&rows.buckets(), &rows), position)?;
    file.write_all(&digest).and_then(|()| file.sync_all()).map_err(failed)?;
    // The file is verified before the rename, which may replace an older snapshot.
    let written = SnapshotFile::from_file(file.try_clone().map_err(failed)?, unfinished.path().to_owned())?;
    written.verify()?;
    let status = written.status()?;
    // The name is durable before the caller deletes older backups.
    unfinished.finish().map_err(failed)?;
    Ok(status)
}

/// Writes a view to an unlinked temporary file in `directory`.
pub(crate) fn temporary(view: StoreView, directory: &Path) -> Result<SnapshotFile, Fatal> {
    let rows = Snapshot::new(view)?;
    let path = directory.join("export.tmp");
    let file = new_private_file(&path)
        .map_err(|error| Fatal::io(format!("cannot write {}", path.display()), &error))?;
    let opened = write_database(&file, &path, &rows.buckets(), &rows).and_then(|_| SnapshotFile::open(&path));
    let _ = fs::remove_file(&path);
    opened
}

/// Writes a bbolt database and returns its SHA-256. `path` is for error messages.
pub(crate) fn write_database(
    file: &File,
    path: &Path,
    buckets: &[&str],
    rows: &dyn Rows,
) -> Result<[u8; 32], Fatal> {
    write_pages(file, path, (buckets, rows), &[])
}

/// Like [`write_database`], with an encoded [`Position`] in the first page.
fn write_pages(
    file: &File,
    path: &Path,
    (buckets, rows): (&[&str], &dyn Rows),
    mut position: &[u8],
) -> Result<[u8; 32], Fatal> {
    let sink = |error: std::io::Error| WriteError::Sink(error.into());
    let (mut out, mut digest, mut unsynced) =
        (BufWriter::with_capacity(CHUNK_BYTES, file), Context::new(&SHA256), 0);
    let written = Plan::new(buckets, rows).and_then(|plan| {
        plan.write(buckets, rows, &mut |pages| {
            let mut pages = Cow::Borrowed(pages);
            if !position.is_empty() {
                pages.to_mut()[position::OFFSET..][..position.len()].copy_from_slice(position);
                position = &[];
            }
            digest.update(&pages);
            out.write_all(&pages).map_err(sink)?;
            unsynced += pages.len();
            if unsynced >= CHUNK_BYTES {
                unsynced = 0;
                out.flush().and_then(|()| file.sync_data()).map_err(sink)?;
                cairn_platform::background::pause();
            }
            Ok(())
        })?;
        out.flush().map_err(sink)
    });
    written.map_err(|error| Fatal::from(error).context(format!("cannot write {}", path.display())))?;
    Ok(digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
