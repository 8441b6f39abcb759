//! An etcd member's files: its WAL, its snapshot files and its database. Only `write` creates any.

pub mod log;
pub mod snap;
pub(crate) mod write;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::data_dir::DataDir;

/// The offset and value of bbolt's magic number.
const MAGIC_OFFSET: u64 = 16;
const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

/// Returns whether etcd wrote this member's files. If the first block of the database or of the log is unreadable, the
/// other file decides.
///
/// # Errors
/// Access to a file is denied, or neither file can be read.
pub fn is_etcd_data(dir: &DataDir) -> io::Result<bool> {
    let absent =
        |error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(false) } else { Err(error) };
    let by_database = is_database(&dir.backend()).or_else(absent);
    let by_log = log::segment_names(dir.wal())
        .and_then(|names| names.first().map_or(Ok(false), |name| log::is_segment(&dir.wal().join(name))))
        .or_else(absent);
    match (by_database, by_log) {
        (Ok(true), _) | (_, Ok(true)) => Ok(true),
        (Err(error), _) | (_, Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        (Err(error), Err(_)) => Err(error),
        _ => Ok(false),
    }
}

/// Returns whether the WAL directory contains a segment.
///
/// # Errors
/// The directory cannot be read.
pub fn has_log(dir: &DataDir) -> io::Result<bool> {
    match log::segment_names(dir.wal()) {
        Ok(names) => Ok(!names.is_empty()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns whether a file is a database in etcd's format.
pub(crate) fn is_database(path: &Path) -> io::Result<bool> {
    let mut magic = [0; 4];
    match File::open(path)?.read_exact_at(&mut magic, MAGIC_OFFSET) {
        Ok(()) => Ok(magic == MAGIC),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}
