//! Rebuilds the whole state from a log that reaches back to the start of the cluster.
//!
//! A restored cluster has the same log as a new one, but starts with data. The result therefore counts only if it
//! agrees with all that is readable in the database.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::auth::Auth;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::tree::Remains;
use cairn_core::backend::{Backend as _, Table};
use cairn_core::caller::Caller;
use cairn_core::cluster::Cluster;
use cairn_core::command::{Command, Op};
use cairn_core::error::Fatal;
use cairn_core::lease::Lease;
use cairn_core::mvcc::{StoreView, compare_history, is_index_leaf};
use cairn_core::node::{OfflineState, cluster_batch};
use cairn_core::v2;
use cairn_core::v2::import::MemoryRows;
use cairn_core::wal::{LogEntry, LogStart};

use super::apply::{Damage, apply_entries};
use super::log::Log;
use crate::meta_rows::{MetaRows, table_rows};

/// Returns the state after the log, or `None` if the log alone does not determine it.
pub(super) fn from_start(
    remains: &Remains,
    meta: Option<&MetaRows>,
    log: &Log,
    findings: &mut Vec<String>,
) -> Option<StoreView> {
    let start = log.cluster_start()?;
    let mut found = Vec::new();
    let entries = log.after(Some(start), &mut found);
    let flushed = meta.map_or(start, |meta| meta.applied).index.checked_since(start.index)?;
    let flushed = entries.get(..usize::try_from(flushed).ok()?)?;
    // Entries that are missing in the log may be intact in the database.
    let has_flushed =
        meta.is_some_and(|meta| !meta.is_stray && log.has_all(start.index + 1..=meta.applied.index));
    if !has_flushed && !log.is_complete_after(start) {
        return None;
    }
    let state_after = |entries: &[LogEntry]| apply(log, start, entries, &mut Vec::new());
    let before = state_after(flushed).ok()?;
    let view = apply(log, start, &entries, &mut found).ok()?;
    let history = compare_history(remains, &view).ok()?;
    if history == Some(false)
        || meta.is_some_and(|meta| meta.revision != before.revision())
        || !match meta.filter(|meta| !meta.is_stray) {
            Some(_) => has_stored_rows(&before, remains, &[Table::Leases, Table::Auth, Table::V2]).ok()?,
            None => {
                explains_leases(remains, &view, &entries).ok()?
                    && explains_v2(remains, &view, &entries, state_after).ok()?
            }
        }
        || !explains_auth(remains, &view, &entries).ok()?
    {
        return None;
    }
    if meta.is_none_or(|meta| meta.is_stray) && history.is_none() {
        findings.push(
            "doubtful: all data is from the log; if the cluster began with a snapshot or with etcd's data, those keys, \
             leases, users and v2 keys are lost"
                .to_owned(),
        );
    } else if !table_rows(remains, Table::Leases).ok()?.1 || !table_rows(remains, Table::V2).ok()?.1 {
        findings.push(
            "doubtful: all data is from the log; if the cluster began with a snapshot or with etcd's data, any lease or \
             v2 key of that data is lost"
                .to_owned(),
        );
    }
    findings.extend(found);
    Some(view)
}

fn apply(
    log: &Log,
    start: LogStart,
    entries: &[LogEntry],
    findings: &mut Vec<String>,
) -> Result<StoreView, Fatal> {
    let backend = Arc::new(MemBackend::new());
    backend.commit(&cluster_batch(&Cluster::default(), start))?;
    apply_entries(OfflineState::open(log.ids, backend)?, Damage::default(), entries, findings)
}

/// Returns whether `replayed` has the keys of all readable rows of `tables`.
fn has_stored_rows(replayed: &StoreView, remains: &Remains, tables: &[Table]) -> Result<bool, Fatal> {
    for &table in tables {
        let keys: BTreeSet<_> = rows(replayed, table)?.into_iter().map(|(key, _)| key).collect();
        if !table_rows(remains, table)?.0.iter().all(|(key, _)| keys.contains(key)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether the log can have created the database's users and roles.
fn explains_auth(remains: &Remains, after: &StoreView, entries: &[LogEntry]) -> Result<bool, Fatal> {
    let (stored, is_complete) = table_rows(remains, Table::Auth)?;
    let has_user =
        |entry: &LogEntry| Command::decode(&entry.data).is_ok_and(|c| matches!(c.caller, Caller::User(_)));
    let had_auth = !is_complete && remains.missing_head().is_none() || entries.iter().any(has_user);
    let replayed = rows(after, Table::Auth)?;
    let revision = |rows| Auth::load(rows).map(|auth| auth.revision()).map_err(Fatal::corrupt);
    let strays = if is_complete { &[] } else { remains.strays() };
    let leaves = strays.iter().map(|stray| remains.stray_rows(stray)).filter(|rows| !is_index_leaf(rows));
    let newest = leaves.filter_map(|rows| revision(rows).ok()).fold(revision(stored)?, u64::max);
    Ok(!(had_auth && replayed.is_empty()) && newest <= revision(replayed)?)
}

/// Returns whether the log has granted every stored lease.
fn explains_leases(remains: &Remains, after: &StoreView, entries: &[LogEntry]) -> Result<bool, Fatal> {
    let granted = entries.iter().filter_map(|entry| match Command::decode(&entry.data).ok()?.op {
        Op::LeaseGrant { id, .. } => Some(Bytes::copy_from_slice(&Lease::key(id))),
        _ => None,
    });
    let known: BTreeSet<_> =
        granted.chain(rows(after, Table::Leases)?.into_iter().map(|(key, _)| key)).collect();
    Ok(table_rows(remains, Table::Leases)?.0.iter().all(|(key, _)| known.contains(key)))
}

/// Returns whether the log has created the stored v2 rows. Later entries may have deleted some of them, so the
/// store's own index selects the state to compare.
fn explains_v2(
    remains: &Remains,
    after: &StoreView,
    entries: &[LogEntry],
    apply: impl Fn(&[LogEntry]) -> Result<StoreView, Fatal>,
) -> Result<bool, Fatal> {
    if has_stored_rows(after, remains, &[Table::V2])? {
        return Ok(true);
    }
    let stored = v2::index(&MemoryRows(table_rows(remains, Table::V2)?.0.into_iter().collect()))?;
    let (mut low, mut high) = (0, entries.len());
    while low < high {
        let middle = low.midpoint(high);
        if v2::index(apply(&entries[..middle])?.tables())? < stored {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    has_stored_rows(&apply(&entries[..low])?, remains, &[Table::V2])
}

fn rows(view: &StoreView, table: Table) -> Result<Vec<(Bytes, Bytes)>, Fatal> {
    let rows = view.rows(Some((table, Bytes::new())));
    let rows = rows.take_while(|row| !row.as_ref().is_ok_and(|(of, ..)| *of != table));
    rows.map(|row| row.map(|(_, key, value)| (key, value))).collect()
}
