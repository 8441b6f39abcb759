//! etcd's v2 API as a deterministic state machine beside the MVCC store: a tree of directories and keys, with
//! an index that counts changes and a history of the last 1,000 events.
//!
//! [`V2Store::apply`] changes it; [`get`] reads it; [`Waiters`] holds the long polls of one member. All state is
//! in the rows of one table ([`rows`]), so it is flushed with the applied index and travels in snapshots.
//!
//! **Invariant:** a result depends on the rows and the command alone. The time comes with the command, so
//! members with different clocks come to the same rows.

mod error;
mod event;
mod path;
mod rows;
mod store;
mod table;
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
pub use store::{Command, CopiedNode, Expected, Found, V2Store, Watch};
pub use tree::{get, get_key, index};
pub use waiters::{WAITERS_MAX, Waiters};
