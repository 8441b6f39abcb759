//! The copy of a defragmentation. In a cluster that compresses, it gives the older rows the compact format.

use bytes::Bytes;

use super::meta::is_compact;
use super::record::{IndexRow, Record, RecordRef};
use crate::backend::tree::{TreeBackend, TreeOptions};
use crate::backend::{Backend as _, Table};
use crate::compression;
use crate::disk::DiskFile;
use crate::error::Fatal;

/// Copies a database like [`TreeBackend::copy_to`].
///
/// # Errors
/// Reading or writing failed, or a row is corrupt. The source is unaffected.
pub fn defragment(
    source: &TreeBackend,
    file: impl DiskFile + 'static,
    options: TreeOptions,
) -> Result<TreeBackend, Fatal> {
    if is_compact(&*source.view()?)? {
        source.copy_with(file, options, compact_row)
    } else {
        source.copy_to(file, options)
    }
}

fn compact_row(table: Table, key: &[u8], row: Bytes) -> Result<Bytes, Fatal> {
    Ok(match table {
        _ if table.is_compact_row(&row) => row,
        Table::History => {
            let RecordRef { key: name, value, meta } = RecordRef::decode(key, &row)?;
            let plain = value.plain(key)?;
            match compression::compress(&plain) {
                Some(stored) => Record::encode_compressed(name, &stored, plain.len(), &meta),
                None => row.clone(),
            }
        }
        Table::Index => IndexRow::decode(key, &row)?.encode(true).to_bytes(),
        _ => row,
    })
}
