//! The multi-version store, which holds every revision of every key since the last compaction.
//!
//! Writes go through [`Store`], the only writer. Reads use a [`StoreView`], an immutable snapshot.
//!
//! - `record`, `meta`: the row encodings.
//! - `check`: request validation before a proposal.
//! - `txn`: transactions.
//! - `account`, `count`: what a limited prefix uses, and what it had before its first limit.
//! - `large`: detection of commands that visit very many rows.
//! - `prefetch`: the reads of a command, ahead of applying it.
//! - `readers`: the readers that hold a view while they wait.
//! - `select`: row selection and value reads for a range.
//! - `trail`, `first_changes`: the shortcuts to recent versions, and to older ones.
//! - `key_count`: the number of keys that a page does not return.
//! - `slices`: responses too large to hold in memory.
//! - `browse`, `scan`: queries for the key browser, and scans of the whole store.
//! - `readable`: the changes that clients can read, for a comparison with another store.
//! - `compact`, `defragment`: physical removal of old revisions, and the copy that compresses older values.
//! - `import`, `external_sort`: building a store from another store's changes.
//! - `salvage`, `logged_puts`: building a store from a damaged database.
//! - `hash`: etcd's HashKV.
//!
//! **Invariant:** the state after a command is a pure function of the command and the previous state. No
//! response reveals when rows were flushed or physically compacted.

mod account;
mod browse;
mod check;
mod compact;
mod count;
mod counts;
mod defragment;
mod external_sort;
mod first_changes;
mod fragments;
mod hash;
mod import;
mod key_count;
mod large;
mod logged_puts;
mod meta;
mod prefetch;
mod range_changes;
mod readable;
mod readers;
mod recent_counts;
mod record;
mod salvage;
mod scan;
mod select;
mod slices;
mod store;
mod trail;
mod txn;
mod view;

pub use browse::{Group, Groups, GroupsRequest, KeyChange};
pub use check::{
    check_delete_range, check_put, check_range, check_txn, is_read_only, is_serializable, put_cost, txn_cost,
};
pub(crate) use check::{puts_of, version_cost};
pub use compact::{Compaction, CompactionPass, compact_rows};
pub use counts::StoreCounts;
pub use defragment::defragment;
pub use hash::{CompactedHash, HASH_METHOD, HashKv};
pub use import::{HistoryPass, Import, KeyPass};
pub use large::has_ranges;
pub use logged_puts::LoggedPuts;
pub use meta::{META_COMPACT_REVISION, META_COMPACTED, META_REVISION};
pub use readable::{EachChange, Inconsistency, Readable};
pub use readers::{Parked, Readers};
pub use salvage::{KeyLoss, SalvagedKeys, Span, compare_history, is_index_leaf, salvage_keys};
#[cfg(test)]
pub(crate) use scan::HistoryRow;
pub use select::{Selected, SelectedRow};
pub use slices::{Bounded, Measured, Planned};
pub use store::{Outcome, Store, uncounted_row};
pub use view::{Change, Changes, HistoryLimits, RangeOutcome, StoreRow, StoreView};

pub use crate::backend::overlay::Pending;

#[cfg(test)]
mod compact_rows_tests;
#[cfg(test)]
mod growth;
#[cfg(test)]
mod tests;
