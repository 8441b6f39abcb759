//! Copies of a member's data: a defragmented database of a stopped member, or a backup of any member.
//!
//! A backup is a data directory of the same member. Starting it with `--force-new-cluster` creates a single-member cluster.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use cairn_core::error::Fatal;
use cairn_core::wal::Append;

use crate::backend_file::{self, BackendFile};
use crate::data_dir::{DataDir, new_private_file, sync_dir};
use crate::member_files::MemberFiles;
use crate::new_member::NewMember;
use crate::position::Position;
use crate::read_only::open_read_only;
use crate::reserve::Reserve;
use crate::snapshot::SnapshotFile;
use crate::{etcd, export, lock};

/// Rewrites the database without its unused space. An etcd database keeps etcd's format.
///
/// # Errors
/// The database is in use or damaged, or there is no space for a copy. The old database is unchanged.
pub fn defragment(dir: &DataDir) -> Result<(), Fatal> {
    let path = dir.backend();
    let failed = |error: io::Error| Fatal::io(path.display(), &error);
    if etcd::is_etcd_data(dir).map_err(failed)? {
        let _locked = lock::lock_database(&path)?;
        let source = SnapshotFile::open(&path)?;
        let buckets = source.buckets()?;
        let buckets: Vec<_> = buckets.iter().map(String::as_str).collect();
        return replace_database(dir, |file, copy| {
            export::write_database(file, copy, &buckets, &source).map(drop)
        });
    }
    let _locked = dir.open_existing()?;
    let source = open_read_only(dir)?;
    // The member allocates its reserve again when it starts.
    Reserve::new(dir).release();
    replace_database(dir, |_, copy| {
        let (file, _) = BackendFile::for_copy(copy).map_err(failed)?;
        let copied = cairn_core::mvcc::defragment(&source, file, backend_file::options(false));
        copied.map(drop).map_err(backend_file::copy_failed)
    })
}

/// Replaces the database with the file that `fill` writes. The owner stays the same, also when root runs the tool.
pub(crate) fn replace_database(
    dir: &DataDir,
    fill: impl Fn(&File, &Path) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let (path, copy) = (dir.backend(), dir.backend_with_suffix("defrag"));
    let replaced = new_private_file(&copy).map_err(Fatal::from).and_then(|file| {
        fill(&file, &copy)?;
        let old = fs::metadata(&path)?;
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
        // The copy is durable before the rename, or a crash could leave a partial file in place of the database.
        file.sync_all()?;
        fs::rename(&copy, &path)?;
        Ok(sync_dir(&dir.snap())?)
    });
    replaced.map_err(|error| {
        let _ = fs::remove_file(&copy);
        error.context(format!("cannot replace {}", path.display()))
    })
}

/// Copies the data of a running or stopped member to a new data directory. Returns the position of its log.
///
/// # Errors
/// The data is damaged, or the new directory is not empty. No partial copy remains.
pub fn backup(from: &DataDir, to: &DataDir) -> Result<Position, Fatal> {
    MemberFiles::read(from, |files| {
        let position = files.position();
        let MemberFiles { ids, backend, log, loss, .. } = files;
        if let Some(loss) = loss {
            return Err(Fatal::corrupt(format!("{loss}; back up another member, or run cairnctl salvage")));
        }
        let (member, file) = NewMember::create(to, |dir| {
            format!("{} is not empty; back up to a new directory", dir.display())
        })?;
        backend.copy_to(file, backend_file::options(false))?;
        let first = Append {
            log_start: Some(log.log_start),
            entries: log.entries,
            hard_state: Some(log.hard_state),
            promised: log.promised,
        };
        position.and_then(|position| member.finish(ids, &first).map(|()| position))
    })
}
