//! What the limits and the holds of prefixes share: their rows, and the rule against overlaps.
//!
//! A row's key is its [`Kind`], followed by the prefix. Its value is a format byte, followed by bincode.

use bytes::Bytes;
use imbl::OrdMap;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backend::overlay::OverlayView;
use crate::backend::{RowChange, Table};
use crate::error::{Error, Fatal};
use crate::types::KeyRange;

const FORMAT: u8 = 1;
/// The greatest length of a prefix.
pub(crate) const PREFIX_BYTES_MAX: usize = 1024;
/// The greatest number of limited prefixes, and of held ones.
const PREFIXES_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum Kind {
    /// The limits, and the figures that every write changes.
    Account = b'a',
    Hold = b'h',
    /// The closed steps of the history.
    Steps = b's',
}

impl Kind {
    /// Returns the change that stores or deletes a prefix's row.
    pub(crate) fn row(self, prefix: &[u8], value: Option<&impl Serialize>) -> RowChange {
        let encode = |value| {
            let mut row = Vec::with_capacity(64);
            row.push(FORMAT);
            bincode::serde::encode_into_std_write(value, &mut row, bincode::config::standard())
                .expect("a row always encodes into memory");
            row.into()
        };
        (Table::Prefixes, [&[self as u8], prefix].concat().into(), value.map(encode))
    }

    /// Reads the rows of this kind, by prefix.
    pub(crate) fn load<T: DeserializeOwned + Clone>(
        self,
        tables: &OverlayView,
    ) -> Result<ByPrefix<T>, Fatal> {
        use std::ops::Bound::{Excluded, Included};
        let (start, end) = ([self as u8], [self as u8 + 1]);
        let decode = |row: Result<(Bytes, Bytes), Fatal>| {
            let (key, row) = row?;
            match row.strip_prefix(&[FORMAT]).map(crate::decode::from_slice::<T>) {
                Some(Ok((value, used))) if used + 1 == row.len() => {
                    Ok((Bytes::copy_from_slice(&key[1..]), value))
                }
                _ => Err(Fatal::corrupt(format!("the backend's prefix row {key:?} is damaged"))),
            }
        };
        tables.range(Table::Prefixes, Included(&start), Excluded(&end))?.map(decode).collect()
    }
}

/// A map in which no prefix begins with another one.
pub(crate) type ByPrefix<T> = OrdMap<Bytes, T>;

/// Returns the entry whose prefix `key` has.
pub(crate) fn owner<'a, T>(map: &'a ByPrefix<T>, key: &[u8]) -> Option<(&'a Bytes, &'a T)> {
    map.get_prev(key).filter(|(prefix, _)| key.starts_with(prefix))
}

/// Returns whether a range can contain a key with one of the prefixes.
pub(crate) fn meets<T>(map: &ByPrefix<T>, range: &KeyRange) -> bool {
    let start = range.start().as_ref();
    map.get_prev(start).into_iter().chain(map.get_next(start)).any(|(prefix, _)| range.meets_prefix(prefix))
}

/// Checks that a prefix is in the map, or can be added.
pub(crate) fn check_insert<T>(map: &ByPrefix<T>, prefix: &Bytes) -> Result<(), Error> {
    if map.contains_key(prefix) {
        Ok(())
    } else if meets(map, &KeyRange::of_prefix(prefix)) {
        Err(Error::PrefixOverlaps)
    } else if map.len() >= PREFIXES_MAX {
        Err(Error::TooManyPrefixes)
    } else {
        Ok(())
    }
}
