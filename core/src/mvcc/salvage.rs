//! Copies the readable keys of a damaged database into a new store, and lists what is lost.
//!
//! The history and the index describe each key's latest change independently. Where one is unreadable, the
//! other shows what is missing. A missing change is sought in the stray leaves, in the intact blocks of its own leaf,
//! and then in the log. A history row never changes, so any copy of it is valid, but the index decides whether it is still the key's latest change.
//! Memory use grows with the number of keys.
//!
//! A key whose value is lost keeps the revisions, the version and the lease of its index row, because the entries that the
//! caller applies next may compare them.
//!
//! **Invariant:** a key that differs from its last flushed state is named by a [`KeyLoss`], or is missing and lies in
//! the range of a [`KeyLoss::Unknown`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::fragments::Fragments;
use super::record::{IndexRow, Meta, Record, corrupt};
use super::{Import, LoggedPuts, StoreView};
use crate::backend::Table;
use crate::backend::tree::{Gap, Remains, Stray};
use crate::error::Fatal;
use crate::types::{LeaseId, Revision};

/// A difference between the salvaged keys and the original keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum KeyLoss {
    /// The key was written at `revision`, and no value since its creation is readable. The store has the key with an empty
    /// value, which the caller must delete unless an entry replaces it.
    Missing { key: Bytes, revision: i64, value_len: u32 },
    /// The key was written at `revision`, but has its older value of revision `kept`.
    Outdated { key: Bytes, revision: i64, value_len: u32, kept: i64 },
    /// The key has its state of revision `kept`. A later change or deletion may be lost.
    Doubtful { key: Bytes, kept: i64 },
    /// The key's value is from a leaf whose checksum is lost.
    Unverified { key: Bytes },
    /// The key's value is from a put in the log, which may not be the put that took effect.
    Logged { key: Bytes },
    /// Keys in this range of the index may be missing, and their names are unknown.
    Unknown(Gap),
}

/// The result of [`salvage_keys`].
#[derive(Clone, Debug, Default)]
pub struct SalvagedKeys {
    /// The differences from the original keys.
    pub losses: Vec<KeyLoss>,
    /// The leases that the salvaged keys are attached to.
    pub leases: BTreeSet<LeaseId>,
}

/// The revisions that the database has stored.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The current revision.
    pub revision: i64,
    /// The compact revision.
    pub compacted: i64,
    /// Whether changes after `revision` are left out, because the caller applies them from the log.
    pub is_closed: bool,
}

/// What is known of a key.
#[derive(Default)]
struct Evidence {
    /// The latest readable change.
    change: Option<Change>,
    /// The latest readable index row.
    row: Option<IndexRow>,
    /// Whether the commit's own index has the key.
    is_indexed: bool,
}

struct Change {
    at: Revision,
    meta: Meta,
    source: Source,
}

enum Source {
    Tree,
    /// The position in [`Remains::strays`].
    Stray(usize),
    /// A value from the log, or from a damaged leaf.
    Value(Bytes),
    /// The value of an earlier change of the key.
    Earlier(Box<Change>),
    /// No value is readable.
    Lost,
}

impl Change {
    /// Returns the change whose value this one has.
    fn holder(&self) -> &Self {
        if let Source::Earlier(earlier) = &self.source { earlier } else { self }
    }
}

impl Evidence {
    fn latest(&self) -> Option<Revision> {
        self.change.as_ref().map(|change| change.at).max(self.row.map(|row| row.latest))
    }
}

