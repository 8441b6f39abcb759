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
//! A member that has lost its database (see `damage`) fetches a state in the same way, before any entry. It
//! asks for a state that covers its whole log, and therefore everything that it has applied. Its peers may be
//! unable to commit that far without it. After a while it therefore accepts any state that its log continues,
//! and applies the rest from the log.
//!
//! An index and a term identify an entry or a state only within one history, and a peer that lost its data directory
//! has begun another. Such a peer neither offers a state nor reports an absence. Older releases do both, so this member
//! checks too: it refuses an initial state, and counts no absence from a peer that lacks a committed command. The
//! driver refuses a state whose membership lacks this member.
//!
//! Invariant: Raft starts with every entry that this member acknowledged, except entries known to be
//! uncommitted. When in doubt, the member waits and logs what it is waiting for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::amnesia::BOOTSTRAP_TERM;
use super::consensus::Consensus;
use super::peer_message::{PeerMessage, RepairResponse};
use super::raft_log::RaftLog;
use super::repair_source::Sources;
use super::snapshot::{applied_from_etcd, recover_log};
use super::{Node, NodeEvent, Output, Recovered};
use crate::error::Fatal;
use crate::planted::{self, Bug};
use crate::state::Voters;
use crate::time::Time;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, Damaged, EntryId, LogEntry, LogStart};

/// The maximum number of entries per request.
const REQUEST_ENTRIES_MAX: usize = 256;
/// The approximate maximum size of the entries in one reply.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The interval at which an unavailable entry is reported to the operator.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The number of election timeouts for which a member without a state ignores peers that are behind its log.
const PATIENCE_TIMEOUTS: u32 = 3;

/// The state of a repair in progress.
#[derive(Debug)]
pub(super) struct Repair {
    recovered: Recovered,
    /// The start of the repair, while the member has no state.
    lost_since: Option<Time>,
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
    /// The time of the next report to the operator.
    next_report: Time,
}

