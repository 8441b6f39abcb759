//! The common parts of the scenarios `block-damage` and `accidents`.
//!
//! - `data` writes a small data set and compares a member's keys with it.
//! - `image` is a copy of a data directory, block by block.
//! - `effect` has the kinds of damage that a device causes, and applies them.
//! - `observe` finds out what a member does after its start.
//! - `operator` follows the advice of a member that refuses to serve.

pub(crate) mod data;
pub(crate) mod effect;
pub(crate) mod image;
pub(crate) mod observe;
pub(crate) mod operator;

/// The index of the member whose files are damaged.
pub(crate) const VICTIM: usize = 0;
