//! The store's rows in [`Table::Meta`]: its revisions and its number of keys.

use bytes::Bytes;

use super::record::corrupt;
use crate::backend::{Table, View};
use crate::error::Fatal;
use crate::feature::Feature;

/// The [`Table::Meta`] key of the current revision. This value and those below are 8 bytes big-endian.
pub const META_REVISION: &[u8] = b"revision";
/// The key of the compact revision.
pub const META_COMPACT_REVISION: &[u8] = b"compact_revision";
/// The key of the number of live keys.
pub(super) const META_KEYS: &[u8] = b"keys";
/// The key of the revision of the last finished physical compaction.
pub const META_COMPACTED: &[u8] = b"compacted";

fn number(key: &[u8], row: &[u8]) -> Result<i64, Fatal> {
    let bytes = row.try_into().map_err(|_| corrupt(Table::Meta, key, "the value is not an 8-byte number"))?;
    Ok(i64::from_be_bytes(bytes))
}

/// Reads a number from [`Table::Meta`].
pub(super) fn meta_number(view: &dyn View, key: &[u8]) -> Result<Option<i64>, Fatal> {
    view.get(Table::Meta, key)?.map(|row| number(key, &row)).transpose()
}

pub(super) fn meta_row(key: &'static [u8], number: i64) -> (Bytes, Option<Bytes>) {
    (Bytes::from_static(key), Some(Bytes::copy_from_slice(&number.to_be_bytes())))
}

/// Returns whether new rows get the compact format.
pub(super) fn is_compact(view: &dyn View) -> Result<bool, Fatal> {
    Ok(view.get(Table::Features, Feature::Compression.name().as_bytes())?.is_some())
}