impl Repair {
    pub(super) fn new(recovered: Recovered, lacks_state: bool, now: Time) -> Self {
        let mut repair = Self {
            recovered: Recovered::default(),
            lost_since: lacks_state.then_some(now),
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
            next_report: now,
        };
        repair.set_log(recovered);
        repair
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

    /// Returns whether the log has an entry of an elected leader, or starts after such an entry.
    fn has_history(&self) -> bool {
        self.recovered.last().term > BOOTSTRAP_TERM
    }

    /// Returns an intact, committed command if an entry may be discarded. A peer that lacks this command may have
    /// lost its log, so that the absence of a later entry proves nothing.
    fn witness(&self) -> Option<&LogEntry> {
        let commit = self.recovered.hard_state.commit;
        self.missing.last_key_value().filter(|(index, _)| **index > commit)?;
        self.recovered.entries.iter().rfind(|entry| {
            entry.index <= commit
                && (1..REPLY_BYTES_MAX / 2).contains(&entry.data.len())
                && !self.missing.contains_key(&entry.index)
        })
    }

    /// Returns whether a reply shows that its sender lacks the witness. A sender that has compacted it says nothing.
    fn lacks_witness(&self, responses: &[RepairResponse]) -> bool {
        self.witness().is_some_and(|witness| {
            responses.iter().any(|response| match response {
                RepairResponse::Have(entry) => entry.index == witness.index && entry != witness,
                RepairResponse::Absent(index) => *index == witness.index,
            })
        })
    }

    fn is_incomplete(&self) -> bool {
        self.lost_since.is_some() || !self.missing.is_empty()
    }

    /// Returns the lowest applied index of a state that the log continues.
    fn state_index_min(&self) -> Index {
        if planted::on(Bug::RepairAcceptsOldState) {
            return Index(1);
        }
        let Recovered { log_start, hard_state, entries, .. } = &self.recovered;
        (log_start.index + applied_from_etcd(entries, hard_state.commit) as u64).max(Index(1))
    }

    /// Returns the applied index that a member without a state asks for.
    fn state_index_wanted(&self, now: Time, election_timeout: Duration) -> Option<Index> {
        let is_patient = now.since(self.lost_since?) < election_timeout * PATIENCE_TIMEOUTS;
        let last =
            self.recovered.entries.last().filter(|_| is_patient && !planted::on(Bug::RepairAcceptsOldState));
        Some(self.state_index_min().max(last.map_or(Index::ZERO, |entry| entry.index)))
    }

    /// Returns whether the state at `position` supplies something that is missing, and agrees with the entries
    /// known to be committed.
    pub(super) fn wants(&self, position: LogStart) -> bool {
        let LogStart { index, term } = position;
        let Recovered { log_start, hard_state, .. } = self.recovered;
        let helps = match self.lost_since {
            Some(_) => index >= self.state_index_min(),
            None => self.covered(index).is_some(),
        };
        // A restored member and a wiped member start at the same position, with different data.
        helps
            && term > BOOTSTRAP_TERM
            && (index > hard_state.commit || index <= log_start.index || self.term(index) == Some(term))
    }

    fn term(&self, index: Index) -> Option<Term> {
        let position = index.checked_since(self.recovered.log_start.index + 1)?;
        self.recovered.entries.get(usize::try_from(position).ok()?).map(|entry| entry.term)
    }

    /// Returns the log that Raft uses during the repair. It is empty and starts at the backend's applied
    /// position.
    pub(super) fn interim_log(&self, applied: LogStart, voters: Voters) -> RaftLog {
        let mut hard_state = self.recovered.hard_state;
        hard_state.commit = applied.index;
        RaftLog::new(applied, Vec::new(), hard_state, voters, applied)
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

    /// Returns the append that removes the discarded entries from the log file. It rewrites the last kept
    /// entry, which truncates everything after it.
    fn take_truncation(&mut self) -> Option<Append> {
        std::mem::take(&mut self.truncation_due).then(|| {
            let last = self.recovered.entries.last().cloned();
            let log_start = last.is_none().then_some(self.recovered.log_start);
            Append { log_start, entries: last.into_iter().collect(), ..Append::default() }
        })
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

impl Node {
    pub(super) fn next_repair(&self) -> Option<Time> {
        self.repair.as_ref().filter(|repair| repair.is_incomplete()).map(|repair| repair.due)
    }

    /// Returns whether the log or the database needs a repair, in which case this member takes no part in Raft yet.
    pub fn is_repairing(&self) -> bool {
        self.repair.is_some()
    }

    /// Returns whether this member runs on an empty state in place of its damaged database.
    pub(super) fn lacks_state(&self) -> bool {
        self.repair.as_ref().is_some_and(|repair| repair.lost_since.is_some())
    }

    pub(super) fn report_damage(&mut self) {
        let Some(repair) = &self.repair else { return };
        let events: Vec<_> = repair.missing.values().cloned().map(NodeEvent::LogEntryDamaged).collect();
        events.into_iter().for_each(|event| self.event(event));
    }

    /// Makes the next repair request due immediately, because another peer has connected.
    pub(super) fn retry_repair_now(&mut self) {
        if let Some(repair) = &mut self.repair {
            repair.due = self.now;
        }
    }

    /// Sends a repair request to the next connected peer when it is due. If no peer is connected, the
    /// transport may not have dialed yet, so all peers are candidates.
    pub(super) fn drive_repair(&mut self) {
        let now = self.now;
        let Some(repair) = self.repair.as_mut().filter(|repair| repair.is_incomplete()) else { return };
        if repair.due > now {
            return;
        }
        repair.due = now + self.config.heartbeat;
        if self.snapshots.installing.is_some() {
            return;
        }
        let wanted = repair.state_index_wanted(now, self.config.election_timeout());
        let mut peers: BTreeSet<MemberId> = self.peers.keys().copied().collect();
        if wanted.is_some() {
            // The membership may be lost or outdated, but the peers know this member and connect to it.
            peers.extend(self.connected.keys());
        } else if peers.iter().any(|id| self.connected.contains_key(id)) {
            peers.retain(|id| self.connected.contains_key(id));
        }
        let next = peers.iter().find(|id| **id > repair.last_peer).or(peers.first());
        repair.last_peer = next.copied().unwrap_or(MemberId::NONE);
        let (next, mut unavailable) = (repair.last_peer, None);
        let entries = if let Some(index) = wanted {
            let waits =
                repair.lost_since.is_some_and(|since| now.since(since) >= self.config.election_timeout());
            if waits && !repair.sources.is_available(now) && repair.next_report <= now {
                repair.next_report = now + REPORT_INTERVAL;
                unavailable = Some(NodeEvent::StateUnavailable { index: repair.state_index_min() });
            }
            // No member has this entry, so every release that has applied the index offers its state.
            vec![EntryId { index, term: Term::MAX }]
        } else {
            let witness = repair.witness().map(|entry| EntryId { index: entry.index, term: entry.term });
            let missing = repair.missing.values().map(|damaged| damaged.id);
            witness.into_iter().chain(missing).take(REQUEST_ENTRIES_MAX).collect()
        };
        unavailable.into_iter().for_each(|event| self.event(event));
        self.send(next, &PeerMessage::RepairRequest { entries });
    }

    pub(super) fn handle_repair_request(&mut self, from: MemberId, entries: Vec<EntryId>) {
        let mut bytes = 0;
        let mut responses = Vec::new();
        let mut offers = false;
        let LogStart { index: applied, term: applied_term } = self.state.applied();
        let has_history =
            self.repair.as_ref().map_or(self.consensus.last_term() > BOOTSTRAP_TERM, Repair::has_history);
        for id in entries.into_iter().take(REQUEST_ENTRIES_MAX) {
            let response = match &self.repair {
                Some(repair) => repair.response(id),
                None => self.repair_response(id),
            };
            if let Some(RepairResponse::Have(entry)) = &response {
                bytes += entry.size();
            }
            offers |= !matches!(response, Some(RepairResponse::Have(_))) && id.index <= applied;
            responses.extend(response.filter(|_| has_history));
            if bytes >= REPLY_BYTES_MAX {
                break;
            }
        }
        if offers && applied_term > BOOTSTRAP_TERM {
            self.send(from, &PeerMessage::RepairOffer { applied });
        }
        let term = self.consensus.term();
        self.send(from, &PeerMessage::RepairReply { term, responses });
    }

    pub(super) fn handle_repair_offer(&mut self, from: MemberId, applied: Index) {
        let now = self.now;
        let Some(repair) = &mut self.repair else { return };
        let wanted = repair.state_index_wanted(now, self.config.election_timeout());
        let helps = wanted.map_or(repair.covered(applied).is_some(), |index| index <= applied);
        if helps
            && repair.sources.offer(from, now)
            && let Some(index) = wanted.filter(|_| self.snapshots.installing.is_none())
        {
            self.request_state(index);
        }
    }

    /// Asks the source for a state that has applied `index`, unless a transfer is in progress.
    fn request_state(&mut self, index: Index) {
        if let Some(source) = self.repair.as_mut().and_then(|repair| repair.sources.take_request(self.now)) {
            self.send(source, &PeerMessage::RepairState { index });
        }
    }

    pub(super) fn handle_transfer_started(&mut self, from: MemberId) {
        if let Some(repair) = &mut self.repair {
            repair.sources.transfer_started(from, self.now);
        }
    }

    pub(super) fn handle_transfer_ended(&mut self, from: MemberId) {
        if let Some(repair) = &mut self.repair {
            repair.sources.transfer_ended(from, self.now);
        }
    }

    /// Returns the response for a requested entry, or `None` if this member cannot be certain.
    fn repair_response(&self, id: EntryId) -> Option<RepairResponse> {
        let log = self.consensus.log();
        if id.index < log.first() {
            return None;
        }
        if !self.consensus.has_entry(id.index, id.term) {
            // The term in the reply is a promise only once it is durable, and Raft's term changes before its append is
            // emitted. A lost entry is not absent.
            let is_durable = self.append.durable == self.append.emitted && !self.consensus.has_ready();
            let is_certain = is_durable && self.promised().is_none();
            return is_certain.then_some(RepairResponse::Absent(id.index));
        }
        log.entry(id.index).map(|entry| RepairResponse::Have(entry.clone()))
    }

    pub(super) fn handle_repair_reply(&mut self, from: MemberId, term: Term, responses: Vec<RepairResponse>) {
        let voters = self.voters();
        let peers = self.peers.len();
        if self.snapshots.installing.is_some() || self.lacks_state() {
            return;
        }
        let Some(repair) = &mut self.repair else { return };
        let mut repaired = Vec::new();
        let mut discarded = Vec::new();
        let is_credible = voters.contains(&from) && !repair.lacks_witness(&responses);
        for response in responses {
            match response {
                RepairResponse::Have(entry) => {
                    let Some(damaged) = repair.missing.get(&entry.index).filter(|one| one.is(&entry)) else {
                        continue;
                    };
                    repaired.push((damaged.clone(), entry.clone()));
                    repair.missing.remove(&entry.index);
                    repair.entries += 1;
                    repair.bytes += entry.data.len();
                    let slot = repair.entry_mut(entry.index);
                    *slot.expect("a missing entry has a placeholder in the log") = entry;
                }
                RepairResponse::Absent(index) => {
                    let hard_state = repair.recovered.hard_state;
                    let counts = repair.missing.contains_key(&index) && is_credible;
                    if !counts || index <= hard_state.commit || term <= hard_state.term {
                        continue;
                    }
                    let absent = repair.absent.entry(index).or_default();
                    absent.insert(from);
                    if absent.len() > voters.len() / 2 {
                        discarded.push(repair.missing[&index].id);
                        repair.discard_from(index);
                    }
                }
            }
        }
        let progressed = !repaired.is_empty() || !discarded.is_empty();
        repair.empty_replies = if progressed { 0 } else { repair.empty_replies + 1 };
        let has_source = repair.sources.is_available(self.now);
        if repair.empty_replies < peers {
            repair.due = self.now;
        } else if let Some(&index) = repair.missing.keys().next().filter(|_| has_source) {
            self.request_state(index);
        } else if repair.next_report <= self.now {
            repair.next_report = self.now + REPORT_INTERVAL;
            let stuck = repair.missing.values().next().cloned();
            stuck.into_iter().for_each(|damaged| self.event(NodeEvent::LogEntryUnavailable(damaged)));
        }
        for id in discarded {
            self.event(NodeEvent::LogEntryDiscarded { index: id.index, term: id.term });
        }
        if !repaired.is_empty() {
            self.append.emitted += 1;
            self.emit(Output::Repair { seq: self.append.emitted, entries: repaired });
        }
        self.finish_repair();
    }

    /// Continues the repair after a peer's state has replaced the backend, as a restart with that backend
    /// would.
    pub(super) fn resume_repair_after_snapshot(&mut self) -> Result<(), Fatal> {
        let Some(mut repair) = self.repair.take() else { return Ok(()) };
        let applied = self.state.applied();
        let damaged = std::mem::take(&mut repair.missing).into_values().collect();
        let mut log = Recovered { damaged, ..std::mem::take(&mut repair.recovered) };
        if repair.lost_since.take().is_some() {
            self.publish_auth(self.state.auth_state());
            if planted::on(Bug::RepairForgetsVote) {
                log.hard_state.vote = MemberId::NONE;
            }
            if planted::on(Bug::RepairDropsLog) {
                log = Recovered { hard_state: log.hard_state, ..Recovered::default() };
            }
        }
        log.promised = log.last().unmet([log.promised, Some(applied)]);
        let (log, first_append) = recover_log(log, applied)?;
        repair.set_log(log);
        repair.sources = Sources::default();
        let log = repair.interim_log(applied, self.state.voters().clone());
        self.consensus = Consensus::new(&self.config, log, applied.index)?;
        self.repair = Some(repair);
        if let Some(append) = first_append {
            self.write_log(append);
        }
        self.finish_repair();
        Ok(())
    }

    /// Starts Raft once every entry is intact and durable, and the discarded entries are gone from the log.
    pub(super) fn finish_repair(&mut self) {
        let complete = self.repair.as_mut().filter(|repair| !repair.is_incomplete());
        if let Some(append) = complete.and_then(Repair::take_truncation) {
            self.write_log(append);
        }
        let durable = self.append.durable == self.append.emitted;
        let Some(repair) = self.repair.take_if(|repair| !repair.is_incomplete() && durable) else { return };
        if let Err(fatal) = self.start_raft(repair) {
            self.fail(fatal);
        }
    }

    fn start_raft(&mut self, repair: Repair) -> Result<(), Fatal> {
        let Recovered { log_start, hard_state, entries, .. } = repair.recovered;
        let (applied, voters) = (self.state.applied(), self.consensus.log().voters().clone());
        let log = RaftLog::new(log_start, entries, hard_state, voters, applied);
        assert!(log.last() >= hard_state.commit, "committed entries are intact");
        self.consensus = Consensus::new(&self.config, log, applied.index)?;
        self.first_election();
        if repair.had_damaged_entries {
            self.event(NodeEvent::LogRepaired { entries: repair.entries, bytes: repair.bytes });
        }
        Ok(())
    }
}