/// Imports the readable history. `has_lease` tells whether a lease may exist.
///
/// # Errors
/// The new store cannot be written, or a row with a valid checksum cannot be decoded.
pub fn salvage_keys(
    remains: &Remains,
    (logged, has_lease): (&LoggedPuts, &dyn Fn(LeaseId) -> bool),
    import: &Import<'_>,
    span: Span,
) -> Result<SalvagedKeys, Fatal> {
    let last = if span.is_closed { span.revision } else { i64::MAX };
    let mut search =
        Search { remains, last, keys: BTreeMap::new(), history_gaps: Vec::new(), index_gaps: Vec::new() };
    search.read_trees()?;
    let removed = if search.history_gaps.is_empty() { BTreeSet::new() } else { search.read_strays() };
    let Search { keys, history_gaps, index_gaps, .. } = search;
    let revision = keys.values().filter_map(Evidence::latest).fold(span.revision, |max, at| max.max(at.main));

    let fragments = Fragments::find(remains, &history_gaps);
    let (mut kept, mut losses) = (BTreeMap::new(), Vec::new());
    let is_unknown = |key: &[u8]| !history_gaps.is_empty() && is_in(&index_gaps, key);
    let unseen =
        logged.surviving(has_lease).filter(|put| is_unknown(&put.key) && !keys.contains_key(&put.key));
    for (number, put) in (0..).zip(unseen) {
        // A revision of its own would shift the revisions that later entries compare with.
        let at = Revision::new(revision, i64::from(u32::MAX) + number);
        let meta = Meta { create_revision: revision, version: 1, lease: put.lease, ..Meta::default() };
        kept.insert(put.key.clone(), Change { at, meta, source: Source::Value(put.value.clone()) });
        losses.push(KeyLoss::Logged { key: put.key.clone() });
    }
    for (key, evidence) in keys {
        let Some(latest) = evidence.latest().filter(|_| !key.is_empty()) else { continue };
        let is_certain = evidence.is_indexed
            || history_gaps
                .last()
                .is_none_or(|gap| gap.to.as_ref().is_some_and(|to| to[..] <= latest.to_bytes()[..]));
        let was_deleted = !evidence.is_indexed && (!is_in(&index_gaps, &key) || removed.contains(&latest));
        if !was_deleted && let Some(change) = choose(&key, evidence, (&fragments, logged), &mut losses) {
            let holder = change.holder();
            if matches!(holder.source, Source::Stray(at) if !remains.strays()[at].is_verified) {
                losses.push(KeyLoss::Unverified { key: key.clone() });
            }
            if !is_certain && !change.meta.tombstone && !matches!(change.source, Source::Lost) {
                losses.push(KeyLoss::Doubtful { key: key.clone(), kept: holder.at.main });
            }
            kept.insert(key, change);
        }
    }
    if !history_gaps.is_empty() {
        losses.extend(index_gaps.iter().cloned().map(KeyLoss::Unknown));
    }

    let mut first = import.keys();
    kept_changes(remains, &kept, |at, record| {
        first.change(at, record.meta.tombstone, &record.into_key_value(at.main))
    })?;
    let mut second = first.finish()?;
    kept_changes(remains, &kept, |at, record| {
        second.change(at, record.meta.tombstone, &record.into_key_value(at.main))
    })?;
    second.finish(revision, span.compacted)?;

    let leases = kept.values().map(|change| change.meta.lease).filter(|lease| *lease != 0).collect();
    Ok(SalvagedKeys { losses, leases })
}

/// Returns whether `view`, whose compactions are all pending, has the changes that are readable in the database.
/// Returns `None` if no put is readable.
///
/// # Errors
/// The view cannot be read, or a row with a valid checksum cannot be decoded.
pub fn compare_history(remains: &Remains, view: &StoreView) -> Result<Option<bool>, Fatal> {
    let mut agrees = None;
    let mut compare = |at: Revision, record: Record, is_verified: bool| {
        if !record.meta.tombstone {
            let is_equal = view.at(at)? == Some(record.into_key_value(at.main));
            if is_equal || is_verified {
                agrees = Some(is_equal && agrees != Some(false));
            }
        }
        Ok(())
    };
    if !changes(remains, |at, record| compare(at, record, true))?.is_empty() {
        for stray in remains.strays() {
            for (at, record) in stray_changes(remains, stray) {
                compare(at, record, stray.is_verified)?;
            }
        }
    }
    Ok(agrees)
}

/// Returns whether the rows of a stray belong to the index.
pub fn is_index_leaf(rows: &[(Bytes, Bytes)]) -> bool {
    rows.iter().all(|(key, row)| IndexRow::decode(key, row).is_ok())
}

/// Collects the evidence of all keys.
struct Search<'a> {
    remains: &'a Remains,
    /// The last revision that counts.
    last: i64,
    keys: BTreeMap<Bytes, Evidence>,
    history_gaps: Vec<Gap>,
    index_gaps: Vec<Gap>,
}

