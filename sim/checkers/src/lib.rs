//! Consistency checkers for histories of etcd operations.
//!
//! A history is a list of [`Operation`]s, each with a request ([`Action`]), an [`Outcome`] and its start and
//! end times. A [`Replay`] reconstructs the store at every revision from the cluster's list of [`Change`]s.
//! Each checker tests one property and returns the first [`Violation`]:
//!
//! - [`durability`]: acknowledged writes are never lost.
//! - [`revision_order`] and [`register`] (with the search in [`wgl`]): linearizability.
//! - [`serializable`], [`monotone`] and [`hash`]: stale reads are exact, revisions never decrease, members
//!   are equal.
//! - [`watch`], [`lease`] (with [`lifetime`]) and [`lock`]: the guarantees of those APIs.
//! - [`append`]: isolation anomalies of transactions.
//!
//! [`suite`] runs all checkers on a recorded [`History`], [`Verdicts`] collects the results, and [`page`] renders
//! a run as HTML.
//!
//! The simulator and `cairn-jepsen` share these checkers. The crate has its own types and does not link the
//! system under test, because a checker that shared code with the store would share its bugs.
//!
//! **Invariant:** checkers use no clock and no randomness, so a history always has the same result. A search
//! has a step budget, and reports `Unknown` rather than success when the budget is exhausted.

pub mod append;
pub mod durability;
#[cfg(test)]
mod generated_tests;
pub mod hash;
pub mod history;
pub mod lease;
pub mod lifetime;
pub mod lock;
pub mod monotone;
pub mod page;
pub mod recording;
pub mod register;
pub mod replay;
pub mod revision_order;
mod scc;
pub mod serializable;
mod series;
pub mod suite;
mod unclaimed;
pub mod verdict;
pub mod watch;
pub mod wgl;

pub use history::{Action, Body, Change, Compare, Keys, Kv, Operation, Outcome, Violation};
pub use recording::History;
pub use replay::Replay;
pub use verdict::{Verdict, Verdicts};
