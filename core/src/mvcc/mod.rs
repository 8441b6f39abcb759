//! The multi-version store: every key at every revision since the last compaction.
//!
//! A request enters through [`Store`], the only writer, or is answered by a [`StoreView`], an
//! immutable moment of it. `record` has the bytes of the rows, `txn` transactions, `check` the rules
//! that a request must pass before it is proposed, `long` which commands visit very many rows, `select` which rows answer
//! a range and how the values of many are read, `slices` answers that are too long to keep, `browse` what a key browser
//! asks, `compact` the physical removal of old revisions, `import` and `sorted` how a store is made of another one's
//! changes, and `hash` etcd's HashKV.
//!
//! **Invariant:** the state after a command is a pure function of the command and the state before.
//! When rows were flushed or physically compacted can never be seen in an answer.

mod browse;
mod check;
mod compact;
mod counts;
mod external_sort;
mod hash;
mod import;
mod large;
mod record;
mod scan;
mod select;
mod slices;
mod store;
mod txn;
mod view;

pub use browse::{Group, Groups, GroupsRequest, KeyChange};
pub use check::{
    check_delete_range, check_put, check_range, check_txn, is_read_only, is_serializable, put_cost, txn_cost,
};
pub use compact::{Compaction, compact_batch, compact_rows};
pub use counts::StoreCounts;
pub use hash::{CompactedHash, HASH_METHOD, HashKv};
pub use import::{HistoryPass, Import, KeyPass};
pub use large::has_ranges;
#[cfg(test)]
pub(crate) use scan::HistoryRow;
pub use select::{Selected, SelectedRow};
pub use slices::{Bounded, Measured, Planned};
pub use store::{Change, META_COMPACT_REVISION, META_COMPACTED, META_REVISION, Outcome, Store};
pub use view::{Changes, HistoryLimits, RangeOutcome, StoreRow, StoreView};

pub use crate::backend::overlay::Pending;

#[cfg(test)]
mod tests;
