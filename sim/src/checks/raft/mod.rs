//! Raft's safety properties (Ongaro and Ousterhout, figure 3), one per file.
//!
//! They are checked across all members after every step, using only what a driver sees: appends, roles and
//! commit indexes.

mod committed_immutable;
mod election_safety;
mod leader_completeness;
mod log_matching;
mod log_mirror;
mod own_term_commit;
mod state_machine_safety;

use cairn_checkers::Violation;
use cairn_core::node::{Progress, Role};
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::{Append, LogEntry};

use self::election_safety::ElectionSafety;
use self::log_matching::LogMatching;
pub(crate) use self::log_mirror::LogMirror;
use self::own_term_commit::OwnTermCommit;
use self::state_machine_safety::CommittedLog;

/// The cluster-wide state of the Raft checks.
#[derive(Debug, Default)]
pub(crate) struct RaftChecks {
    committed: CommittedLog,
    elections: ElectionSafety,
    log_matching: LogMatching,
    own_term_commit: OwnTermCommit,
}

impl RaftChecks {
    /// Returns the checks for a cluster whose log starts after index `base`.
    pub(crate) fn new(base: Index) -> Self {
        Self { committed: CommittedLog::new(base), ..Self::default() }
    }

    /// Returns the highest index that any member has committed.
    pub(crate) fn commit_index(&self) -> Index {
        self.committed.last()
    }

    /// Returns the number of terms that had a leader.
    pub(crate) fn elections(&self) -> u64 {
        self.elections.count()
    }

    /// Checks an append to `log`, by a member whose commit index is `committed`.
    pub(crate) fn check_append(
        &mut self,
        id: MemberId,
        progress: &Progress,
        committed: Index,
        log: &LogMirror,
        append: &Append,
    ) -> Result<(), Violation> {
        committed_immutable::check(id, committed, append, &self.committed)?;
        // A single voter may reuse a term that it lost in a crash before any peer saw it.
        if progress.alone {
            return Ok(());
        }
        for entry in &append.entries {
            let appended = append.entries.iter().find(|previous| previous.index + 1 == entry.index);
            // A snapshot replaces the whole log, in the same append as the entries that follow it.
            let stored = || log.get(entry.index - 1).map(|previous| previous.term);
            let earlier = || append.log_start.map_or_else(stored, |start| Some(start.term));
            self.log_matching.check(entry, appended.map(|previous| previous.term).or_else(earlier))?;
        }
        Ok(())
    }

    /// Checks a member that may have become the leader.
    pub(crate) fn check_leader(
        &mut self,
        id: MemberId,
        progress: &Progress,
        log: &LogMirror,
    ) -> Result<(), Violation> {
        if progress.role == Role::Leader && self.elections.check(id, progress.term)? {
            leader_completeness::check(id, progress.term, log, &self.committed)?;
        }
        Ok(())
    }

    /// Checks a member whose commit index was `before`. Returns the entries that no member had committed yet.
    pub(crate) fn check_commit(
        &mut self,
        id: MemberId,
        progress: &Progress,
        before: Index,
        log: &LogMirror,
    ) -> Result<Vec<LogEntry>, Violation> {
        let leader_term = (progress.role == Role::Leader).then_some(progress.term);
        self.own_term_commit.check(id, leader_term, progress.committed, log)?;
        self.committed.advance(id, progress.term, before + 1..=progress.committed, log)
    }
}
