//! The way back: turns the directory of a stopped member into a current directory of etcd.
//!
//! Cairn's files are read and checked first (`source`). etcd's files are then built beside them and read back (`build`),
//! and swapped in (`exchange`). Cairn's files are then deleted, because no member may start on them again.
//!
//! Invariant: etcd gets the member's ID, term and vote, and the effect or the bytes of every entry of its log. For Raft,
//! a revert is therefore a restart.

mod build;
pub(super) mod exchange;
mod source;
#[cfg(test)]
mod tests;

use cairn_core::types::{Index, Term};
use cairn_core::wal::Metadata;

use self::exchange::Staging;
use self::source::Source;
use super::layout;
use crate::data_dir::DataDir;
use crate::etcd;
use crate::records::has_log;
use crate::snapshot::is_cairn_database;

/// The result of [`revert`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No member has stored anything in the directory.
    Empty,
    /// The files were etcd's already.
    Etcd,
    /// The files have become etcd's.
    Reverted(RevertSummary),
}

/// A summary of a completed revert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevertSummary {
    /// The member and cluster IDs.
    pub ids: Metadata,
    /// The member's term.
    pub term: Term,
    /// The last entry of the log.
    pub last: Index,
    /// Whether the member has peers, and therefore needs the release of etcd that its cluster runs.
    pub has_peers: bool,
    /// The cluster version of etcd, if the member was in a transition.
    pub version: Option<String>,
}

/// Returns whether a revert would return the member to its place in a transition.
pub(super) fn is_possible_in_transition(dir: &DataDir) -> bool {
    Source::read(dir).is_ok_and(|source| source.is_in_transition)
}

/// Makes a directory fit for etcd.
///
/// # Errors
/// A message with the reason and the remedy. It says whether anything was changed.
pub fn revert(dir: &DataDir) -> Result<Outcome, String> {
    let root = dir.root().display();
    let _locks = layout::lock_stopped(dir)?;
    super::finish_interrupted(dir)?;
    super::refuse_interrupted_undo(dir)?;
    if !is_cairn_database(&dir.backend()) {
        if etcd::is_etcd_data(dir).map_err(|error| format!("{root}: {error}"))? {
            return Ok(Outcome::Etcd);
        }
        if dir.root().join("snap/db").exists() {
            return Err(format!(
                "cannot revert {root}: the data directory is its parent. Nothing was changed"
            ));
        }
        // A first start may have created the file, and ended.
        let has_database = dir.backend().metadata().is_ok_and(|file| file.len() > 0);
        if !has_database && !has_log(dir)? {
            return Ok(Outcome::Empty);
        }
    }
    let unchanged = |error: String| format!("cannot revert {root}: {error}. Nothing was changed");
    let staging = Staging::new(dir);
    staging.check_layout().map_err(unchanged)?;
    let source = Source::read(dir).map_err(unchanged)?;
    // The space of these files may be needed.
    super::delete_outdated(dir)
        .map_err(|error| format!("cannot delete the outdated files in {root}: {error}"))?;
    let swapped = build::build(&source, &staging)
        .and_then(|()| staging.commit(source.raft.start).map_err(|error| error.to_string()));
    // After a failure before the commit, this restores Cairn's files.
    staging
        .settle()
        .map_err(|error| format!("the revert of {root} is not complete: {error}; run it again"))?;
    swapped.map_err(unchanged)?;
    let Source { raft, is_in_transition, version, .. } = source;
    let has_peers = is_in_transition || raft.voters.voters.len() > 1;
    let last = raft.entries.last().map_or(raft.start.index, |entry| entry.index);
    Ok(Outcome::Reverted(RevertSummary {
        ids: raft.ids,
        term: raft.hard_state.term,
        last,
        has_peers,
        version,
    }))
}
