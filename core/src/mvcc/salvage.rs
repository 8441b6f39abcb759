//! Copies the readable keys of a damaged database into a new store, and lists what is lost.
//!
//! The history and the index describe each key's latest change independently. Where one is unreadable, the
//! other shows what is missing. Memory use grows with the number of keys.
//!
//! **Invariant:** a key that differs from its last flushed state is named by a [`KeyLoss`], or lies in the
//! range of a [`KeyLoss::Unknown`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Import;
use super::record::{IndexRow, Record, corrupt};
use crate::backend::Table;
use crate::backend::tree::{Gap, Remains};
use crate::error::Fatal;
use crate::types::{LeaseId, Revision};

/// A difference between the salvaged keys and the original keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum KeyLoss {
    /// The key was written at `revision`, and no value since its creation is readable.
    Missing { key: Bytes, revision: i64 },
    /// The key was written at `revision`, but has its older value of revision `kept`.
    Outdated { key: Bytes, revision: i64, kept: i64 },
    /// The key has its state of revision `kept`. A later change or deletion may be lost.
    Doubtful { key: Bytes, kept: i64 },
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
    /// The unreadable parts of the history and the index.
    pub gaps: Vec<(Table, Gap)>,
}

/// A key's latest readable change.
struct Latest {
    at: Revision,
    create_revision: i64,
    tombstone: bool,
    lease: LeaseId,
}

/// Imports the readable history. `revision` and `compacted` are the stored revisions, if they are known.
///
/// # Errors
/// The new store cannot be written, or a row with a valid checksum cannot be decoded.
pub fn salvage_keys(
    remains: &Remains,
    import: &Import<'_>,
    mut revision: i64,
    compacted: i64,
) -> Result<SalvagedKeys, Fatal> {
    let mut keys = BTreeMap::new();
    let history_gaps = changes(remains, |at, Record { key, meta, .. }| {
        revision = revision.max(at.main);
        let latest = Latest {
            at,
            create_revision: meta.create_revision,
            tombstone: meta.tombstone,
            lease: meta.lease,
        };
        // The copy frees the value. An empty key marks a revision bump.
        keys.extend((!key.is_empty()).then(|| (Bytes::copy_from_slice(&key), latest)));
        Ok(())
    })?;

    let mut losses = Vec::new();
    let index_gaps = remains.rows(Table::Index, &mut |key, row| {
        let IndexRow { latest, meta, .. } = IndexRow::decode(&key, &row)?;
        revision = revision.max(latest.main);
        match keys.get(&key) {
            _ if key.is_empty() => {}
            Some(found) if found.at == latest => {}
            _ if meta.tombstone => drop(keys.remove(&key)),
            Some(found) if found.create_revision == meta.create_revision => {
                losses.push(KeyLoss::Outdated { key, revision: latest.main, kept: found.at.main });
            }
            _ => {
                keys.remove(&key);
                losses.push(KeyLoss::Missing { key, revision: latest.main });
            }
        }
        Ok(())
    })?;

    if let Some(last) = history_gaps.last() {
        for gap in &index_gaps {
            let unconfirmed = keys.range(gap.from.clone()..).take_while(|(key, _)| gap.contains(key));
            let is_before_gap = |at: Revision| last.to.as_ref().is_none_or(|to| at.to_bytes()[..] < to[..]);
            for (key, latest) in unconfirmed.filter(|(_, latest)| is_before_gap(latest.at)) {
                losses.push(KeyLoss::Doubtful { key: key.clone(), kept: latest.at.main });
            }
            losses.push(KeyLoss::Unknown(gap.clone()));
        }
    }

    let kept = |each: &mut dyn FnMut(Revision, bool, Record) -> Result<(), Fatal>| {
        changes(remains, |at, record| match keys.contains_key(&record.key) {
            true => each(at, record.meta.tombstone, record),
            false => Ok(()),
        })
    };
    let mut first = import.keys();
    kept(&mut |at, tombstone, record| first.change(at, tombstone, &record.into_key_value(at.main)))?;
    let mut second = first.finish()?;
    kept(&mut |at, tombstone, record| second.change(at, tombstone, &record.into_key_value(at.main)))?;
    second.finish(revision, compacted)?;

    let leased = keys.values().filter(|latest| !latest.tombstone && latest.lease != 0);
    let gaps = history_gaps.into_iter().map(|gap| (Table::History, gap));
    Ok(SalvagedKeys {
        losses,
        leases: leased.map(|latest| latest.lease).collect(),
        gaps: gaps.chain(index_gaps.into_iter().map(|gap| (Table::Index, gap))).collect(),
    })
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
