//! A member whose log has lost entries that it may have acknowledged.
//!
//! The log still knows its vote and the position at which it ended (see [`Remains`]). The member keeps the entries that
//! continue its database, records that position as *promised*, and catches up like any other follower. Until its log
//! has reached the position, it votes as if it still had the lost entries, and it does not campaign. No leader can
//! therefore lack an entry whose commit counted on this member.
//!
//! The leader of the member's last term believes that the member has those entries, and would never send them again.
//! The member therefore restarts in the next term, which causes one election if that leader still leads.
//!
//! A member also promises a snapshot's position before it replaces its database.
//!
//! Invariant: a database is never ahead of both the log and the promised position, unless the log has lost data.

use std::sync::Arc;

use super::damage::members_after;
use super::{Recovered, reconcile};
use crate::backend::Backend;
use crate::disk::Disk;
use crate::state::{stored_cluster, stored_position};
use crate::types::{Index, MemberId};
use crate::wal::{self, HardState, LogStart, Metadata, Remains, Run, Wal, WalError, WalOptions};

/// Opens a member's log. If the log has lost batches, it is rebuilt from the intact entries that continue the database,
/// provided that no needed entry is lost, or that the member may fetch those from a leader.
///
/// `database` opens the database for reading, and is called only for a suspicious log. `may_fetch` is false if this start
/// must not depend on other members.
///
/// # Errors
/// As [`Wal::open`]. A log that cannot be rebuilt safely is not changed. Without `may_fetch`, a log that an earlier start
/// has rebuilt is refused too while it lacks entries, because only its damaged files have the entries after the gap.
pub fn open_log<D: Disk>(
    disk: D,
    options: WalOptions,
    database: impl Fn() -> Option<Arc<dyn Backend>>,
    may_fetch: bool,
) -> Result<(Wal<D>, wal::Recovered), WalError> {
    let applied = || database().and_then(|backend| stored_position(backend).ok());
    // A database that is behind the log's start is replaced by a peer's state. No peer may ever have that state if the
    // start is not committed, so the log is replaced instead.
    let lacks_start = |log: &wal::Recovered| {
        let start = log.log_start.index;
        log.hard_state.commit < start && applied().is_some_and(|applied| applied.index < start)
    };
    let (wal, log) = Wal::open_or_rebuild(disk, options, lacks_start, |remains| {
        let (ids, database) = (remains.metadata?, database());
        let applied = database.clone().and_then(|backend| stored_position(backend).ok());
        let mut log = continuation(remains, ids, applied)?;
        let node_log = Recovered::from(log.clone());
        let Some(lacking) = lacking(node_log.clone(), applied)? else { return Some(log) };
        let stored = database.and_then(|backend| stored_cluster(&*backend, ids.cluster_id));
        let after = applied.map_or(Index::ZERO, |applied| applied.index);
        let (members, _) = members_after(stored.unwrap_or_default(), &node_log, after);
        let mut voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id);
        let is_only_voter = voters.next() == Some(ids.member_id) && voters.next().is_none();
        let term = log.hard_state.term.max(lacking.term).next();
        log.hard_state = HardState { term, vote: MemberId::NONE, ..log.hard_state };
        (may_fetch && !is_only_voter).then_some(log)
    })?;
    if let Some(file) = wal.superseded().filter(|_| !may_fetch)
        && lacking(Recovered::from(log.clone()), applied()).flatten().is_some()
    {
        let what = format!("the member has not regained the entries after {}", log.last().index);
        return Err(WalError::Corrupt { file: file.to_owned(), offset: 0, what, entry: None });
    }
    Ok((wal, log))
}

/// Returns the log that consists of the latest run which the database can continue with, or `None` if the member may
/// have lost a vote.
fn continuation(remains: &Remains, metadata: Metadata, applied: Option<LogStart>) -> Option<wal::Recovered> {
    let required = remains.required()?;
    let is_usable = |run: &&Run| applied.is_none_or(|applied| run.start.index <= applied.index);
    let empty = || Run { start: applied.unwrap_or_default(), ..Run::default() };
    let run = remains.runs.iter().rfind(is_usable).cloned().unwrap_or_else(empty);
    Some(wal::Recovered {
        metadata,
        promised: run.last().unmet([Some(required)]),
        hard_state: HardState { commit: run.commit, ..remains.hard_state },
        log_start: run.start,
        entries: run.entries,
        records_snapshots: true,
        ..wal::Recovered::default()
    })
}

/// Returns the position that a log still lacks once it is reconciled with the database, or `None` if the two do not
/// belong together.
fn lacking(log: Recovered, applied: Option<LogStart>) -> Option<Option<LogStart>> {
    match applied {
        Some(applied) => reconcile::recover_log(log, applied).ok().map(|(log, _)| log.promised),
        None => Some(log.promised),
    }
}
