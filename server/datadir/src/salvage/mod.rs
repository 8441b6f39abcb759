//! `cairnctl salvage`: creates a member of a new cluster from what is readable in a damaged data directory.
//!
//! The first of these sources that applies yields the state:
//!
//! 1. The last commit, if it is intact.
//! 2. The log alone, if it reaches back to an empty cluster (`replay`).
//! 3. The commit before the last, if it is intact and the log continues it.
//! 4. The readable rows of the last commit, completed from stray leaves and from the log.
//!
//! The rest of the log is applied on top (`apply`), and the result is restored like a snapshot, with a higher revision that is
//! marked as compacted.
//!
//! Invariants:
//! - The source is never changed.
//! - The summary lists everything that may differ from the source.
//! - Authentication is never turned off unless the operator asks for that.

mod apply;
mod compare;
mod keys;
mod log;
mod plan;
mod replay;
mod shift;
#[cfg(test)]
mod tests;
mod unchecked;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::auth::{Auth, ROOT};
use cairn_core::backend::tree::{Gap, Remains, TreeBackend};
use cairn_core::backend::{Backend as _, Batch, RowChange, Table};
use cairn_core::disk::{Disk as _, DiskFile, MemDisk};
use cairn_core::error::Fatal;
use cairn_core::feature::Feature;
use cairn_core::lease::Lease;
use cairn_core::mvcc::{Import, Span, StoreView, salvage_keys};
use cairn_core::node::OfflineState;
use cairn_core::types::{Index, Revision};

use self::apply::{Checks, Damage, LOST_LEASE_TTL, Position, apply_entries, lost_ttl};
use self::log::Log;
use crate::backend_file::{self, BackendFile};
use crate::data_dir::DataDir;
use crate::export;
use crate::import::Progress;
use crate::meta_rows::{MetaRows, table_rows};
use crate::read_only::{adds_member, foreign_log, open_read_only, refuse_etcd};
use crate::restore::{RestoreOptions, RestoreSummary, restore_from};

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
/// The member is running, nothing is readable, authentication cannot be kept, or the new member cannot be written. No
/// partial files remain.
pub fn salvage(
    source: &DataDir,
    options: &RestoreOptions,
    discard_auth: bool,
    progress: Progress<'_>,
) -> Result<SalvageSummary, String> {
    refuse_etcd(source)?;
    let _locked = source.lock_stopped()?;
    let (path, log) = (source.backend(), Log::read(source));
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    let remains = match BackendFile::read_only(&path) {
        Ok(file) => Remains::open(file),
        Err(error) if error.kind() == ErrorKind::NotFound && source.wal().exists() => {
            Remains::open(MemDisk::new().create("db").map_err(failed)?).without_heads(&failed(error))
        }
        Err(error) => return Err(failed(error)),
    };
    let mut salvage = Salvage { remains, log, findings: Vec::new() };
    if salvage.has_foreign_log()? {
        return Err(foreign_log(source, salvage.log.ids.member_id).into());
    }
    let open = |dir: &DataDir| {
        let view = salvage.run(&|| temporary_file(dir), discard_auth)?;
        export::temporary(view, &dir.snap())
    };
    let restored = restore_from(options, open, progress)?;
    Ok(SalvageSummary { restored, findings: salvage.findings })
}

/// Returns whether a start may open the database for writing, without costing a later salvage any data.
///
/// That opening gives up the commit before the last, and later flushes release the damaged files of the log. The
/// blocks of the last commit are therefore verified first, and with `verifies_all` the whole database.
pub(crate) fn may_open_for_writing(dir: &DataDir, verifies_all: bool) -> bool {
    if verifies_all {
        return open_read_only(dir).and_then(|backend| backend.verify()).is_ok();
    }
    BackendFile::read_only(&dir.backend()).is_ok_and(|file| !Remains::open(file).needs_previous())
}

struct Salvage {
    remains: Remains,
    log: Log,
    findings: Vec<String>,
}

/// A table's readable rows, and whether they are all of its rows.
type Rows = (Vec<(Bytes, Bytes)>, bool);

