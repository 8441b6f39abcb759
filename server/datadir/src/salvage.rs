//! `cairnctl salvage`: creates a member of a new cluster from what is readable in a damaged data directory.
//!
//! The readable rows are copied into a temporary database and made consistent. The log is applied on top, and the
//! result is restored like a snapshot, with a higher revision that is marked as compacted.
//!
//! Invariants:
//! - The source is never changed.
//! - The summary lists everything that may differ from the source.
//! - Authentication is never turned off unless the operator asks for that.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::auth::{Auth, ROOT};
use cairn_core::backend::tree::{Gap, Remains, TreeBackend};
use cairn_core::backend::{Backend as _, Batch, RowChange, Table};
use cairn_core::error::Fatal;
use cairn_core::feature::Feature;
use cairn_core::lease::Lease;
use cairn_core::mvcc::{
    Import, KeyLoss, META_COMPACT_REVISION, META_REVISION, Store, StoreView, salvage_keys,
};
use cairn_core::node::{Recovered, applied_position, apply_offline, unapplied_log};
use cairn_core::types::Revision;
use cairn_core::wal::Metadata;

use crate::backend_file::{self, BackendFile};
use crate::data_dir::DataDir;
use crate::export;
use crate::import::Progress;
use crate::restore::{RestoreOptions, RestoreSummary, restore_from};
use crate::verify::{read_log, refuse_etcd};

/// The TTL of a lease whose row is lost, in seconds.
const LOST_LEASE_TTL: i64 = 300;

/// The result of a salvage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SalvageSummary {
    /// The new member.
    pub restored: RestoreSummary,
    /// One line for each unreadable block, and for everything that is lost or doubtful.
    pub findings: Vec<String>,
}

