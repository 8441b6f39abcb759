//! Imports keys, leases, users and roles from an etcd database into a new Cairn database, for a restore or a
//! takeover.
//!
//! The caller handles the cluster's own state, such as members and alarms.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use cairn_core::api::{AlarmKind, AlarmMember, Member};
use cairn_core::auth::Auth;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::backend::{Backend, Batch, Table};
use cairn_core::bolt::read::Reader;
use cairn_core::bolt::rows;
use cairn_core::cluster::{Cluster, encode_member};
use cairn_core::error::Fatal;
use cairn_core::export::auth;
use cairn_core::feature::Feature;
use cairn_core::lease::Lease;
use cairn_core::mvcc::Import;
use cairn_core::types::{Index, KeyValue, MemberId, Revision};

use crate::backend_file::BackendFile;
use crate::snapshot::SnapshotFile;

/// The number of rows between two progress reports.
const PROGRESS_ROWS: u64 = 10_000;
/// The approximate size of a row without its key and value.
const ROW_BYTES: usize = 40;

/// A callback with the number of rows read and the total. The total is 0 during the first pass over the file.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// A summary of the imported data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportSummary {
    /// Live keys.
    pub keys: i64,
    /// Leases.
    pub leases: u64,
    /// Users.
    pub users: usize,
    /// Roles.
    pub roles: usize,
    /// Whether authentication is enabled.
    pub auth_enabled: bool,
    /// The store's revision.
    pub revision: i64,
}

/// How the imported revisions are adjusted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Revisions {
    /// The amount to add to the revision.
    pub(crate) bump: i64,
    /// Whether to mark all imported revisions as compacted.
    pub(crate) mark_compacted: bool,
}

/// An open etcd database, with its file for error messages.
#[derive(Debug)]
pub struct Source<'a> {
    file: &'a SnapshotFile,
    reader: Reader<'a, SnapshotFile>,
}

type Row = Result<(Bytes, Bytes), Fatal>;

impl<'a> Source<'a> {
    /// Opens an etcd database.
    ///
    /// # Errors
    /// The file is not an etcd database.
    pub fn open(file: &'a SnapshotFile) -> Result<Self, Fatal> {
        let reader = Reader::open(file).map_err(|error| file.describe(error))?;
        file.check_buckets(&reader)?;
        Ok(Self { file, reader })
    }

    pub(crate) fn damaged(&self, what: impl std::fmt::Display) -> Fatal {
        self.file.damaged(what)
    }

    /// Returns the rows of a bucket. A missing bucket has no rows.
    pub(crate) fn rows(&self, bucket: &str) -> Result<impl Iterator<Item = Row> + use<'_, 'a>, Fatal> {
        let rows = self.reader.bucket(bucket).map_err(|error| self.file.describe(error))?;
        Ok(rows.into_iter().flatten().map(|row| row.map_err(|error| self.file.describe(error))))
    }

    /// Returns the value of one key in a bucket.
    pub(crate) fn value(&self, bucket: &str, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        let found = self.rows(bucket)?.find(|row| row.as_ref().map_or(true, |(found, _)| found == key));
        Ok(found.transpose()?.map(|(_, value)| value))
    }

    /// Returns the etcd version that wrote the database, such as `3.4`, if it is recorded.
    pub(crate) fn version(&self) -> Result<Option<String>, Fatal> {
        let storage = self.value("meta", rows::STORAGE_VERSION)?;
        let version =
            storage.map_or_else(|| self.value("cluster", rows::CLUSTER_VERSION), |row| Ok(Some(row)))?;
        Ok(version.map(|row| String::from_utf8_lossy(&row).split('.').take(2).collect::<Vec<_>>().join(".")))
    }

    /// Returns the cluster's version, such as `3.5.0`, if it is recorded.
    pub(crate) fn cluster_version(&self) -> Result<Option<String>, Fatal> {
        let row = self.value("cluster", rows::CLUSTER_VERSION)?;
        Ok(row.map(|row| String::from_utf8_lossy(&row).into_owned()))
    }

    /// Calls `each` for every revision of every key, in revision order.
    ///
    /// # Errors
    /// A row cannot be read, or `each` fails.
    pub fn changes(
        &self,
        mut each: impl FnMut(Revision, bool, &KeyValue) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        for row in self.rows("key")? {
            let (key, value) = row?;
            let (revision, tombstone) = rows::parse_revision_key(&key)
                .ok_or_else(|| self.damaged("a key has an invalid revision"))?;
            let kv = rows::decode_key_value(&value).map_err(|error| self.damaged(error))?;
            each(revision, tombstone, &kv)?;
        }
        Ok(())
    }