impl Salvage {
    /// Returns the salvaged state. `scratch` creates a temporary file.
    fn run<F: DiskFile + 'static>(
        &mut self,
        scratch: &dyn Fn() -> Result<F, Fatal>,
        discard_auth: bool,
    ) -> Result<StoreView, Fatal> {
        // A start turns a file of zero bytes into an empty database, which would read as "authentication is off".
        if matches!(self.rows(Table::Meta)?, (rows, true) if rows.is_empty()) {
            self.remains = self.remains.clone().without_heads("the database is empty");
        }
        let is_damaged = self.note_gaps()?;
        let unreadable_count = self.findings.len();
        let mut meta = MetaRows::find(&self.remains)?;
        if is_damaged {
            if let Some(view) =
                replay::from_start(&self.remains, meta.as_ref(), &self.log, &mut self.findings)
            {
                return Ok(view);
            }
            if let Some(previous) = self.remains.previous()
                && gaps(&previous)?.is_empty()
                && let Some(older) =
                    MetaRows::find(&previous)?.filter(|older| self.log.is_complete_after(older.applied))
                && meta.as_ref().is_none_or(|meta| self.log.reaches(meta.applied))
            {
                (self.remains, meta) = (previous, Some(older));
            }
        }
        if self.remains.missing_head().is_some() && self.remains.strays().is_empty() && self.log.is_empty() {
            return Err(Fatal::corrupt(format!("nothing is readable: {}", self.findings.join("; "))));
        }
        let mut keys = self.remains.clone();
        if meta.as_ref().is_none_or(|old| !self.log.continues(old.applied))
            && let Some(newer) = MetaRows::newest_stray(&keys)
            && meta.as_ref().is_none_or(|old| newer.applied.index > old.applied.index)
        {
            self.note("lost: the last changes to users, roles, leases and the v2 store, with the last commit's head");
            (keys, meta) = (keys.without_heads("the head is lost"), Some(newer));
        }
        let backend = TreeBackend::open(scratch()?, backend_file::options(false))?;
        let damage = self.copy(&keys, meta.as_ref(), (&backend, scratch()?), discard_auth)?;

        let is_exact = self.findings.len() == unreadable_count;
        let mut entries = self.log.after(meta.map(|meta| meta.applied), &mut self.findings);
        if !is_exact && !entries.is_empty() {
            self.note(format!(
                "doubtful: the last {} log entries may have rewritten the items above, or depended on them",
                entries.len()
            ));
        }
        if discard_auth && !self.rows(Table::Auth)?.1 {
            self.findings.extend(unchecked::review(&mut entries));
        }
        let state = OfflineState::open(self.log.ids, Arc::new(backend))?;
        apply_entries(state, damage, &entries, &mut self.findings)
    }

    /// Returns whether the database's tables of members are intact, and neither they nor the log know the log's owner.
    fn has_foreign_log(&self) -> Result<bool, Fatal> {
        let (id, (members, has_members)) = (self.log.ids.member_id, self.rows(Table::Members)?);
        let (removed, has_removed) = self.rows(Table::Removed)?;
        let is_known = members.iter().chain(&removed).any(|(key, _)| **key == id.0.to_be_bytes());
        let is_decidable = !id.is_none() && has_members && has_removed && !members.is_empty();
        Ok(is_decidable && !is_known && !adds_member(&self.log.entries, id))
    }

    /// Fills `backend` with the keys of `keys` and with the other tables. Returns how the result may differ from the original.
    fn copy(
        &mut self,
        keys: &Remains,
        meta: Option<&MetaRows>,
        (backend, scratch): (&TreeBackend, impl DiskFile + 'static),
        discard_auth: bool,
    ) -> Result<Damage, Fatal> {
        let mut changes = self.auth(discard_auth)?;
        let mut position = Position::Unknown;
        let mut span = Span { revision: 1, compacted: -1, is_closed: false };
        match meta {
            Some(meta) => {
                changes.extend(puts(Table::Meta, meta.rows.clone()));
                let is_closed = !meta.is_stray || self.log.is_complete_after(meta.applied);
                span = Span { revision: meta.revision, compacted: meta.compacted, is_closed };
                position = if meta.is_stray { Position::OtherCommit { revision: meta.revision } } else { Position::Exact };
                if meta.is_stray {
                    self.note(
                        "doubtful: the database's position in the log is from another commit, so the last changes to users, \
                         roles, leases and the v2 store may be lost or repeated",
                    );
                }
            }
            None => self.note(
                "doubtful: the database's position in the log is lost, so the whole log is applied; refused \
                 transactions may take effect, v2 writes may be repeated, and an earlier --bump-revision may be lost",
            ),
        }
        // The log's commands depend on these tables, although the new cluster does not keep them.
        for table in [Table::Members, Table::Removed, Table::Alarms, Table::Features] {
            changes.extend(puts(table, self.rows(table)?.0));
        }
        match self.rows(Table::V2)? {
            (rows, true) if rows.is_empty() => {}
            (rows, true) => changes.extend(puts(Table::V2, rows).chain([feature_row(Feature::V2)])),
            (_, false) => self.note("lost: the v2 store, with its keys, its users and its authentication"),
        }
        match self.rows(Table::Prefixes)? {
            (rows, true) => changes.extend(puts(Table::Prefixes, rows)),
            (_, false) => self.note(
                "lost: the limits and the holds of prefixes, so writes that they refused may take effect",
            ),
        }
        let (rows, has_leases) = self.rows(Table::Leases)?;
        let mut leases = BTreeMap::new();
        for (key, row) in &rows {
            let lease = Lease::decode(key, row)?;
            leases.insert(lease.id, lease);
        }
        changes.extend(puts(Table::Leases, rows));
        changes.sort();
        changes.dedup();
        backend.commit(&Batch { changes })?;

        let logged = self.log.puts(meta.map_or(Index::ZERO, |meta| meta.applied.index));
        let has_lease = |id| !has_leases || leases.contains_key(&id);
        let salvaged = salvage_keys(keys, (&logged, &has_lease), &Import::new(backend, scratch), span)?;
        if !has_leases {
            self.note("lost: the unreadable leases that have no keys");
        }
        let mut assumed_leases = salvaged.leases;
        assumed_leases.retain(|id| !leases.contains_key(id));
        let mut changes = Vec::new();
        for &id in &assumed_leases {
            self.note(lost_ttl(id));
            changes.push(Lease { id, ttl: LOST_LEASE_TTL, remaining_ttl: 0 }.row());
        }
        changes.sort();
        backend.commit(&Batch { changes })?;
        let checks = self.checks(discard_auth)?;
        Ok(Damage { losses: salvaged.losses, position, lacks_leases: !has_leases, assumed_leases, checks })
    }

    /// Returns what the checks of permissions and alarms lack.
    fn checks(&self, discard_auth: bool) -> Result<Checks, Fatal> {
        // An empty table has no block to lose, so with a head, an unreadable table shows that an alarm was active.
        if !self.rows(Table::Alarms)?.1 && self.remains.missing_head().is_none() {
            return Ok(Checks::LackAlarms);
        }
        Ok(match self.rows(Table::Auth)?.1 {
            true => Checks::Complete,
            false if discard_auth => Checks::LackAllUsers,
            false => Checks::LackSomeUsers,
        })
    }

    /// Returns the rows of the users and roles.
    fn auth(&mut self, discard: bool) -> Result<Vec<RowChange>, Fatal> {
        let (rows, is_complete) = self.rows(Table::Auth)?;
        if !is_complete {
            let auth = Auth::load(rows.clone()).map_err(Fatal::corrupt)?;
            if discard {
                self.note("lost: all users and roles; AUTHENTICATION IS OFF");
                self.log.discard_auth();
                return Ok(Vec::new());
            }
            // A lost status row would read as "off", and a lost root user would lock the operator out.
            if !auth.is_enabled() || auth.user(ROOT).is_none() {
                let cause =
                    self.remains.missing_head().map(|error| format!(" ({error})")).unwrap_or_default();
                return Err(Fatal::corrupt(format!(
                    "the users and roles are damaged{cause}, so authentication cannot be kept as it was. Keys may \
                     be lost too, so prefer another member or a recent snapshot. With --discard-auth, the new \
                     cluster has no users and authentication is off"
                )));
            }
            let users: Vec<_> = auth.users().map(|(name, _)| name).collect();
            let roles: Vec<_> = auth.roles().map(|(name, _)| name).collect();
            self.note(format!("lost: all users except {users:?}, and all roles except {roles:?}"));
        }
        let feature = (!rows.is_empty()).then(|| feature_row(Feature::Auth));
        Ok(puts(Table::Auth, rows).chain(feature).collect())
    }

    fn rows(&self, table: Table) -> Result<Rows, Fatal> {
        table_rows(&self.remains, table)
    }

    /// Reports the unreadable parts of the last commit, and returns whether there are any.
    fn note_gaps(&mut self) -> Result<bool, Fatal> {
        if let Some(error) = self.remains.missing_head() {
            self.note(format!("{UNREADABLE} the database's heads: {error}"));
            return Ok(true);
        }
        let gaps = gaps(&self.remains)?;
        for (table, gap) in &gaps {
            let revision = Revision::from_bytes(&gap.from).filter(|_| *table == Table::History);
            let from = revision.map_or_else(String::new, |at| format!(" from revision {}", at.main));
            self.note(format!("{UNREADABLE} part of table {table:?}{from}: {}", gap.error));
        }
        Ok(!gaps.is_empty())
    }

    fn note(&mut self, finding: impl Into<String>) {
        self.findings.push(finding.into());
    }
}

