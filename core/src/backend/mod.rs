//! Durable state: ordered tables of bytes behind a small synchronous trait.
//!
//! A [`Backend`] holds the flushed state, and a [`View`] is an immutable snapshot of it. The store's
//! [`overlay`] sits on top and holds changes that are applied but not yet flushed. Every commit is atomic and
//! includes the applied index that its data corresponds to (etcd #13766). After a crash, the write-ahead log
//! is simply replayed from that index.
//!
//! Invariant: code above this module does not depend on the storage engine in use.

use std::fmt::Debug;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Fatal;

pub(crate) mod arena;
pub mod mem;
pub mod no_wait;
pub mod overlay;
pub(crate) mod small_bytes;
pub mod tree;

/// The first byte of a *compact* row of the history or the index. Only a cluster that compresses writes such rows.
pub(crate) const COMPACT_ROW: u8 = 3;

/// The tables of the database. Keys are ordered bytewise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Maps a revision (16 bytes, [`crate::types::Revision::to_bytes`]) to the change at that revision.
    History = 0,
    /// Maps a user key to its latest revision and metadata, without the value.
    Index = 1,
    /// Keys are a lease ID (8 bytes big-endian) followed by an attached user key; values are empty.
    LeaseKeys = 2,
    /// Maps a lease ID (8 bytes big-endian) to the lease.
    Leases = 3,
    /// Maps a member ID (8 bytes big-endian) to the member.
    Members = 4,
    /// Keys are the IDs (8 bytes big-endian) of removed members, which can never rejoin; values are empty.
    Removed = 5,
    /// Active alarms.
    Alarms = 6,
    /// Named single values: applied index, term, configuration, revisions, versions.
    Meta = 7,
    /// Keys are the names of the features that the cluster uses; values are empty.
    Features = 8,
    /// Users, roles and the auth status.
    Auth = 9,
    /// The v2 store.
    V2 = 10,
    /// The limits, the use and the holds of prefixes.
    Prefixes = 11,
}

impl Table {
    /// All tables, in numeric order.
    pub const ALL: [Table; 12] = [
        Table::History,
        Table::Index,
        Table::LeaseKeys,
        Table::Leases,
        Table::Members,
        Table::Removed,
        Table::Alarms,
        Table::Meta,
        Table::Features,
        Table::Auth,
        Table::V2,
        Table::Prefixes,
    ];

    /// Returns whether release 0.1.0 lacks this table. That release would silently drop the table's rows.
    pub fn requires_new_format(self) -> bool {
        self > Table::Meta
    }

    /// Returns whether a row has the compact format. From the first such row on, the engine uses its own compact format.
    pub(crate) fn is_compact_row(self, row: &[u8]) -> bool {
        matches!(self, Table::History | Table::Index) && row.first() == Some(&COMPACT_ROW)
    }

    /// Returns the bytes that the compression of a row's value saves. A compact row of the history has them next.
    pub(crate) fn saved_bytes(self, row: &[u8]) -> u32 {
        match (self, row) {
            (Table::History, &[COMPACT_ROW, a, b, c, d, ..]) => u32::from_le_bytes([a, b, c, d]),
            _ => 0,
        }
    }

    /// Returns whether the keys contain clients' keys, whose neighbours often share a long prefix.
    fn has_client_keys(self) -> bool {
        matches!(self, Table::Index | Table::LeaseKeys)
    }

    /// Returns whether new rows always sort after all existing rows.
    fn is_append_only(self) -> bool {
        self == Table::History
    }
}

/// A change to one row; `None` deletes the row.
pub type RowChange = (Table, Bytes, Option<Bytes>);

/// Changes that are committed atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Sorted by table and key, with at most one change per row.
    pub changes: Vec<RowChange>,
}

/// The size of the database in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The size of the file.
    pub total: u64,
    /// The part of the file that holds data.
    pub in_use: u64,
    /// The bytes that the compression of values saves.
    pub saved: u64,
}

impl Size {
    /// Returns the bytes that would be in use if no value were compressed.
    pub fn plain(&self) -> u64 {
        self.in_use.saturating_add(self.saved)
    }
}

/// A key and its value, or a read error.
pub type Row = Result<(Bytes, Bytes), Fatal>;

/// A callback that receives each key and value of a scan until it breaks.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Fatal> + 'a;

/// An immutable snapshot of the committed state. Cloning its `Arc` is cheap, and holding a view never blocks
/// a commit.
pub trait View: Send + Sync + Debug {
    /// Returns the value of one row.
    ///
    /// # Errors
    /// The engine could not read the row; the process must stop.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fatal>;

    /// Passes the value of one row, if it exists, to `inspect` without copying it. `inspect` must not read the backend.
    ///
    /// # Errors
    /// As [`View::get`].
    fn inspect(&self, table: Table, key: &[u8], inspect: &mut dyn FnMut(&[u8])) -> Result<(), Fatal> {
        self.get(table, key).map(|value| value.as_deref().map_or((), inspect))
    }

    /// Returns the rows of a range in ascending key order.
    ///
    /// # Errors
    /// As [`View::get`], either immediately or at any row.
    fn range<'a>(
        &'a self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Row> + 'a>, Fatal>;

    /// Passes the rows of [`View::range`] to `visit` without copying them. Use this to read many rows and
    /// keep few.
    ///
    /// # Errors
    /// As [`View::range`], or the error that `visit` returns.
    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        for row in self.range(table, start, end)? {
            let (key, value) = row?;
            if visit(&key, &value)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Like [`View::scan`] from after `start`, but may omit the rows that take a read of more than `bytes_max`.
    ///
    /// # Errors
    /// As [`View::scan`].
    fn scan_small(
        &self,
        table: Table,
        start: &[u8],
        _bytes_max: usize,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        self.scan(table, Bound::Excluded(start), Bound::Unbounded, visit)
    }

    /// A yield point for lengthy work on this view; see [`tree::TreeOptions::pause`].
    fn pause(&self) {}
}

/// A storage engine, which commits atomic batches and provides snapshots.
pub trait Backend: Send + Sync + Debug {
    /// Returns a snapshot of the last commit.
    ///
    /// # Errors
    /// The engine could not read its root.
    fn view(&self) -> Result<Arc<dyn View>, Fatal>;

    /// Makes the batch durable, atomically.
    ///
    /// # Errors
    /// The engine could not write. The batch may or may not be durable.
    fn commit(&self, batch: &Batch) -> Result<(), Fatal>;

    /// Returns the size on disk.
    fn size(&self) -> Size;

    /// Returns the bytes on disk that only older views have needed, as of the last commit or [`Backend::reclaim`].
    fn pinned_bytes(&self) -> u64 {
        0
    }

    /// Frees the space that no view needs any more, as each commit does. This may wait for a commit.
    fn reclaim(&self) {}
}
