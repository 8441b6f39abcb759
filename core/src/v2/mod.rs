//! etcd's v2 store as a deterministic state machine next to the MVCC store. It is a tree of directories and
//! keys, with an index that counts changes and a history of the last 1,000 events.
//!
//! [`V2Store::apply`] changes the store, [`get`] reads it, and [`Waiters`] holds one member's long polls. All
//! state lives in the rows of one table (`rows`), so it is flushed with the applied index and included in
//! snapshots.
//!
//! **Invariant:** a result depends only on the rows and the command. The command carries the time, so members
//! with different clocks produce the same rows.

mod error;
mod event;
mod path;
mod rows;
mod store;
mod tree;
mod waiters;

pub mod import;
pub mod model;
#[cfg(test)]
mod tests;

pub use error::{Code, V2Error};
pub use event::{Action, Event, KeyNode, UnixNanos};
pub use path::{DEPTH_MAX, Path};
pub use rows::{Rows, RowsMut, Stats};
pub use store::{Command, CopiedNode, Expected, HistorySearch, V2Store, Watch};
pub use tree::{get, get_key, index};
pub use waiters::{WAITERS_MAX, Waiters};
