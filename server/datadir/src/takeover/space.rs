//! Checks, without writing, that the new files can be written.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cairn_core::wal::WalOptions;
use rustix::fs::{Access, StatVfs, access, statvfs};

use super::layout::Layout;
use crate::data_dir::DataDir;

/// The space that the member needs on each volume for its first writes.
const RESERVE_BYTES: u64 = 2 << 20;

/// Checks that a path can be written, or created together with its parents.
///
/// # Errors
/// The nearest existing ancestor is not a directory or is not writable.
pub fn check_writable(path: &Path) -> Result<(), String> {
    let existing = existing(path);
    if existing != path && !existing.is_dir() {
        return Err(format!("{} is not a directory", existing.display()));
    }
    access(existing, Access::WRITE_OK)
        .map_err(|error| format!("cannot write to {}: {error}", existing.display()))
}

/// Checks that a temporary copy of etcd's database leaves room for the member's own writes.
///
/// # Errors
/// The volume is too small, or cannot be examined.
pub fn check_download_space(dir: &DataDir, file_bytes: u64) -> Result<(), String> {
    let volume = statvfs(dir.snap()).map_err(|error| error.to_string())?;
    // Any client can read this error in the member's status, so it names no path.
    check_free(
        "the comparison",
        Path::new("the data directory"),
        &volume,
        file_bytes.saturating_add(file_bytes / 4),
    )
}

/// Checks that the volumes have room for a database and a log of these sizes.
pub(super) fn check(layout: &Layout, database_bytes: u64, log_bytes: u64) -> Result<(), String> {
    // The member raises NOSPACE unless the log has room for its active segment and the next one.
    let log_bytes = log_bytes + 2 * WalOptions::default().segment_bytes;
    // Blocks of the database are not completely full.
    let database_bytes = database_bytes + database_bytes / 4;
    let log = layout.log.as_ref().unwrap_or(&layout.base);
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    let shared = device(log) == device(&layout.base);
    for (directory, own) in [(&layout.base, database_bytes), (log, log_bytes)] {
        check_writable(directory)?;
        let volume = statvfs(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        let mut needed = RESERVE_BYTES + if shared { database_bytes + log_bytes } else { own };
        // The member also raises NOSPACE if the reserve of its database is incomplete.
        if directory == &layout.base {
            needed += crate::reserve::bytes_max(volume.f_blocks.saturating_mul(volume.f_frsize));
        }
        check_free("the takeover", directory, &volume, needed)?;
    }
    Ok(())
}

fn check_free(user: &str, directory: &Path, volume: &StatVfs, needed: u64) -> Result<(), String> {
    let free = volume.f_bavail.saturating_mul(volume.f_frsize);
    // Some file systems report no size.
    if volume.f_blocks > 0 && free < needed {
        return Err(format!(
            "not enough space in {}: {user} needs about {} MiB, and {} MiB are free. Free some space or enlarge the volume",
            directory.display(),
            needed.div_ceil(1 << 20),
            free >> 20
        ));
    }
    Ok(())
}

/// Returns the path, or its nearest ancestor that exists.
fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_is_too_small_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout { base: directory.path().to_owned(), by_file: false, log: None };
        check(&layout, 1, 1).unwrap();
        for (database, log) in [(1 << 62, 0), (0, 1 << 62)] {
            let error = check(&layout, database, log).unwrap_err();
            assert!(
                error.contains(&format!("not enough space in {}", directory.path().display())),
                "{error}"
            );
        }
    }
}