impl Search<'_> {
    fn read_trees(&mut self) -> Result<(), Fatal> {
        let Self { remains, last, keys, .. } = self;
        self.history_gaps = changes(remains, |at, Record { key, meta, .. }| {
            if at.main <= *last {
                // The copy frees the value.
                let evidence = keys.entry(Bytes::copy_from_slice(&key)).or_default();
                evidence.change = Some(Change { at, meta, source: Source::Tree });
            }
            Ok(())
        })?;
        self.index_gaps = remains.rows(Table::Index, &mut |key, row| {
            let row = Some(IndexRow::decode(&key, &row)?).filter(|row| row.latest.main <= *last);
            let evidence = keys.entry(key).or_default();
            (evidence.row, evidence.is_indexed) = (row, true);
            Ok(())
        })?;
        Ok(())
    }

    /// Adds the rows of the gaps. Returns those latest revisions of unindexed keys that a compaction has removed.
    fn read_strays(&mut self) -> BTreeSet<Revision> {
        let strays = self.remains.strays();
        for (number, stray) in strays.iter().enumerate() {
            for (at, Record { key, meta, .. }) in stray_changes(self.remains, stray) {
                if at.main <= self.last && is_in(&self.history_gaps, &at.to_bytes()) {
                    let change = &mut self.keys.entry(Bytes::copy_from_slice(&key)).or_default().change;
                    if change.as_ref().is_none_or(|old| old.at < at || old.at == at && stray.is_verified) {
                        *change = Some(Change { at, meta, source: Source::Stray(number) });
                    }
                }
            }
        }
        if self.index_gaps.is_empty() {
            return BTreeSet::new();
        }
        for stray in strays {
            let rows = self.remains.stray_rows(stray).into_iter();
            let rows: Option<Vec<_>> =
                rows.map(|(key, row)| Some((IndexRow::decode(&key, &row).ok()?, key))).collect();
            for (row, key) in rows.into_iter().flatten() {
                if row.latest.main <= self.last && is_in(&self.index_gaps, &key) {
                    let known = &mut self.keys.entry(Bytes::copy_from_slice(&key)).or_default().row;
                    *known = known.filter(|known| known.latest >= row.latest).or(Some(row));
                }
            }
        }
        self.removed_revisions()
    }

    /// A change was compacted if it lies in no gap or within the range of any leaf, and is missing there.
    fn removed_revisions(&self) -> BTreeSet<Revision> {
        let unindexed = self.keys.values().filter(|evidence| !evidence.is_indexed);
        let (mut removed, mut open) = (BTreeSet::new(), BTreeMap::new());
        for (evidence, at) in unindexed.filter_map(|evidence| Some((evidence, evidence.latest()?))) {
            if is_in(&self.history_gaps, &at.to_bytes()) {
                open.insert(at.to_bytes().to_vec(), at);
            } else if evidence.change.as_ref().is_none_or(|change| change.at != at) {
                removed.insert(at);
            }
        }
        for stray in self.remains.strays() {
            let present: Vec<_> = stray_changes(self.remains, stray).into_iter().map(|(at, _)| at).collect();
            let (Some(first), Some(last)) = (present.first(), present.last()) else { continue };
            let (first, last) = (first.to_bytes(), last.to_bytes());
            let from = stray.from.as_deref().map_or(&first[..], |from| from.min(&first[..]));
            let to = stray.to.as_deref().map_or(&last[..], |to| to.max(&last[..]));
            let spanned = open.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
            removed.extend(spanned.map(|(_, at)| *at).filter(|at| present.binary_search(at).is_err()));
        }
        removed
    }
}

