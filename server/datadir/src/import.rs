//! Fills a member's new database from one of etcd: keys, leases, users and roles, for a restore and for a takeover.
//!
//! What belongs to a cluster and not to its data, such as members and alarms, is the caller's business.

use std::cell::Cell;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use cairn_core::auth::Auth;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend, Batch, Table};
use cairn_core::bolt::read::Reader;
use cairn_core::bolt::{auth, rows};
use cairn_core::feature::Feature;
use cairn_core::lease::Lease;
use cairn_core::mvcc::Import;
use cairn_core::types::{KeyValue, Revision};

use crate::backend_file::BackendFile;
use crate::snapshot::SnapshotFile;

/// How many changes pass between two reports of progress.
const PROGRESS_ROWS: u64 = 10_000;
/// The approximate size of a row without its key and value.
const ROW_BYTES: usize = 40;

/// Hears how many changes were read, of how many; the number is 0 until the file was read once.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// What was imported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// Live keys.
    pub keys: i64,
    /// Leases.
    pub leases: u64,
    /// Users.
    pub users: usize,
    /// Roles.
    pub roles: usize,
    /// Whether requests need permissions.
    pub auth_enabled: bool,
    /// The store's revision.
    pub revision: i64,
}

/// How the revisions of a snapshot go on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Revisions {
    /// By how much the revision grows.
    pub(crate) bump: i64,
    /// Whether none of the snapshot's revisions can be asked for.
    pub(crate) mark_compacted: bool,
}

/// An open database of etcd with the name of its file for errors.
#[derive(Debug)]
pub struct Source<'a> {
    file: &'a SnapshotFile,
    reader: Reader<'a, SnapshotFile>,
}

type Row = Result<(Bytes, Bytes), String>;

impl<'a> Source<'a> {
    /// Opens a database that has the buckets of etcd.
    ///
    /// # Errors
    /// It is none.
    pub fn open(file: &'a SnapshotFile) -> Result<Self, String> {
        let reader = Reader::open(file).map_err(|error| file.describe(&error))?;
        file.check_buckets(&reader)?;
        Ok(Self { file, reader })
    }

    pub(crate) fn describe(&self, error: &dyn std::fmt::Display) -> String {
        self.file.describe(error)
    }

    /// The rows of a bucket; none if there is no such bucket.
    pub(crate) fn rows(&self, bucket: &str) -> Result<impl Iterator<Item = Row> + use<'_, 'a>, String> {
        let rows = self.reader.bucket(bucket).map_err(|error| self.describe(&error))?;
        Ok(rows.into_iter().flatten().map(|row| row.map_err(|error| self.describe(&error))))
    }

    /// One row's value.
    pub(crate) fn value(&self, bucket: &str, key: &[u8]) -> Result<Option<Bytes>, String> {
        let found = self.rows(bucket)?.find(|row| row.as_ref().map_or(true, |(found, _)| found == key));
        Ok(found.transpose()?.map(|(_, value)| value))
    }

    /// The version of etcd that wrote it, as `3.4`, if it says so.
    pub(crate) fn version(&self) -> Result<Option<String>, String> {
        let storage = self.value("meta", rows::STORAGE_VERSION)?;
        let version =
            storage.map_or_else(|| self.value("cluster", rows::CLUSTER_VERSION), |row| Ok(Some(row)))?;
        Ok(version.map(|row| String::from_utf8_lossy(&row).split('.').take(2).collect::<Vec<_>>().join(".")))
    }

    /// Every change of a key, in order.
    ///
    /// # Errors
    /// A row cannot be read, or what `each` returns.
    pub fn changes(
        &self,
        mut each: impl FnMut(Revision, bool, &KeyValue) -> Result<(), String>,
    ) -> Result<(), String> {
        for row in self.rows("key")? {
            let (key, value) = row?;
            let (revision, tombstone) = rows::parse_revision_key(&key)
                .ok_or_else(|| self.describe(&"the revision of a key is not one"))?;
            let kv = rows::decode_key_value(&value).map_err(|error| self.describe(&error))?;
            each(revision, tombstone, &kv)?;
        }
        Ok(())
    }

