//! A snapshot file as `snapshot save` writes it: an etcd database followed by its SHA-256 digest.
//!
//! The file is read in place, with only a few pages in memory. A database copied from a data directory has no
//! digest. A copy of Cairn's database has a different format, and is read as the snapshot that a member would
//! export from it.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use cairn_core::backend::tree;
use cairn_core::bolt::has_checksum;
use cairn_core::bolt::read::{ReadAt, ReadError, Reader};
use cairn_core::bolt::rows::{BUCKETS, STORAGE_VERSION, decode_key_value, parse_revision_key};
use cairn_core::bolt::write::{EachRow, NOTE_OFFSET, Plan, Rows, WriteError};
use cairn_core::error::Fatal;
use cairn_core::export::{COMPRESSES, Snapshot};
use cairn_core::mvcc::StoreView;
use cairn_core::node::apply_offline;
use cairn_core::wal::Metadata;

use crate::backend_file::BackendFile;

const DIGEST_BYTES: u64 = 32;
/// How much is read at once.
const CHUNK_BYTES: usize = 1 << 20;

/// An open snapshot file.
#[derive(Debug)]
pub struct SnapshotFile {
    file: File,
    path: PathBuf,
    size: u64,
}

/// The figures that `snapshot status` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// CRC-32C of all rows and the names of their buckets.
    pub hash: u32,
    /// The revision of the last change.
    pub revision: i64,
    /// The number of rows in all buckets, as etcd 3.4 counts.
    pub rows: u64,
    /// The size of the database.
    pub size: u64,
}

impl SnapshotStatus {
    fn of(buckets: &[impl AsRef<str>], rows: &dyn Rows, size: u64) -> Result<Self, WriteError> {
        let mut status = Self { hash: 0, revision: 0, rows: 0, size };
        for name in buckets.iter().map(AsRef::as_ref) {
            status.hash = crc32c::crc32c_append(status.hash, name.as_bytes());
            rows.for_each(name, &mut |key, value| {
                status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, key), value);
                status.rows += 1;
                if name == "key"
                    && let Some((revision, _)) = parse_revision_key(key)
                {
                    status.revision = revision.main;
                }
                Ok(())
            })?;
        }
        Ok(status)
    }
}

/// Returns whether the file is a database in Cairn's format.
pub fn is_cairn_database(path: &Path) -> bool {
    // The first bytes of a bbolt file with small pages can hold a client's value.
    SnapshotFile::open(path).is_ok_and(|file| Reader::open(&file).is_err())
        && BackendFile::read_only(path).is_ok_and(|file| tree::is_database(&file))
}

impl Rows for SnapshotFile {
    fn for_each(&self, bucket: &str, each: &mut EachRow<'_>) -> Result<(), WriteError> {
        let source = |error: ReadError| WriteError::Source(error.into());
        let reader = Reader::open(self).map_err(source)?;
        for row in reader.bucket(bucket).map_err(source)?.into_iter().flatten() {
            let (key, value) = row.map_err(source)?;
            each(&key, &value)?;
        }
        Ok(())
    }
}

impl ReadAt for SnapshotFile {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> Result<(), Fatal> {
        Ok(self.file.read_exact_at(out, offset)?)
    }

    fn size(&self) -> u64 {
        self.size
    }
}

