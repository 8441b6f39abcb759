//! The subcommands of `backup` that work on a continuous archive. Only `revert` needs a server.
//!
//! `source` has the shared flags and opens the archive, and `scratch` holds the database of a replay.

mod export;
mod history;
mod inspect;
mod revert;
mod scratch;
mod source;
mod temporary;

pub(crate) use export::{ExportArgs, export};
pub(crate) use history::{HistoryArgs, history};
pub(crate) use inspect::{ListArgs, VerifyArgs, list, verify};
pub(crate) use revert::{RevertArgs, revert};
