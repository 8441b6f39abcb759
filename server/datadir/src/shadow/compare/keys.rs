//! Merges the shadow's history with that of etcd's snapshot, in revision order.
//!
//! The two sides remove compacted rows at different times. Up to the compact revision, only the versions that are live at
//! that revision must therefore be equal. All later changes must be equal, up to the snapshot's revision.

use std::collections::BTreeMap;

use cairn_core::bolt::rows;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Readable, StoreView};
use cairn_core::types::{KeyValue, KeyValueRef, Revision};

use super::{Comparison, version};
use crate::import::Source;

/// The memory for [`Merge::unmatched`], and the overhead of one of its entries.
const UNMATCHED_BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES: usize = 96;

/// A change in the snapshot: its revision, whether it is a deletion, and the key after it.
type Row = (Revision, bool, KeyValue);

struct Merge<'a> {
    ours: &'a Readable<'a>,
    compacted: i64,
    /// Compacted versions that only etcd has. Each is a difference unless a later compacted change replaces it.
    unmatched: BTreeMap<Vec<u8>, Revision>,
    unmatched_bytes: usize,
    has_overflowed: bool,
    result: &'a mut Comparison,
}

/// Compares two stores that have the same compact revision, and sets the result's revision to that of the snapshot.
pub(super) fn compare(view: &StoreView, source: &Source<'_>, result: &mut Comparison) -> Result<(), Fatal> {
    let (ours, compacted) = (Readable::new(view), view.compact_revision());
    let mut rows = source.rows("key")?;
    let mut read = || -> Result<Option<Row>, Fatal> {
        cairn_platform::background::pause();
        let Some((key, value)) = rows.next().transpose()? else { return Ok(None) };
        let (at, is_deletion) =
            rows::parse_revision_key(&key).ok_or_else(|| source.damaged("a key has an invalid revision"))?;
        Ok(Some((at, is_deletion, rows::decode_key_value(&value).map_err(|error| source.damaged(error))?)))
    };
    // Revision 1 is the empty store.
    result.revision = compacted.max(1);
    let unmatched = BTreeMap::new();
    let mut merge =
        Merge { ours: &ours, compacted, unmatched, unmatched_bytes: 0, has_overflowed: false, result };
    let mut next = read()?;
    let inconsistencies = ours.scan(&mut |at, is_deletion, kv| {
        while let Some(row) = next.take_if(|(theirs, ..)| *theirs < at) {
            merge.step(row.0, None, Some(&row))?;
            next = read()?;
        }
        if let Some(row) = next.take_if(|(theirs, ..)| *theirs == at) {
            merge.step(at, Some((is_deletion, kv)), Some(&row))?;
            next = read()?;
        } else if next.is_some() || at.main <= merge.result.revision {
            merge.step(at, Some((is_deletion, kv)), None)?;
        }
        Ok(())
    })?;
    while let Some(row) = next {
        merge.step(row.0, None, Some(&row))?;
        next = read()?;
    }
    let Merge { unmatched, has_overflowed, result, .. } = merge;
    if has_overflowed {
        result.incomplete =
            Some("etcd has too many compacted rows that the shadow lacks; it may still be removing them");
    } else {
        for (key, at) in unmatched {
            result.report(|| {
                format!("{}: etcd has key \"{}\", the shadow has nothing", place(at), key.escape_ascii())
            });
        }
    }
    for (key, what) in inconsistencies {
        result.report(|| format!("key \"{}\" in the shadow's index {what}", key.escape_ascii()));
    }
    Ok(())
}

impl Merge<'_> {
    /// Compares the changes at one revision.
    fn step(
        &mut self,
        at: Revision,
        ours: Option<(bool, KeyValueRef<'_>)>,
        theirs: Option<&Row>,
    ) -> Result<(), Fatal> {
        if theirs.is_some() {
            self.result.revision = self.result.revision.max(at.main);
        }
        let theirs = theirs.map(|(_, is_deletion, kv)| (*is_deletion, KeyValueRef::from(kv)));
        // The empty key marks a bumped revision, and no client can read it.
        let [ours, theirs] = [ours, theirs].map(|change| change.filter(|(_, kv)| !kv.key.is_empty()));
        if let Some((is_deletion, kv)) = theirs.filter(|_| at.main <= self.compacted) {
            if self.unmatched.remove(kv.key).is_some() {
                self.unmatched_bytes -= kv.key.len() + ENTRY_BYTES;
            }
            match ours {
                None if !is_deletion => {
                    self.remember(kv.key, at);
                    return Ok(());
                }
                None if self.ours.oldest(kv.key)?.is_none_or(|live| live > at) => return Ok(()),
                _ => {}
            }
        }
        let is_equal = match (ours, theirs) {
            (Some((true, ours)), Some((true, theirs))) => ours.key == theirs.key,
            _ => ours == theirs,
        };
        if !is_equal {
            let describe = |change: Option<(bool, KeyValueRef<'_>)>| match change {
                Some((true, kv)) => format!("the deletion of key \"{}\"", kv.key.escape_ascii()),
                Some((false, kv)) => version(kv),
                None => "nothing".to_owned(),
            };
            self.result.report(|| {
                format!("{}: etcd has {}, the shadow has {}", place(at), describe(theirs), describe(ours))
            });
        }
        Ok(())
    }

    fn remember(&mut self, key: &[u8], at: Revision) {
        self.has_overflowed |= self.unmatched_bytes > UNMATCHED_BYTES_MAX;
        if !self.has_overflowed {
            self.unmatched_bytes += key.len() + ENTRY_BYTES;
            self.unmatched.insert(key.to_vec(), at);
        }
    }
}

fn place(at: Revision) -> String {
    format!("revision {}.{}", at.main, at.sub)
}