    /// Returns the revision of the last scheduled or finished compaction, or -1 if there was none.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn compacted(&self) -> Result<i64, Fatal> {
        let mut compacted = -1;
        for name in [rows::SCHEDULED_COMPACT, rows::FINISHED_COMPACT] {
            let row = self.value("meta", name)?;
            if let Some((revision, _)) = row.and_then(|row| rows::parse_revision_key(&row)) {
                compacted = compacted.max(revision.main);
            }
        }
        Ok(compacted)
    }

    /// Returns the index of the last entry that the database records as applied.
    pub(crate) fn consistent_index(&self) -> Result<Index, Fatal> {
        let row = self.value("meta", rows::CONSISTENT_INDEX)?;
        let index = row.map_or(Ok(0), |row| row.as_ref().try_into().map(u64::from_be_bytes));
        index.map(Index).map_err(|_| self.damaged("the consistent index is not a number"))
    }

    pub(crate) fn alarms(&self) -> Result<BTreeSet<AlarmMember>, Fatal> {
        let alarm = |row: Row| {
            let (member_id, alarm) = rows::parse_alarm_key(&row?.0).map_err(|error| self.damaged(error))?;
            Ok(AlarmMember { member_id, alarm })
        };
        self.rows("alarm")?.map(alarm).collect()
    }

    pub(crate) fn leases(&self) -> Result<Vec<Lease>, Fatal> {
        let lease = |row: Row| {
            let (key, value) = row?;
            let lease = rows::decode_lease(&value).map_err(|error| self.damaged(error))?;
            if Lease::key(lease.id)[..] != key[..] {
                return Err(self.damaged("a lease is stored under the wrong ID"));
            }
            Ok(Lease { id: lease.id, ttl: lease.ttl, remaining_ttl: lease.remaining })
        };
        self.rows("lease")?.map(lease).collect()
    }

    /// Reads and checks everything that [`fill`] reads. Returns the revision, and an estimate of the bytes that the new
    /// database and the scratch file take.
    pub(crate) fn survey(&self) -> Result<(i64, u64), Fatal> {
        self.auth()?;
        let (mut last, mut bytes) = (Revision::default(), self.leases()?.len() * ROW_BYTES);
        self.changes(|at, tombstone, kv| {
            Import::check(last, at, tombstone, kv).map_err(|fatal| self.file.describe(fatal))?;
            // A key is written to the history, the index and the scratch file.
            (last, bytes) = (at, bytes + 3 * (kv.key.len() + ROW_BYTES) + kv.value.len());
            Ok(())
        })?;
        Ok((last.main.max(self.compacted()?).max(1), bytes as u64))
    }

    /// Reads the users, the roles, and whether authentication is enabled.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn auth(&self) -> Result<Auth, Fatal> {
        let bad = |error: String| self.damaged(format!("the users and roles cannot be read: {error}"));
        let revision = match self.value("auth", rows::AUTH_REVISION)? {
            Some(row) => row
                .as_ref()
                .try_into()
                .map(u64::from_be_bytes)
                .map_err(|_| bad("the auth revision is invalid".into()))?,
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
        Ok(Auth::from_parts(enabled, revision, users, roles))
    }
}

/// Builds the membership of a cluster from etcd's lists.
///
/// # Errors
/// The lists are not a valid membership.
pub fn cluster(id: u64, members: &[Member], removed: &[MemberId]) -> Result<Cluster, String> {
    let members = members.iter().map(|member| (Table::Members, member.id, encode_member(member)));
    let rows = members.chain(removed.iter().map(|id| (Table::Removed, *id, Bytes::new())));
    Cluster::load(
        id,
        rows.map(|(table, id, value)| (table, Bytes::copy_from_slice(&id.0.to_be_bytes()), value)),
    )
}

/// Adds the names that only the database has to the members of a Raft snapshot. From 3.6 on, etcd's snapshots omit the name of
/// a member without client URLs, such as a shadow. No leader could promote it without that name.
pub(crate) fn with_omitted_names(mut cluster: Cluster, source: &Source<'_>) -> Result<Cluster, Fatal> {
    for row in source.rows("members")? {
        let stored = rows::decode_member(&row?.1).map_err(|error| source.damaged(error))?;
        if stored.client_urls.is_empty()
            && cluster.member(stored.id).is_some_and(|member| member.name.is_empty())
        {
            cluster.publish(stored.id, &stored.name, &[]);
        }
    }
    Ok(cluster)
}

/// Imports everything except the cluster's own state into `backend`, using a scratch file in `directory`.
pub(crate) fn fill(
    backend: &TreeBackend,
    source: &Source<'_>,
    directory: &Path,
    revisions: Revisions,
    progress: Progress<'_>,
) -> Result<ImportSummary, Fatal> {
    let mut imported = ImportSummary::default();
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
        // Set the feature only if needed, so that releases without authentication can read the database.
        let feature = Bytes::from_static(Feature::Auth.name().as_bytes());
        small.changes.push((Table::Features, feature, Some(Bytes::new())));
        small.changes.extend(auth.rows().into_iter().map(|(key, value)| (Table::Auth, key, value)));
    }
    let is_unnamed = |alarm: &AlarmMember| matches!(alarm.alarm, AlarmKind::Unnamed(_));
    if auth.roles().any(|(_, role)| role.has_unnamed_kind()) || source.alarms()?.iter().any(is_unnamed) {
        let feature = Bytes::from_static(Feature::UnnamedTypes.name().as_bytes());
        small.changes.push((Table::Features, feature, Some(Bytes::new())));
    }
    small.changes.sort();
    backend.commit(&small)?;

    let scratch = directory.join("import.tmp");
    // The file is never synced, so most of it never reaches the disk.
    let (file, _) = BackendFile::open(&scratch).map_err(|error| Fatal::io(scratch.display(), &error))?;
    // Unlink the file now, so that its space is freed however the import ends.
    fs::remove_file(&scratch).map_err(|error| Fatal::io(scratch.display(), &error))?;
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
        keys.change(revision, tombstone, kv).map_err(|fatal| source.file.describe(fatal))
    })?;
    total.set(2 * done.get());
    let mut history = keys.finish()?;
    source.changes(|revision, tombstone, kv| {
        count();
        history.change(revision, tombstone, kv).map_err(|fatal| source.file.describe(fatal))
    })?;
    progress(total.get(), total.get());

    let mut compacted = source.compacted()?;
    let revision = last
        .max(compacted)
        .checked_add(revisions.bump)
        .ok_or_else(|| Fatal::other("--bump-revision is too large"))?;
    if revisions.mark_compacted {
        compacted = revision;
    }
    (imported.keys, imported.revision) = (history.live_keys(), revision);
    history.finish(revision, compacted)?;
    Ok(imported)
}