    /// The revision up to which the source was, or is to be, compacted; -1 if it never was.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn compacted(&self) -> Result<i64, String> {
        let mut compacted = -1;
        for name in [rows::SCHEDULED_COMPACT, rows::FINISHED_COMPACT] {
            let row = self.value("meta", name)?;
            if let Some((revision, _)) = row.and_then(|row| rows::parse_revision_key(&row)) {
                compacted = compacted.max(revision.main);
            }
        }
        Ok(compacted)
    }

    fn leases(&self) -> Result<Vec<Lease>, String> {
        let lease = |row: Row| {
            let (key, value) = row?;
            let lease = rows::decode_lease(&value).map_err(|error| self.describe(&error))?;
            if Lease::key(lease.id)[..] != key[..] {
                return Err(self.describe(&"a lease is not where its id belongs"));
            }
            Ok(Lease { id: lease.id, ttl: lease.ttl, remaining_ttl: lease.remaining })
        };
        self.rows("lease")?.map(lease).collect()
    }

    /// Reads and checks everything that [`fill`] reads. Returns the revision, and an estimate of the bytes that the new
    /// database and the scratch file take.
    pub(crate) fn survey(&self) -> Result<(i64, u64), String> {
        self.auth()?;
        let (mut last, mut bytes) = (Revision::default(), self.leases()?.len() * ROW_BYTES);
        self.changes(|at, tombstone, kv| {
            Import::check(last, at, tombstone, kv).map_err(|fatal| self.describe(&fatal.0))?;
            // A key is written to the history, the index and the scratch file.
            (last, bytes) = (at, bytes + 3 * (kv.key.len() + ROW_BYTES) + kv.value.len());
            Ok(())
        })?;
        Ok((last.main.max(self.compacted()?).max(1), bytes as u64))
    }

    /// Users and roles, and whether they matter.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn auth(&self) -> Result<Auth, String> {
        let bad = |error: String| self.describe(&format!("the users and roles cannot be read: {error}"));
        let revision = match self.value("auth", rows::AUTH_REVISION)? {
            Some(row) => {
                row.as_ref().try_into().map(u64::from_be_bytes).map_err(|_| bad("no revision".into()))?
            }
            None => 1,
        };
        let enabled = self.value("auth", auth::ENABLED)?.is_some_and(|row| row.as_ref() == [1]);
        let (mut users, mut roles) = (Vec::new(), Vec::new());
        for row in self.rows("authUsers")? {
            users.push(auth::decode_user(&row?.1, revision).map_err(bad)?);
        }
        for row in self.rows("authRoles")? {
            roles.push(auth::decode_role(&row?.1).map_err(bad)?);
        }
        Ok(Auth::restored(enabled, revision, users, roles))
    }
}

/// Reads everything but the cluster's own state into `backend`. A scratch file is made in `folder` and removed.
pub(crate) fn fill(
    backend: &TreeBackend,
    source: &Source<'_>,
    folder: &Path,
    revisions: Revisions,
    progress: Progress<'_>,
) -> Result<Imported, String> {
    let mut imported = Imported::default();
    let mut small = Batch::default();
    for lease in source.leases()? {
        small.changes.push((
            Table::Leases,
            Bytes::copy_from_slice(&Lease::key(lease.id)),
            Some(lease.encode().into()),
        ));
        imported.leases += 1;
    }
    let auth = source.auth()?;
    (imported.users, imported.roles) = (auth.users().count(), auth.roles().count());
    imported.auth_enabled = auth.is_enabled();
    if auth != Auth::default() {
        // Without it the database stays readable for versions that know no users.
        let feature = Bytes::from_static(Feature::Auth.name().as_bytes());
        small.changes.push((Table::Features, feature, Some(Bytes::new())));
        small.changes.extend(auth.rows().into_iter().map(|(key, value)| (Table::Auth, key, value)));
    }
    small.changes.sort();
    backend.commit(&small).map_err(|fatal| fatal.0)?;

    let scratch = folder.join("import.tmp");
    let (file, _) =
        BackendFile::for_copy(&scratch).map_err(|error| format!("{}: {error}", scratch.display()))?;
    // The space comes back with the last handle, however this ends.
    fs::remove_file(&scratch).map_err(|error| format!("{}: {error}", scratch.display()))?;
    let import = Import::new(backend, file);
    let (done, total, mut last) = (Cell::new(0), Cell::new(0), 1);
    let mut count = || {
        done.set(done.get() + 1);
        if done.get() % PROGRESS_ROWS == 0 {
            progress(done.get(), total.get());
        }
    };
    let mut keys = import.keys();
    source.changes(|revision, tombstone, kv| {
        last = revision.main;
        count();
        keys.change(revision, tombstone, kv).map_err(|fatal| source.describe(&fatal.0))
    })?;
    total.set(2 * done.get());
    let mut history = keys.finish().map_err(|fatal| fatal.0)?;
    source.changes(|revision, tombstone, kv| {
        count();
        history.change(revision, tombstone, kv).map_err(|fatal| source.describe(&fatal.0))
    })?;
    progress(total.get(), total.get());

    let mut compacted = source.compacted()?;
    let revision = last.max(compacted).checked_add(revisions.bump).ok_or("--bump-revision is too large")?;
    if revisions.mark_compacted {
        compacted = revision;
    }
    (imported.keys, imported.revision) = (history.live_keys(), revision);
    history.finish(revision, compacted).map_err(|fatal| fatal.0)?;
    Ok(imported)
}
