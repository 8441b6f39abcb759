//! The continuous archive, without IO: its format, its writer and its readers. `docs/backup.md` is the manual.
//!
//! An archive has *timelines*. Each is one history of a cluster, and consists of numbered *segments* of applied log
//! entries, and of *bases*, which are copies of the whole state.
//!
//! - [`Bucket`] and [`Member`] are the only ways out of this crate. The server implements them with a network and
//!   threads, and the simulator polls the same futures on its own clock.
//! - [`mod@format`] has the objects and their names, and `listing` finds them.
//! - A member runs [`LogWriter`], [`BaseWriter`], [`measure_lag`] and [`spill_backlog`]. `retention` deletes the objects
//!   before the window, which `claims` chooses and `ages` measures. `idle` records that the cluster has had no writes.
//! - [`Catalog`] finds the restorable periods and chooses a point; `clocks` judges its time.
//!   [`Replay`] rebuilds its state, and [`verify`]
//!   compares a replay with the next base.
//!
//! The number of requests to the bucket depends on the time, not on the writes. With writes in every second, three
//! members send about 120 PUT, 130 LIST and 30 GET requests in two minutes. When idle, they send about 2, 50 and 8.
//!
//! **Invariant:** a member extends a timeline only if it has applied that timeline's last command. No object is ever
//! replaced, so two leaders, a restored cluster or a clone cannot spoil a history.

#![allow(async_fn_in_trait, reason = "no future of this crate moves between threads")]

mod ages;
mod backlog;
mod base_writer;
mod bucket;
mod catalog;
mod claims;
mod clocks;
pub mod format;
mod idle;
mod listing;
mod locate;
mod log_writer;
mod member;
mod replay;
mod retention;
mod verification;
mod windows;

pub use backlog::spill_backlog;
pub use base_writer::BaseWriter;
pub use bucket::{Bucket, Entry, Error, Result};
pub use catalog::{Break, Catalog, Period, Scope, TimelineInfo};
pub use listing::{Base, check_keys};
pub use locate::{Point, Target};
pub use log_writer::LogWriter;
pub use member::{Event, Member, Options, Shared, Spilled, Status, measure_lag};
pub use replay::{Replay, Workspace};
pub use verification::{leave_receipt, request_base, verify};