impl SnapshotFile {
    /// Opens a snapshot file.
    ///
    /// # Errors
    /// The file cannot be opened. A missing file gets Go's error message.
    pub fn open(path: &Path) -> Result<Self, Fatal> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => {
                Fatal::new(error.kind(), format!("stat {}: no such file or directory", path.display()))
            }
            _ => Fatal::io(format!("open {}", path.display()), &error),
        };
        Self::from_file(File::open(path).map_err(failed)?, path.to_owned())
    }

    /// Reads an open file. Errors call it `path`.
    ///
    /// # Errors
    /// The file's size cannot be read.
    pub fn from_file(file: File, path: PathBuf) -> Result<Self, Fatal> {
        let size =
            file.metadata().map_err(|error| Fatal::io(format!("open {}", path.display()), &error))?.len();
        Ok(Self { file, path, size })
    }

    /// Returns whether the snapshot comes from a cluster that compresses.
    pub(crate) fn compresses(&self) -> Result<bool, Fatal> {
        let mut note = [0; COMPRESSES.len()];
        self.read_at(NOTE_OFFSET as u64, &mut note)?;
        Ok(note == *COMPRESSES)
    }

    /// Checks the digest against the database. A file without a digest is truncated, or was copied from a
    /// data directory.
    ///
    /// # Errors
    /// The digest is missing or does not match.
    pub fn verify(&self) -> Result<(), Fatal> {
        let path = self.path.display();
        if !has_checksum(self.size) {
            return Err(Fatal::corrupt(format!(
                "snapshot missing hash but --skip-hash-check=false: {path} has no digest after its database; it was cut \
                 off, or it is a copy from a data directory, which --skip-hash-check accepts"
            )));
        }
        let mut left = self.size - DIGEST_BYTES;
        let (mut digest, mut at, mut chunk) = (Context::new(&SHA256), 0, vec![0; CHUNK_BYTES]);
        while left > 0 {
            let length = left.min(CHUNK_BYTES as u64);
            let part = &mut chunk[..usize::try_from(length).unwrap_or(CHUNK_BYTES)];
            self.read_at(at, part)?;
            digest.update(part);
            (at, left) = (at + length, left - length);
        }
        let mut expected = [0; DIGEST_BYTES as usize];
        self.read_at(at, &mut expected)?;
        let found = digest.finish();
        if found.as_ref() == expected {
            return Ok(());
        }
        let show = |bytes: &[u8]| bytes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        Err(Fatal::corrupt(format!(
            "expected sha256 [{}], got [{}]: {path} is damaged or cut off; use another copy of it",
            show(&expected),
            show(found.as_ref())
        )))
    }

    /// Reads every row and computes the file's status.
    ///
    /// # Errors
    /// The file is not a database, or a page is damaged.
    pub fn status(&self) -> Result<SnapshotStatus, Fatal> {
        let status = if let Some(view) = self.cairn_view()? {
            let rows = Snapshot::new(view).map_err(|fatal| self.describe(fatal))?;
            let buckets = rows.buckets();
            Plan::new(&buckets, &rows).and_then(|plan| SnapshotStatus::of(&buckets, &rows, plan.size()))
        } else {
            SnapshotStatus::of(&self.buckets()?, self, self.reader()?.database_size())
        };
        status.map_err(|error| match error {
            WriteError::Source(cause) => self.describe(cause),
            other => self.describe(other),
        })
    }

    /// Counts the keys that exist at the last revision. All keys are held in memory.
    ///
    /// # Errors
    /// The file is not a database, or a page is damaged.
    pub fn live_keys(&self) -> Result<u64, Fatal> {
        let mut keys = HashSet::new();
        self.for_each_row("key", &mut |revision, value| {
            let key = decode_key_value(&Bytes::copy_from_slice(value))
                .map_err(|what| WriteError::Source(Fatal::corrupt(what)))?
                .key
                .to_vec();
            match parse_revision_key(revision) {
                Some((_, true)) => keys.remove(&key),
                _ => keys.insert(key),
            };
            Ok(())
        })?;
        Ok(keys.len() as u64)
    }

    /// Returns the storage version, which etcd records since 3.6.
    ///
    /// # Errors
    /// The file is not a database, or a page is damaged.
    pub fn storage_version(&self) -> Result<Option<String>, Fatal> {
        let mut version = None;
        self.for_each_row("meta", &mut |key, value| {
            if key == STORAGE_VERSION && !value.is_empty() {
                version = Some(String::from_utf8_lossy(value).into_owned());
            }
            Ok(())
        })?;
        Ok(version)
    }

    /// Reads a bucket, whichever format the file has.
    fn for_each_row(&self, bucket: &str, each: &mut EachRow<'_>) -> Result<(), Fatal> {
        let read = match self.cairn_view()? {
            Some(view) => Snapshot::new(view).map_err(|fatal| self.describe(fatal))?.for_each(bucket, each),
            None => self.for_each(bucket, each),
        };
        read.map_err(|error| self.describe(error))
    }

    /// Returns a view of the store if the file is a database in Cairn's format.
    ///
    /// # Errors
    /// The database is damaged.
    pub fn cairn_view(&self) -> Result<Option<StoreView>, Fatal> {
        if !is_cairn_database(&self.path) {
            return Ok(None);
        }
        let backend = crate::read_only::open_database(&self.path)?;
        // This also refuses a database that uses a feature of a newer version.
        let view = apply_offline(Metadata::default(), backend, &[]);
        view.map(Some).map_err(|fatal| self.describe(fatal))
    }

    pub(crate) fn reader(&self) -> Result<Reader<'_, Self>, Fatal> {
        Reader::open(self).map_err(|error| self.describe(error))
    }

    pub(crate) fn buckets(&self) -> Result<Vec<String>, Fatal> {
        let names = self.reader()?.buckets().map_err(|error| self.describe(error))?;
        names
            .iter()
            .map(|name| String::from_utf8(name.to_vec()).map_err(|error| self.damaged(error)))
            .collect()
    }

    /// Prefixes an error with the file's path.
    pub(crate) fn describe(&self, error: impl Into<Fatal>) -> Fatal {
        error.into().context(self.path.display())
    }

    /// Returns the error for invalid contents.
    pub(crate) fn damaged(&self, what: impl std::fmt::Display) -> Fatal {
        self.describe(Fatal::corrupt(what.to_string()))
    }

    /// Checks that the database has etcd's `key` bucket.
    ///
    /// # Errors
    /// The bucket is missing.
    pub(crate) fn check_buckets(&self, reader: &Reader<'_, Self>) -> Result<(), Fatal> {
        let known = reader.buckets().map_err(|error| self.describe(error))?;
        // Only this bucket is required: later releases add buckets, and the first releases had none for
        // authentication.
        match known.iter().any(|name| name == BUCKETS[5].as_bytes()) {
            true => Ok(()),
            false => Err(self.damaged("the file is not an etcd database: there is no bucket \"key\"")),
        }
    }
}
