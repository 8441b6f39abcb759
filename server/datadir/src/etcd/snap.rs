//! A reader for etcd's snapshot files, `member/snap/*.snap`, which hold the v2 store and the members at a log
//! index.
//!
//! A file is a protobuf message with a CRC-32C and the snapshot. The snapshot contains the store as JSON, and
//! its index and term.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cairn_core::bolt::message::{Field, fields};
use cairn_core::types::{Index, Term};
use cairn_core::wal::LogStart;

use super::log::damaged;

/// A snapshot of the v2 store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdSnap {
    /// The file.
    pub path: PathBuf,
    /// The last entry that the snapshot includes.
    pub at: LogStart,
    /// The store's JSON.
    pub store: Bytes,
}

/// Returns the name of the snapshot file at a position.
pub(crate) fn file_name(at: LogStart) -> String {
    format!("{:016x}-{:016x}.snap", at.term, at.index)
}

impl EtcdSnap {
    /// Reads the newest snapshot that the log records as committed. Other files are incomplete or
    /// uncommitted.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn newest(dir: &Path, known: &[LogStart], commit: Index) -> Result<Option<Self>, String> {
        let mut known: Vec<LogStart> =
            known.iter().copied().filter(|at| at.index > Index::ZERO && at.index <= commit).collect();
        known.sort_unstable_by_key(|at| std::cmp::Reverse(at.index));
        for at in known {
            let path = dir.join(file_name(at));
            if path.exists() {
                return Self::read(&path, at).map(Some).map_err(|what| {
                    let remedy = "rename this file, for instance to *.snap.broken, to use the older one";
                    damaged(&path, &format!("{what}; if there is an older snapshot file, {remedy}"))
                });
            }
        }
        Ok(None)
    }

    fn read(path: &Path, at: LogStart) -> Result<Self, String> {
        let bytes = Bytes::from(fs::read(path).map_err(|error| error.to_string())?);
        let (mut crc, mut snapshot) = (0, Bytes::new());
        fields(&bytes, |field, value| match (field, value) {
            (1, Field::Int(number)) => crc = number,
            (2, Field::Bytes(data)) => snapshot = bytes.slice_ref(data),
            _ => {}
        })?;
        if snapshot.is_empty() || crc != i64::from(crc32c::crc32c(&snapshot)) {
            return Err("the file does not match its checksum, or is truncated".to_owned());
        }
        let (mut store, mut index, mut term) = (Bytes::new(), 0, 0);
        let mut place = Bytes::new();
        fields(&snapshot, |field, value| match (field, value) {
            (1, Field::Bytes(data)) => store = snapshot.slice_ref(data),
            (2, Field::Bytes(metadata)) => place = snapshot.slice_ref(metadata),
            _ => {}
        })?;
        fields(&place, |field, value| match (field, value) {
            (2, Field::Int(number)) => index = number.cast_unsigned(),
            (3, Field::Int(number)) => term = number.cast_unsigned(),
            _ => {}
        })?;
        if (LogStart { index: Index(index), term: Term(term) }) != at {
            return Err(format!(
                "the file contains index {index} and term {term}, which do not match its name"
            ));
        }
        Ok(Self { path: path.to_owned(), at, store })
    }
}
