//! Support for Cairn's property tests: the model tests in `tests/models`.
//!
//! Each property takes a list of operations, applies it to the real code and to a reference, and panics if the two
//! disagree.
//!
//! - [`operations()`] is the `proptest` strategy for such a list. It shrinks long lists in few steps.
//! - [`check`] runs a property with a fixed seed, and reports a minimal input if the property fails.
//! - [`Coverage`] counts the situations that the cases reached, so that a property cannot pass vacuously.
//!
//! ```
//! use cairn_proptests::{check, config, operations};
//!
//! check(config(20), operations(0..100_u32, 1..=50), |numbers| {
//!     assert!(numbers.iter().sum::<u32>() < 5000);
//! });
//! ```

mod coverage;
mod operations;
mod runner;

pub use coverage::Coverage;
pub use operations::operations;
pub use runner::{check, config, minimal_failure};
