//! Repairs damaged log entries, or a damaged database, from other members (CTRL, FAST'18, section 3.4).
//!
//! The log still knows each damaged entry's term, index and checksum, so any matching copy is the missing
//! entry. Until every entry is intact and durable again, this member takes no part in Raft: it does not vote,
//! campaign, acknowledge entries or confirm reads. It does serve other members' repair requests from its
//! intact entries.
//!
//! An entry that no member has may never have been committed. It is discarded only if a quorum of the other
//! voters lacks it, and each of them is in a later term than this member has ever seen. No leader that
//! counted on this member's copy can then complete a quorum. The log is truncated durably before Raft starts,
//! because that quorum may be unavailable at the next start.
//!
//! Peers cannot supply an entry that they have applied and dropped, or in whose place they have applied a
//! different entry. If no peer supplies anything else either, a peer that has applied that far sends its
//! state instead. This member then continues as if it had started with that backend and its own log
//! (`recover_log`). Entries that the state covers are no longer needed. Later entries stay if the log agrees
//! with the state on the term at that index. Otherwise the log conflicts with a committed entry, and nothing
//! after that point can ever commit.
//!
//! A member that has lost its database (see `recovery`) fetches a state in the same way, before any entry. It
//! asks for a state that covers its whole log, and therefore everything that it has applied. Its peers may be
//! unable to commit that far without it. After a while it therefore accepts any state that its log continues,
//! and applies the rest from the log.
//!
//! An index and a term identify an entry or a state only within one history. Identities keep the peers of other histories
//! away, and `older_peers` does so for older releases. The driver also refuses a state whose membership lacks this member.
//!
//! Invariant: Raft starts with every entry that this member acknowledged, except entries known to be
//! uncommitted. When in doubt, the member waits and logs what it is waiting for.

mod donor;
mod fetch;
mod sources;

pub(crate) use donor::Donor;
pub(crate) use fetch::Action;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::peer_message::RepairResponse;
use super::raft_log::RaftLog;
use super::recovery::{applied_from_etcd, recover_log};
use super::{Config, Damage, NodeEvent, Recovered, older_peers};
use crate::error::Fatal;
use crate::state::Voters;
use crate::time::Time;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, Damaged, EntryId, LogEntry, LogStart};
use sources::Sources;

/// The maximum number of entries per request.
const REQUEST_ENTRIES_MAX: usize = 256;
/// The approximate maximum size of the entries in one reply.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The number of election timeouts for which a member without a state ignores peers that are behind its log.
const PATIENCE_TIMEOUTS: u32 = 3;

/// The state of a repair in progress.
#[derive(Debug)]
pub(crate) struct Repair {
    recovered: Recovered,
    /// The start of the repair, while the member has no state.
    lost_since: Option<Time>,
    /// The removed members as far as they are known, while the member has no state.
    removed: BTreeSet<MemberId>,
    missing: BTreeMap<Index, Damaged>,
    had_damaged_entries: bool,
    /// For each missing index, the voters in a later term that lack the entry.
    absent: BTreeMap<Index, BTreeSet<MemberId>>,
    /// Whether the log file still contains discarded entries.
    truncation_due: bool,
    entries: usize,
    bytes: usize,
    /// The time at which the next peer is asked if no reply arrives.
    due: Time,
    /// The peer that was asked last.
    last_peer: MemberId,
    /// The number of consecutive replies that brought no progress.
    empty_replies: usize,
    sources: Sources,
    started: Time,
    /// The time of the next report to the operator.
    next_report: Time,
}

impl Repair {
    pub(crate) fn new(recovered: Recovered, damage: Option<&Damage>, now: Time) -> Self {
        let removed = match damage {
            Some(Damage::Lost { removed, .. }) => Some(removed.clone()),
            Some(Damage::Gone | Damage::ReadOnly) | None => None,
        };
        let mut repair = Self {
            recovered: Recovered::default(),
            lost_since: removed.is_some().then_some(now),
            removed: removed.unwrap_or_default(),
            missing: BTreeMap::new(),
            had_damaged_entries: !recovered.damaged.is_empty(),
            absent: BTreeMap::new(),
            truncation_due: false,
            entries: 0,
            bytes: 0,
            due: now,
            last_peer: MemberId::NONE,
            empty_replies: 0,
            sources: Sources::default(),
            started: now,
            next_report: now,
        };
        repair.set_log(recovered);
        repair
    }

    /// Returns the entries that are still missing.
    pub(crate) fn missing(&self) -> impl Iterator<Item = &Damaged> {
        self.missing.values()
    }

    /// Returns whether a peer is known to be removed although this member has no state.
    pub(crate) fn knows_removal_of(&self, peer: MemberId) -> bool {
        self.removed.contains(&peer)
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.lost_since.is_some() || !self.missing.is_empty()
    }

    /// Returns whether the state at `position` supplies something that is missing, and agrees with the entries
    /// known to be committed.
    pub(crate) fn wants(&self, position: LogStart) -> bool {
        let LogStart { index, term } = position;
        let Recovered { log_start, hard_state, .. } = self.recovered;
        let helps = match self.lost_since {
            Some(_) => index >= self.state_index_min(),
            None => self.covered(index).is_some(),
        };
        helps
            && older_peers::has_history(term)
            && (index > hard_state.commit || index <= log_start.index || self.term(index) == Some(term))
    }

    /// Returns the log that Raft uses during the repair. It is empty and starts at the backend's applied
    /// position.
    pub(crate) fn interim_log(&self, applied: LogStart, voters: Voters) -> RaftLog {
        let mut hard_state = self.recovered.hard_state;
        hard_state.commit = applied.index;
        RaftLog::new(applied, Vec::new(), hard_state, voters, applied)
    }

