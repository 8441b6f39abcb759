//! Reconciles the recovered log with the position that the backend has applied.

use super::Recovered;
use crate::command::{Command, CommandId};
use crate::error::Fatal;
use crate::types::{Index, MemberId};
use crate::wal::{Append, LOST_LOG_ADVICE, LogEntry, LogStart};

/// Reconciles the recovered log with the backend's applied position. Returns the log to start from, and an
/// append that must be written first, if any.
pub(crate) fn recover_log(
    recovered: Recovered,
    applied: LogStart,
) -> Result<(Recovered, Option<Append>), Fatal> {
    let last = recovered.last();
    let Recovered { mut log_start, mut hard_state, mut entries, mut damaged, promised, records_snapshots } =
        recovered;
    check_age(applied, log_start)?;
    if records_snapshots && promised.unwrap_or(last).is_behind(applied) {
        return Err(Fatal::corrupt(format!(
            "the log ends at entry {}, but the database has applied entry {}, and no snapshot explains that: the log \
             was cut short or rolled back; {LOST_LOG_ADVICE}",
            last.index, applied.index
        )));
    }
    let term_at_applied = if applied.index == log_start.index {
        Some(log_start.term)
    } else {
        let offset = usize::try_from(applied.index - log_start.index - 1).unwrap_or(usize::MAX);
        entries.get(offset).map(|entry| entry.term)
    };
    let installed = term_at_applied.is_none_or(|term| term != applied.term);
    if installed {
        // A snapshot was installed, and the process stopped before the log recorded it.
        entries.clear();
        damaged.clear();
        log_start = applied;
        hard_state.commit = applied.index;
    }
    hard_state.commit = hard_state.commit.max(applied.index);
    if applied.term > hard_state.term {
        // A vote belongs to its term.
        (hard_state.term, hard_state.vote) = (applied.term, MemberId::NONE);
    }
    let last = log_start.index + entries.len() as u64;
    if hard_state.commit > last {
        return Err(Fatal::corrupt(format!(
            "the log ends at {last} but {} was committed: entries are missing; {LOST_LOG_ADVICE}",
            hard_state.commit
        )));
    }
    // The backend already contains the effect of these damaged entries, so start the log after them. Their
    // bytes are removed with their segment.
    let covered = damaged.partition_point(|damaged| damaged.id.index <= applied.index);
    if let Some(damaged) = damaged.drain(..covered).next_back() {
        log_start = LogStart { index: damaged.id.index, term: damaged.id.term };
        entries.retain(|entry| entry.index > log_start.index);
    }
    if let Some(last) = entries.drain(..applied_from_etcd(&entries, applied.index)).next_back() {
        log_start = LogStart { index: last.index, term: last.term };
    }
    let first = installed.then(|| Append {
        log_start: Some(log_start),
        hard_state: Some(hard_state),
        ..Append::default()
    });
    let promised = entries.last().map_or(log_start, LogEntry::position).unmet([promised]);
    Ok((Recovered { log_start, hard_state, entries, damaged, promised, records_snapshots }, first))
}

/// Checks that a backend at `applied` needs no entry before the start of the log.
pub(crate) fn check_age(applied: LogStart, log_start: LogStart) -> Result<(), Fatal> {
    if applied.index < log_start.index {
        return Err(Fatal::corrupt(format!(
            "the backend has applied {} but the log begins after {}: the backend is older than the log",
            applied.index, log_start.index
        )));
    }
    Ok(())
}

/// Returns the number of applied entries at the start of a log that came from etcd. They must not be sent to
/// other members: a takeover by release 0.1.1 copied entries that a snapshot had superseded, and restored
/// data is not in any entry.
pub(crate) fn applied_from_etcd(entries: &[LogEntry], applied: Index) -> usize {
    let is_translated =
        |entry: &LogEntry| Command::decode(&entry.data).is_ok_and(|command| command.id == CommandId::ETCD);
    let prefix = entries
        .iter()
        .take_while(|entry| entry.index <= applied && (entry.data.is_empty() || is_translated(entry)));
    let count = prefix.count();
    if entries[..count].iter().all(|entry| entry.data.is_empty()) { 0 } else { count }
}
