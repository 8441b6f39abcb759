//! The v2 store in a snapshot: an additional bucket, which etcd and its tools ignore.
//!
//! The bucket's keys are sequence numbers, because a v2 path can be longer than a bbolt key. Row 0 is the [`Header`].
//! Every other row is a protobuf message with the key (1) and the value (2) of a row of the v2 table.
//!
//! An etcd that was restored from a snapshot keeps the bucket without updating it, so the bucket is valid only in a
//! file that etcd has not written to.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::backend::Table;
use crate::bolt::message::{Field, fields, put_bytes, put_int};
use crate::bolt::read::{ReadAt, Reader};
use crate::bolt::rows::CONSISTENT_INDEX;
use crate::bolt::write::{EachRow, TRANSACTION, WriteError};
use crate::error::Fatal;
use crate::mvcc::StoreView;
use crate::types::Index;
use crate::v2::import::AUTH_DIRECTORY;
use crate::v2::{Path, get_key};

/// The bucket's name.
pub const BUCKET: &str = "cairn_v2";
const FORMAT: u64 = 1;

/// The first row of the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The consistent index of the file when the bucket was written.
    pub applied: Index,
    /// The index of the v2 store.
    pub index: u64,
    /// Whether the rows were left out, because the snapshot's caller was not authenticated.
    pub withheld: bool,
}

impl Header {
    /// Reads a file's header. Returns `None` if the bucket is missing or outdated.
    ///
    /// # Errors
    /// A page is damaged, or the bucket has a newer format.
    pub fn read<F: ReadAt + ?Sized>(reader: &Reader<'_, F>) -> Result<Option<Self>, Fatal> {
        let first = reader.bucket(BUCKET)?.and_then(|mut rows| rows.next());
        let Some(row) = first.filter(|_| reader.transaction() <= TRANSACTION) else { return Ok(None) };
        let (mut format, mut header) = (0, Self::default());
        fields(&row?.1, |field, value| match (field, value) {
            (1, Field::Int(number)) => format = number.cast_unsigned(),
            (2, Field::Int(number)) => header.applied = Index(number.cast_unsigned()),
            (3, Field::Int(number)) => header.index = number.cast_unsigned(),
            (4, Field::Int(number)) => header.withheld = number != 0,
            _ => {}
        })
        .map_err(Fatal::corrupt)?;
        if format != FORMAT {
            return Err(Fatal::unsupported(format!(
                "unsupported v2 data format {format} (expected {FORMAT})"
            )));
        }
        // A defragmentation resets the transaction ID, so the ID alone does not prove that the file is unchanged.
        for row in reader.bucket("meta")?.into_iter().flatten() {
            let (key, value) = row?;
            if key == CONSISTENT_INDEX && value[..] == header.applied.0.to_be_bytes() {
                return Ok(Some(header));
            }
        }
        Ok(None)
    }
}

/// Decodes a row after the header into a key and a value of the v2 table.
///
/// # Errors
/// The bytes are not a valid protobuf message.
pub fn decode_row(row: &Bytes) -> Result<(Bytes, Bytes), String> {
    let (mut key, mut value) = (Bytes::new(), Bytes::new());
    fields(row, |field, content| match (field, content) {
        (1, Field::Bytes(bytes)) => key = row.slice_ref(bytes),
        (2, Field::Bytes(bytes)) => value = row.slice_ref(bytes),
        _ => {}
    })?;
    Ok((key, value))
}

pub(super) fn export(view: &StoreView, header: Header, each: &mut EachRow<'_>) -> Result<(), WriteError> {
    let (mut sequence, mut row) = (0u64, Vec::new());
    for (field, number) in (1..).zip([FORMAT, header.applied.0, header.index, header.withheld.into()]) {
        put_int(&mut row, field, number.cast_signed());
    }
    each(&sequence.to_be_bytes(), &row)?;
    if header.withheld {
        return Ok(());
    }
    let mut result = Ok(());
    let scanned =
        view.tables().scan(Table::V2, Bound::Unbounded, Bound::Unbounded, |key: &[u8], value: &[u8]| {
            sequence += 1;
            row.clear();
            put_bytes(&mut row, 1, key);
            put_bytes(&mut row, 2, value);
            result = each(&sequence.to_be_bytes(), &row);
            Ok(if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        });
    scanned.map_err(WriteError::Source).and(result)
}

pub(super) fn is_auth_enabled(view: &StoreView) -> Result<bool, Fatal> {
    let path = Path::new(&[AUTH_DIRECTORY, b"/enabled"].concat()).expect("a path of two levels is valid");
    let found = get_key(view.tables(), &path, 0)?.and_then(Result::ok);
    Ok(found.is_some_and(|event| event.node.value.as_deref() == Some(b"true")))
}