/// Salvages `source` into the new member that `options` describes. With `discard_auth`, damaged users and roles
/// are dropped altogether, and authentication is off.
///
/// # Errors
/// The member is running, the database has no readable head, authentication cannot be kept, or the new member cannot be written. No
/// partial files remain.
pub fn salvage(
    source: &DataDir,
    options: &RestoreOptions,
    discard_auth: bool,
    progress: Progress<'_>,
) -> Result<SalvageSummary, String> {
    refuse_etcd(source)?;
    if source.is_in_use() {
        return Err(format!("{} is in use; stop the member first", source.root().display()));
    }
    let path = source.backend();
    let file = BackendFile::read_only(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let remains = Remains::open(file).map_err(|fatal| format!("{}: {fatal}", path.display()))?;
    let mut salvage = Salvage { remains, findings: Vec::new() };
    let open = |dir: &DataDir| {
        let view = salvage.run(source, &dir.snap(), discard_auth).map_err(|fatal| fatal.0)?;
        export::temporary(view, &dir.snap())
    };
    let restored = restore_from(options, open, progress)?;
    Ok(SalvageSummary { restored, findings: salvage.findings })
}

struct Salvage {
    remains: Remains,
    findings: Vec<String>,
}

/// A table's readable rows, and whether they are all of its rows.
type Rows = (Vec<(Bytes, Bytes)>, bool);

impl Salvage {
    fn run(&mut self, source: &DataDir, scratch: &Path, discard_auth: bool) -> Result<StoreView, Fatal> {
        let backend = TreeBackend::open(temporary_file(scratch)?, backend_file::options(false))?;
        let mut changes = self.auth(discard_auth)?;
        let (meta, has_meta) = self.rows(Table::Meta)?;
        let number = |name: &[u8], unknown| {
            let row = meta.iter().find(|(key, _)| key == name).and_then(|(_, row)| row[..].try_into().ok());
            row.map_or(unknown, i64::from_be_bytes)
        };
        let (revision, compacted) = (number(META_REVISION, 1), number(META_COMPACT_REVISION, -1));
        changes.extend(puts(Table::Meta, meta));
        // The log's commands depend on these tables, although the new cluster does not keep them.
        for table in [Table::Members, Table::Removed, Table::Alarms, Table::Features] {
            changes.extend(puts(table, self.rows(table)?.0));
        }
        match self.rows(Table::V2)? {
            (rows, true) if rows.is_empty() => {}
            (rows, true) => changes.extend(puts(Table::V2, rows).chain([feature_row(Feature::V2)])),
            (_, false) => self.note("lost: the v2 store, with its keys, its users and its authentication"),
        }
        let (leases, has_leases) = self.rows(Table::Leases)?;
        let lease_keys: BTreeSet<Bytes> = leases.iter().map(|(key, _)| key.clone()).collect();
        changes.extend(puts(Table::Leases, leases));
        changes.sort();
        changes.dedup();
        backend.commit(&Batch { changes })?;

        let keys = salvage_keys(
            &self.remains,
            &Import::new(&backend, temporary_file(scratch)?),
            revision,
            compacted,
        )?;
        keys.gaps.iter().for_each(|(table, gap)| self.note_gap(*table, gap));
        self.findings.extend(keys.losses.iter().map(describe));
        if !has_leases {
            self.note("lost: the unreadable leases that have no keys");
        }
        let mut changes = Vec::new();
        for id in keys.leases.into_iter().filter(|id| !lease_keys.contains(&Lease::key(*id)[..])) {
            self.note(format!(
                "doubtful: lease {id:016x} has lost its TTL, and has {LOST_LEASE_TTL} s instead"
            ));
            changes.push(Lease { id, ttl: LOST_LEASE_TTL, remaining_ttl: 0 }.row());
        }
        changes.sort();
        backend.commit(&Batch { changes })?;
        self.apply_log(source, Arc::new(backend), has_meta)
    }

    /// Returns the rows of the users and roles.
    fn auth(&mut self, discard: bool) -> Result<Vec<RowChange>, Fatal> {
        let (rows, is_complete) = self.rows(Table::Auth)?;
        if !is_complete {
            let auth = Auth::load(rows.clone()).map_err(Fatal)?;
            if discard {
                self.note("lost: all users and roles; AUTHENTICATION IS OFF");
                return Ok(Vec::new());
            }
            // A lost status row would read as "off", and a lost root user would lock the operator out.
            if !auth.is_enabled() || auth.user(ROOT).is_none() {
                return Err(Fatal(
                    "the users and roles are damaged, so authentication cannot be kept as it was. With \
                     --discard-auth, the new cluster has no users and authentication is off"
                        .to_owned(),
                ));
            }
            let users: Vec<_> = auth.users().map(|(name, _)| name).collect();
            let roles: Vec<_> = auth.roles().map(|(name, _)| name).collect();
            self.note(format!("lost: all users except {users:?}, and all roles except {roles:?}"));
        }
        let feature = (!rows.is_empty()).then(|| feature_row(Feature::Auth));
        Ok(puts(Table::Auth, rows).chain(feature).collect())
    }

    /// Applies the entries that the database lacks, as far as they are intact.
    fn apply_log(
        &mut self,
        source: &DataDir,
        backend: Arc<TreeBackend>,
        has_position: bool,
    ) -> Result<StoreView, Fatal> {
        let applied = applied_position(&Store::open(backend.clone())?.view())?;
        let is_exact = !self.findings.iter().any(|line| !line.starts_with(UNREADABLE));
        let found = match source.wal() {
            wal if wal.exists() => read_log(source),
            wal => {
                Err(format!("{} does not exist; pass --from-wal-dir if the member has one", wal.display()))
            }
        };
        let read = found.map_err(Fatal).and_then(|found| {
            if !has_position {
                return Err(Fatal("the database's position in the log is unreadable".to_owned()));
            }
            let (ids, mut log) = (found.metadata, Recovered::from(found));
            if let Some(damaged) = log.damaged.iter().find(|damaged| damaged.id.index > applied.index) {
                let first = damaged.id.index;
                self.note(format!("lost: the writes from log entry {first} on: {}", damaged.error()));
                log.entries.retain(|entry| entry.index < first);
                log.damaged.retain(|damaged| damaged.id.index < first);
                log.hard_state.commit = log.hard_state.commit.min(first - 1);
            }
            Ok((ids, unapplied_log(log, applied)?.entries))
        });
        let (ids, entries) = read.unwrap_or_else(|error| {
            self.note(format!("lost: any change that was only in the log, also to users and roles: {error}"));
            (Metadata::default(), Vec::new())
        });
        if !is_exact && !entries.is_empty() {
            self.note(format!(
                "doubtful: the last {} log entries may have rewritten the items above, or depended on them",
                entries.len()
            ));
        }
        apply_offline(ids, backend, &entries)
    }

    fn rows(&mut self, table: Table) -> Result<Rows, Fatal> {
        let mut rows = Vec::new();
        let gaps = self.remains.rows(table, &mut |key, value| {
            rows.push((key, value));
            Ok(())
        })?;
        gaps.iter().for_each(|gap| self.note_gap(table, gap));
        Ok((rows, gaps.is_empty()))
    }

    fn note_gap(&mut self, table: Table, gap: &Gap) {
        let revision = Revision::from_bytes(&gap.from).filter(|_| table == Table::History);
        let from = revision.map_or_else(String::new, |at| format!(" from revision {}", at.main));
        self.note(format!("{UNREADABLE} part of table {table:?}{from}: {}", gap.error));
    }

    fn note(&mut self, finding: impl Into<String>) {
        self.findings.push(finding.into());
    }
}

/// The start of a finding that names a block, which by itself loses no current data.
const UNREADABLE: &str = "unreadable:";

fn describe(loss: &KeyLoss) -> String {
    let quoted = |key: &Bytes| format!("\"{}\"", key.escape_ascii());
    match loss {
        KeyLoss::Missing { key, revision } => {
            format!("lost: key {}, written at revision {revision}", quoted(key))
        }
        KeyLoss::Outdated { key, revision, kept } => {
            format!(
                "lost: the value of key {} at revision {revision}; it has its value of revision {kept}",
                quoted(key)
            )
        }
        KeyLoss::Doubtful { key, kept } => {
            format!(
                "doubtful: key {} is as at revision {kept}; a later change or deletion may be lost",
                quoted(key)
            )
        }
        KeyLoss::Unknown(Gap { from, to, .. }) => {
            let to = to.as_ref().map_or_else(|| "the end".to_owned(), quoted);
            format!("doubtful: keys from {} to {to} may be missing", quoted(from))
        }
    }
}

fn puts(table: Table, rows: Vec<(Bytes, Bytes)>) -> impl Iterator<Item = RowChange> {
    rows.into_iter().map(move |(key, value)| (table, key, Some(value)))
}

fn feature_row(feature: Feature) -> RowChange {
    (Table::Features, feature.name().into(), Some(Bytes::new()))
}

/// Creates an unlinked file in `directory`, so that its space is freed however the salvage ends.
fn temporary_file(directory: &Path) -> Result<BackendFile, Fatal> {
    let path = directory.join("salvage.tmp");
    let created = BackendFile::open(&path).and_then(|(file, _)| fs::remove_file(&path).map(|()| file));
    created.map_err(|error| Fatal(format!("{}: {error}", path.display())))
}
