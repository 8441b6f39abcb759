//! The limits and the holds of prefixes in a snapshot file, in a bucket that etcd ignores.
//!
//! A row's key is `l` for limits or `h` for a hold, followed by the prefix. Its value is the format 1, followed by big-endian
//! numbers of 64 bits: the prefix's number and its three limits, or the hold's ID and target. The use is not stored, because the
//! restored cluster counts it.

use bytes::BufMut as _;

use crate::api::{Hold, Limits, PrefixUse};
use crate::backend::RowChange;
use crate::error::Fatal;
use crate::mvcc::{StoreView, uncounted_row};
use crate::state::{hold_row, stored_holds};

/// The bucket's name. Only a cluster with limits or holds writes it.
pub const BUCKET: &str = "cairn_prefixes";
const FORMAT: u8 = 1;
const LIMITS: u8 = b'l';
const HOLD: u8 = b'h';

/// Calls `each` with the key and the value of every row.
pub(super) fn export(view: &StoreView, mut each: impl FnMut(&[u8], &[u8])) -> Result<(), Fatal> {
    let mut row = |kind, prefix: &[u8], numbers: &[u64]| {
        let mut value = vec![FORMAT];
        numbers.iter().for_each(|number| value.put_u64(*number));
        each(&[&[kind], prefix].concat(), &value);
    };
    for PrefixUse { prefix, number, limits, .. } in view.limited_prefixes()? {
        row(LIMITS, &prefix, &[number, limits.bytes, limits.keys, limits.write_bytes_per_second]);
    }
    for Hold { prefix, id, target } in stored_holds(view)? {
        row(HOLD, &prefix, &[id, target.cast_unsigned()]);
    }
    Ok(())
}

/// Converts a row of the bucket for a database that is restored at `revision`. Returns `None` for an unknown row.
pub fn import(key: &[u8], value: &[u8], revision: i64) -> Option<RowChange> {
    let (numbers, []) = value.strip_prefix(&[FORMAT])?.as_chunks() else { return None };
    let numbers: Vec<u64> = numbers.iter().copied().map(u64::from_be_bytes).collect();
    match (key.split_first()?, &numbers[..]) {
        ((&LIMITS, prefix), &[number, bytes, keys, write_bytes_per_second]) => {
            Some(uncounted_row(prefix, number, Limits { bytes, keys, write_bytes_per_second }, revision))
        }
        ((&HOLD, prefix), &[id, target]) => {
            Some(hold_row(&Hold { prefix: prefix.to_vec().into(), id, target: target.cast_signed() }))
        }
        _ => None,
    }
}
