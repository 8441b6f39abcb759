//! The row layout of the v2 store, which uses a single table.
//!
//! | Key | Value |
//! |---|---|
//! | `e`, index | the event at that index |
//! | `h` | [`Head`]: the index and the counters |
//! | `i` | after a live migration, the index up to which events are missing |
//! | `n`, depth, path | [`StoredNode`]: a key or a directory |
//! | `t`, expiry, path | empty; lists the nodes with a TTL in expiry order |
//!
//! Putting the depth before the path keeps a directory's children adjacent, however large their subtrees are.
//! A subtree occupies one key range per level. Numbers are big-endian, and values start with a format byte.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Path, UnixNanos};
use crate::backend::Visit;
use crate::error::Fatal;

const FORMAT: u8 = 1;
const EVENT_TAG: u8 = b'e';
const HEAD_TAG: u8 = b'h';
pub(super) const COPIED_INDEX_KEY: &[u8] = b"i";
const NODE_TAG: u8 = b'n';
const EXPIRY_TAG: u8 = b't';
/// The length of the tag and the time before the path in an expiry key.
const EXPIRY_PREFIX: usize = 9;
/// The typical encoded size of a row, excluding keys and values.
const ENCODED_BYTES: usize = 64;

/// Read access to the v2 table.
pub trait Rows {
    /// Returns the value of one row.
    ///
    /// # Errors
    /// The backend failed.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal>;

    /// Visits the rows of a range in ascending key order.
    ///
    /// # Errors
    /// As [`Rows::get`], or the error that `visit` returns.
    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Fatal>;
}

/// Write access to the v2 table. Writes are visible to reads immediately.
pub trait RowsMut: Rows {
    /// Writes a row, or deletes it.
    fn set(&mut self, key: Bytes, value: Option<Bytes>);
}

/// Operation counters since the cluster was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Stats {
    pub sets_success: u64,
    pub sets_fail: u64,
    pub delete_success: u64,
    pub delete_fail: u64,
    pub update_success: u64,
    pub update_fail: u64,
    pub create_success: u64,
    pub create_fail: u64,
    pub compare_and_swap_success: u64,
    pub compare_and_swap_fail: u64,
    pub compare_and_delete_success: u64,
    pub compare_and_delete_fail: u64,
    pub expire_count: u64,
}

/// The store's metadata row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The index of the last change.
    pub(super) index: u64,
    pub(super) stats: Stats,
}

impl Default for Head {
    /// Starts at index 3, like a new single-member etcd cluster after its three membership writes.
    fn default() -> Self {
        Self { index: 3, stats: Stats::default() }
    }
}

/// A key or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredNode {
    pub(super) created: u64,
    pub(super) modified: u64,
    pub(super) expires: Option<UnixNanos>,
    /// `None` for a directory.
    pub(super) value: Option<Bytes>,
}

impl StoredNode {
    pub(super) fn is_dir(&self) -> bool {
        self.value.is_none()
    }
}

pub(super) fn head_key() -> Bytes {
    Bytes::from_static(&[HEAD_TAG])
}

pub(super) fn event_key(index: u64) -> Bytes {
    [&[EVENT_TAG][..], &index.to_be_bytes()].concat().into()
}

pub(super) fn node_key(path: &Path) -> Bytes {
    level_key(path.depth(), path.as_bytes())
}

fn level_key(depth: usize, path: &[u8]) -> Bytes {
    let depth = u8::try_from(depth).expect("a path has at most DEPTH_MAX levels");
    [&[NODE_TAG, depth][..], path].concat().into()
}

/// Returns whether this is the key of a node's row.
pub(super) fn is_node(key: &[u8]) -> bool {
    key.first() == Some(&NODE_TAG)
}

/// Returns the path in the key of a node's row.
pub(super) fn node_path(key: &[u8]) -> Path {
    Path::from_clean(Bytes::copy_from_slice(&key[2..]))
}

/// Returns the key range of all nodes exactly `levels` below a directory.
pub(super) fn below(directory: &Path, levels: usize) -> (Bytes, Bytes) {
    let depth = directory.depth() + levels;
    // `0` is the byte after `/`.
    let end = |last: &[u8]| level_key(depth, &[directory.as_bytes(), last].concat());
    (end(b"/"), end(b"0"))
}

/// Returns the key of an expiry row. Times before 1970 sort as 1970.
pub(super) fn expiry_key(at: UnixNanos, path: &Path) -> Bytes {
    [&[EXPIRY_TAG][..], &at.max(0).to_be_bytes(), path.as_bytes()].concat().into()
}

/// Returns the node that expires first.
pub(super) fn first_expiry(rows: &dyn Rows) -> Result<Option<(UnixNanos, Path)>, Fatal> {
    let mut first = None;
    rows.scan(Bound::Included(&[EXPIRY_TAG]), Bound::Excluded(&[EXPIRY_TAG + 1]), &mut |key, _| {
        let at = key.get(1..EXPIRY_PREFIX).and_then(|at| at.try_into().ok()).map(i64::from_be_bytes);
        let at = at.ok_or_else(|| damaged(key, "the expiry time is truncated"))?;
        first = Some((at, Path::from_clean(Bytes::copy_from_slice(&key[EXPIRY_PREFIX..]))));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(first)
}

/// Visits all stored events in index order.
pub(super) fn scan_events<T: DeserializeOwned>(
    rows: &dyn Rows,
    mut visit: impl FnMut(T),
) -> Result<(), Fatal> {
    rows.scan(Bound::Included(&[EVENT_TAG]), Bound::Excluded(&[EVENT_TAG + 1]), &mut |key, value| {
        visit(decode(key, value)?);
        Ok(ControlFlow::Continue(()))
    })
}

/// `payload_bytes` is the size of the row's keys and values. Preallocating matters, because growing the
/// buffer costs as much as filling it.
pub(super) fn encode(row: &impl Serialize, payload_bytes: usize) -> Bytes {
    let mut out = Vec::with_capacity(payload_bytes + ENCODED_BYTES);
    out.push(FORMAT);
    bincode::serde::encode_into_std_write(row, &mut out, bincode::config::standard())
        .expect("a row always encodes into memory");
    out.into()
}

pub(super) fn decode<T: DeserializeOwned>(key: &[u8], row: &[u8]) -> Result<T, Fatal> {
    let Some((&FORMAT, body)) = row.split_first() else {
        return Err(damaged(key, &format!("unsupported row format (expected {FORMAT})")));
    };
    match crate::decode::from_slice(body) {
        Ok((row, used)) if used == body.len() => Ok(row),
        Ok(_) => Err(damaged(key, "the row has trailing bytes")),
        Err(error) => Err(damaged(key, &error.to_string())),
    }
}

pub(super) fn read<T: DeserializeOwned>(rows: &dyn Rows, key: &[u8]) -> Result<Option<T>, Fatal> {
    rows.get(key)?.map(|row| decode(key, &row)).transpose()
}

fn damaged(key: &[u8], what: &str) -> Fatal {
    Fatal::corrupt(format!(
        "the row {:?} of the v2 store cannot be read: {what}; the data was damaged or written by a newer \
         version; restore this member from a peer",
        String::from_utf8_lossy(key)
    ))
}
