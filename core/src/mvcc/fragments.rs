//! Finds values in the intact blocks of a damaged leaf of the history, for a salvage.
//!
//! One checksum covers all blocks of a leaf, and only its first block has the offsets of the rows. A row starts with its
//! revision, however, and the index knows the revision and the length of each key's value.
//!
//! **Invariant:** a value is returned only if each of its blocks shows that it still belongs to the leaf, or if the
//! damage is evident in another block.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::record::{IndexRow, RecordRef, StoredValue};
use crate::backend::tree::{Gap, Remains};
use crate::types::Revision;

const BLOCK: usize = crate::disk::BLOCK as usize;
/// A row starts with the length of its key in two bytes, and with that key.
const START_BYTES: usize = 2 + Revision::ENCODED_LEN;

/// The possible starts of rows: the bytes of the leaf, and the offset in them.
pub(super) struct Fragments(BTreeMap<Revision, (Bytes, usize)>);

impl Fragments {
    /// Reads the damaged leaves of the history's gaps.
    pub(super) fn find(remains: &Remains, gaps: &[Gap]) -> Self {
        let mut starts = BTreeMap::new();
        for gap in gaps {
            for leaf in remains.damaged_leaves(gap) {
                for offset in 0..leaf.len() {
                    if let Some(at) = row_start(&leaf[offset..]).filter(|at| gap.contains(&at.to_bytes())) {
                        starts.entry(at).or_insert_with(|| (leaf.clone(), offset));
                    }
                }
            }
        }
        Self(starts)
    }

    /// Returns the value that an index row describes.
    pub(super) fn value(&self, key: &[u8], row: &IndexRow) -> Option<Bytes> {
        let (leaf, start) = self.0.get(&row.latest)?;
        let revision = row.latest.to_bytes();
        let record = RecordRef::decode(&revision, &leaf[start + START_BYTES..]).ok()?;
        let len = (row.value_len as usize).checked_sub(record.value.saved)?;
        let value = StoredValue {
            bytes: record.value.bytes.get(..len).filter(|_| record.key == key)?,
            ..record.value
        };
        let end = leaf.len() - record.value.bytes.len() + len;
        let blocks = start / BLOCK..=(end - 1) / BLOCK;
        let is_zeros = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
        let lost: Vec<_> = (0..).zip(leaf.chunks(BLOCK)).filter(|(_, block)| is_zeros(block)).collect();
        let is_intact = if lost.is_empty() {
            // The damage is garbage or old data. The row's start proves its first block, and what follows proves its last.
            let rest = &leaf[end..];
            let is_followed = row_start(rest).is_some_and(|next| next > row.latest);
            // An old block may end with zeros too, so padding counts only if the last block is not the damaged one.
            let is_padded =
                !rest.is_empty() && is_zeros(rest) && !self.is_shown_before(leaf, *blocks.start());
            blocks.start() == blocks.end()
                || *blocks.end() == blocks.start() + 1 && (is_followed || is_padded)
        } else {
            lost.iter().all(|(number, _)| !blocks.contains(number))
        };
        Some(is_intact.then(|| value.plain(&revision))?.ok()?.into_owned().into())
    }

    /// Returns whether each block of `leaf` before block `end` has the start of a row.
    fn is_shown_before(&self, leaf: &Bytes, end: usize) -> bool {
        let own = self.0.values().filter(|(other, _)| other.as_ptr() == leaf.as_ptr());
        let shown: Vec<_> = own.map(|(_, offset)| offset / BLOCK).collect();
        (0..end).all(|number| shown.contains(&number))
    }
}

/// Returns the revision of the row that `bytes` may start with.
fn row_start(bytes: &[u8]) -> Option<Revision> {
    let key = bytes.get(..START_BYTES)?.strip_prefix(&(Revision::ENCODED_LEN as u16).to_le_bytes())?;
    Revision::from_bytes(key).filter(|at| at.main > 0 && (0..1 << 32).contains(&at.sub))
}