/// Returns the change that becomes a key's latest, and reports how it may differ from the original.
fn choose(
    key: &Bytes,
    evidence: Evidence,
    (fragments, logged): (&Fragments, &LoggedPuts),
    losses: &mut Vec<KeyLoss>,
) -> Option<Change> {
    let Evidence { change, row, .. } = evidence;
    let Some(row) = row.filter(|row| change.as_ref().is_none_or(|change| change.at < row.latest)) else {
        return change.filter(|change| !change.meta.tombstone || matches!(change.source, Source::Tree));
    };
    if row.meta.tombstone {
        return None;
    }
    let (key, revision) = (key.clone(), row.latest.main);
    if let Some(value) = fragments.value(&key, &row) {
        losses.push(KeyLoss::Unverified { key });
        return Some(Change { at: row.latest, meta: row.meta, source: Source::Value(value) });
    }
    if let Some(value) = logged.value(&key, &row) {
        losses.push(KeyLoss::Logged { key });
        return Some(Change { at: row.latest, meta: row.meta, source: Source::Value(value) });
    }
    let older = change.filter(|change| change.meta.create_revision == row.meta.create_revision);
    let value_len = row.value_len;
    losses.push(match &older {
        Some(older) => KeyLoss::Outdated { key, revision, value_len, kept: older.at.main },
        None => KeyLoss::Missing { key, revision, value_len },
    });
    let source = older.map_or(Source::Lost, |older| Source::Earlier(Box::new(older)));
    Some(Change { at: row.latest, meta: row.meta, source })
}

/// Passes the changes of the kept keys to `each`, in the order of their revisions.
fn kept_changes(
    remains: &Remains,
    kept: &BTreeMap<Bytes, Change>,
    mut each: impl FnMut(Revision, Record) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let mut others: Vec<_> =
        kept.iter().filter(|(_, change)| !matches!(change.source, Source::Tree)).collect();
    others.sort_by_key(|(_, change)| change.at);
    let mut others = others.into_iter().peekable();
    let mut leaf = (usize::MAX, Vec::new());
    // The values in the tree that a later change takes over.
    let mut earlier = BTreeMap::new();
    let mut read = |key: &Bytes, change: &Change, earlier: &mut BTreeMap<Revision, Bytes>| {
        let holder = change.holder();
        let value = match &holder.source {
            Source::Stray(number) => {
                if leaf.0 != *number {
                    leaf = (*number, stray_changes(remains, &remains.strays()[*number]));
                }
                leaf.1.iter().find(|(at, _)| *at == holder.at).map(|(_, record)| record.value.clone())
            }
            Source::Tree => earlier.remove(&holder.at),
            Source::Value(value) => Some(value.clone()),
            Source::Lost => Some(Bytes::new()),
            Source::Earlier(_) => unreachable!("an earlier change has a value of its own"),
        };
        let unreadable = || {
            Fatal::corrupt("a block has become unreadable; copy the file, and salvage the copy".to_owned())
        };
        value.map(|value| Record { key: key.clone(), value, meta: change.meta }).ok_or_else(unreadable)
    };
    changes(remains, |at, record| {
        while let Some((key, change)) = others.next_if(|(_, change)| change.at < at) {
            each(change.at, read(key, change, &mut earlier)?)?;
        }
        let Some(latest) = kept.get(&record.key).filter(|latest| at <= latest.at) else { return Ok(()) };
        if at < latest.at && at == latest.holder().at {
            earlier.insert(at, record.value.clone());
        }
        each(at, record)
    })?;
    others.try_for_each(|(key, change)| each(change.at, read(key, change, &mut earlier)?))
}

/// Returns whether a key lies in one of a table's gaps.
fn is_in(gaps: &[Gap], key: &[u8]) -> bool {
    gaps[..gaps.partition_point(|gap| gap.from[..] <= *key)].last().is_some_and(|gap| gap.contains(key))
}

/// Returns the rows of a stray if it is a leaf of the history, and nothing otherwise.
fn stray_changes(remains: &Remains, stray: &Stray) -> Vec<(Revision, Record)> {
    let decode = |(key, row): (Bytes, Bytes)| {
        let at = Revision::from_bytes(&key).filter(|at| at.main > 0 && (0..1 << 32).contains(&at.sub))?;
        Some((at, Record::decode(&key, &row).ok()?))
    };
    remains.stray_rows(stray).into_iter().map(decode).collect::<Option<_>>().unwrap_or_default()
}

/// Passes each readable change to `each`, and returns the gaps in the history.
fn changes(
    remains: &Remains,
    mut each: impl FnMut(Revision, Record) -> Result<(), Fatal>,
) -> Result<Vec<Gap>, Fatal> {
    remains.rows(Table::History, &mut |key, row| {
        let at = Revision::from_bytes(&key)
            .ok_or_else(|| corrupt(Table::History, &key, "the key is not a revision"))?;
        each(at, Record::decode(&key, &row)?)
    })
}
