//! Model tests: each module applies random operations to one component of `cairn-core` and to a naive model of it,
//! and compares the results. See README.md.

#![allow(clippy::unwrap_used)]

mod auth;
mod lease;
mod mvcc;
mod overlay;
mod range_index;
mod shrinking;
mod tree;
mod v2;
mod wal;
mod watch;
