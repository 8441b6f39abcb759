//! Measures the simulations on random small mistakes in the product.
//!
//! - [`find`] lists each [`Mutant`](find::Mutant): a place in the source and a small change to it.
//! - [`sample`] orders the mutants pseudo-randomly, so that a prefix is a stable sample.
//! - [`instrument`] inserts mutants into a file. The environment variable `CAIRN_MUTANT` enables one of them.
//! - [`build`] writes and compiles an instrumented copy of the workspace, the [`Tree`](build::Tree).
//! - [`check`] runs the simulations against each mutant.
//!
//! One build contains all mutants, because a separate build for each would take days.

pub mod build;
pub mod check;
pub mod find;
pub mod instrument;
pub mod sample;
