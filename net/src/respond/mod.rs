//! Stage 5: encodes a call's responses, keeps their memory within the [`budget`], and records the call.
//!
//! The driver's [`reply`] has the response of the core. A large range skips that form, and is written as [`row_frames`]. A call
//! is recorded in the metrics and, if it is slow or sampled, in the log and a [`trace`]. Each of its requests is counted by the
//! [`meter`], and may leave an [`audit`] record.

pub mod audit;
pub mod budget;
pub mod call_report;
mod contents;
pub(crate) mod framing;
pub mod meter;
mod record;
pub mod reply;
mod responses;
pub mod row_frames;
pub mod stages;
pub mod trace;
pub mod views;

pub use self::contents::summarize_command;
pub(crate) use self::record::Record;
pub use self::record::{CallLog, CallMetrics, Reports, WatchResponses};
pub(crate) use self::responses::{Chunk, Responses};