    /// Returns the append that removes the discarded entries from the log file. It rewrites the last kept
    /// entry, which truncates everything after it.
    pub(crate) fn take_truncation(&mut self) -> Option<Append> {
        std::mem::take(&mut self.truncation_due).then(|| {
            let last = self.recovered.entries.last().cloned();
            let log_start = last.is_none().then_some(self.recovered.log_start);
            Append { log_start, entries: last.into_iter().collect(), ..Append::default() }
        })
    }

    /// Continues after a peer's state at `applied` has replaced the backend, as a restart with that backend would.
    /// Returns an append that must be written first, if any.
    pub(crate) fn resume(&mut self, applied: LogStart) -> Result<Option<Append>, Fatal> {
        let damaged = std::mem::take(&mut self.missing).into_values().collect();
        let mut log = Recovered { damaged, ..std::mem::take(&mut self.recovered) };
        log.promised = log.last().unmet([log.promised, Some(applied)]);
        let (log, first_append) = recover_log(log, applied)?;
        self.set_log(log);
        (self.lost_since, self.removed, self.sources) = (None, BTreeSet::new(), Sources::default());
        Ok(first_append)
    }

    /// Ends the repair. Returns the log for Raft, and an event if entries were damaged.
    pub(crate) fn finish(self, applied: LogStart, voters: Voters) -> (RaftLog, Option<NodeEvent>) {
        assert!(!self.is_incomplete() && !self.truncation_due, "Raft starts with a whole log");
        let Recovered { log_start, hard_state, entries, .. } = self.recovered;
        let log = RaftLog::new(log_start, entries, hard_state, voters, applied);
        assert!(log.last() >= hard_state.commit, "committed entries are intact");
        let event = NodeEvent::LogRepaired { entries: self.entries, bytes: self.bytes };
        (log, self.had_damaged_entries.then_some(event))
    }

    fn set_log(&mut self, mut recovered: Recovered) {
        let damaged = std::mem::take(&mut recovered.damaged);
        self.missing = damaged.into_iter().map(|damaged| (damaged.id.index, damaged)).collect();
        self.recovered = recovered;
    }

    /// Returns the first missing index if a state applied up to `applied` covers it.
    fn covered(&self, applied: Index) -> Option<Index> {
        self.missing.keys().next().copied().filter(|first| *first <= applied)
    }

    /// Returns whether the log has never had an entry that a peer has seen.
    pub(crate) fn is_blank(&self, config: &Config) -> bool {
        older_peers::is_blank_log(&self.recovered, config)
    }

    /// Returns an intact, committed command if an entry may be discarded.
    fn witness(&self) -> Option<&LogEntry> {
        self.missing.last_key_value().filter(|(index, _)| **index > self.recovered.hard_state.commit)?;
        older_peers::witness(&self.recovered, |entry| {
            entry.data.len() < REPLY_BYTES_MAX / 2 && !self.missing.contains_key(&entry.index)
        })
    }

    /// Returns the lowest applied index of a state that the log continues.
    fn state_index_min(&self) -> Index {
        let Recovered { log_start, hard_state, entries, .. } = &self.recovered;
        (log_start.index + applied_from_etcd(entries, hard_state.commit) as u64).max(Index(1))
    }

    /// Returns the applied index that a member without a state asks for.
    fn state_index_wanted(&self, now: Time, election_timeout: Duration) -> Option<Index> {
        let is_patient = now.since(self.lost_since?) < election_timeout * PATIENCE_TIMEOUTS;
        let last = self.recovered.entries.last().filter(|_| is_patient);
        Some(self.state_index_min().max(last.map_or(Index::ZERO, |entry| entry.index)))
    }

    fn term(&self, index: Index) -> Option<Term> {
        self.entry(index).map(|entry| entry.term)
    }

    /// Returns an entry if it is intact and known to be committed.
    pub(crate) fn committed(&self, index: Index) -> Option<&LogEntry> {
        let is_usable = index <= self.recovered.hard_state.commit && !self.missing.contains_key(&index);
        self.entry(index).filter(|_| is_usable)
    }

    fn entry(&self, index: Index) -> Option<&LogEntry> {
        let position = index.checked_since(self.recovered.log_start.index + 1)?;
        self.recovered.entries.get(usize::try_from(position).ok()?)
    }

    fn entry_mut(&mut self, index: Index) -> Option<&mut LogEntry> {
        let position = index.checked_since(self.recovered.log_start.index + 1)?;
        self.recovered.entries.get_mut(usize::try_from(position).ok()?)
    }

    /// Discards an uncommitted entry and all entries after it.
    fn discard_from(&mut self, index: Index) {
        assert!(index > self.recovered.hard_state.commit, "committed entries must not be discarded");
        self.recovered.entries.retain(|entry| entry.index < index);
        self.missing.split_off(&index);
        self.truncation_due = true;
    }

    /// Returns the response for a requested entry while this member's own log is under repair.
    fn response(&self, id: EntryId) -> Option<RepairResponse> {
        let Recovered { log_start, entries, .. } = &self.recovered;
        let position = usize::try_from(id.index.checked_since(log_start.index + 1)?).ok()?;
        match entries.get(position) {
            Some(entry) if entry.term == id.term => {
                (!self.missing.contains_key(&id.index)).then(|| RepairResponse::Have(entry.clone()))
            }
            _ => self.recovered.promised.is_none().then_some(RepairResponse::Absent(id.index)),
        }
    }
}
