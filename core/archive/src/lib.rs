//! The continuous archive, without IO: its format, its writer and its readers. `docs/backup.md` is the manual.
//!
//! An archive has *timelines*. Each is one history of a cluster, and consists of numbered *segments* of applied log
//! entries, and of *bases*, which are copies of the whole state.
//!
//! - [`Bucket`] and [`Member`] are the only ways out of this crate. The server implements them with a network and
//!   threads, and the simulator polls the same futures on its own clock.
//! - [`format`] has the objects and their names, and `listing` finds them.
//! - A member runs [`LogWriter`], [`BaseWriter`] and [`measure_lag`]. `retention` deletes old objects.
//! - [`Catalog`] finds the restorable periods and chooses a point. [`Replay`] rebuilds its state, and [`verify`]
//!   compares a replay with the next base.
//!
//! **Invariant:** a member extends a timeline only if it has applied that timeline's last command. No object is ever
//! replaced, so two leaders, a restored cluster or a clone cannot spoil a history.

#![allow(async_fn_in_trait, reason = "no future of this crate moves between threads")]

mod base_writer;
mod bucket;
mod catalog;
pub mod format;
mod listing;
mod locate;
mod log_writer;
mod member;
mod replay;
mod retention;
mod verification;

pub use base_writer::BaseWriter;
pub use bucket::{Bucket, Entry, Error, Result};
pub use catalog::{Base, Catalog, Period, TimelineInfo};
pub use locate::{Point, Target};
pub use log_writer::LogWriter;
pub use member::{Event, Member, Options, Shared, Status, measure_lag};
pub use replay::{Replay, Workspace};
pub use verification::{leave_receipt, verify};