/// The start of a finding that names a block, which by itself loses no current data.
const UNREADABLE: &str = "unreadable:";

/// Returns the gaps of all tables that a salvage reads.
fn gaps(remains: &Remains) -> Result<Vec<(Table, Gap)>, Fatal> {
    let mut gaps = Vec::new();
    for table in Table::ALL.into_iter().filter(|table| *table != Table::LeaseKeys) {
        gaps.extend(remains.rows(table, &mut |_, _| Ok(()))?.into_iter().map(|gap| (table, gap)));
    }
    Ok(gaps)
}

fn puts(table: Table, rows: Vec<(Bytes, Bytes)>) -> impl Iterator<Item = RowChange> {
    rows.into_iter().map(move |(key, value)| (table, key, Some(value)))
}

fn feature_row(feature: Feature) -> RowChange {
    (Table::Features, feature.name().into(), Some(Bytes::new()))
}

/// Creates an unlinked file in a new data directory, so that its space is freed however the salvage ends.
fn temporary_file(dir: &DataDir) -> Result<BackendFile, Fatal> {
    let path = dir.snap().join("salvage.tmp");
    let created = BackendFile::open(&path).and_then(|(file, _)| fs::remove_file(&path).map(|()| file));
    created.map_err(|error| Fatal::io(path.display(), &error))
}
