//! Log entries whose bytes rotted, fetched again from other members (CTRL, FAST'18, section 3.4).
//!
//! The log still knows which entries they were, so any member's copy with the same term, index and
//! checksum is the one that is missing. Until every entry is whole and durable again this member takes
//! no part in Raft: it neither votes nor campaigns, acknowledges nothing and confirms no read, as if it
//! had not started yet. It does answer the same question of others, from what is whole.
//!
//! An entry that nobody has may never have been committed. It is left out only when a quorum of the
//! other voters lacks it and each of them is in a later term than this member has ever been in: no
//! leader that counted on this member's copy can complete a quorum without them any more. The log forgets it
//! durably before Raft starts: at the next start that quorum may not be there to say so again.
//!
//! An entry that the others have applied and forgotten nobody can give, nor one in whose place they have
//! applied another. When nobody gave anything else either, one that has applied that much sends its state in
//! its place. Then this member is where a start would be that found this backend and this log (`recover_log`): what the state covers is needless, and what
//! follows it in the log stays if the log agrees with the state about the term there. If it does not, the
//! log has another entry in the place of a committed one, and nothing after that can ever be committed.
//!
//! Invariant: the entries that Raft starts from are the ones that this member acknowledged, or are
//! known not to be committed. In doubt it waits, and says for what.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::consensus::Consensus;
use super::peer_message::{PeerMessage, RepairResponse};
use super::raft_log::RaftLog;
use super::snapshot::recover_log;
use super::{Node, NodeEvent, Output, Recovered};
use crate::error::Fatal;
use crate::state::Voters;
use crate::time::Time;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, Damaged, EntryId, LogEntry, LogStart};

/// Entries asked for at a time.
const REQUEST_ENTRIES_MAX: usize = 256;
/// Bytes of entries in one answer, about.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// How often an operator is reminded of an entry that nobody has.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a member that has offered its state may be silent until another one is asked for it.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);

/// A log that is not whole yet.
#[derive(Debug)]
pub(super) struct Repair {
    recovered: Recovered,
    missing: BTreeMap<Index, Damaged>,
    /// Voters in a later term that lack an entry.
    absent: BTreeMap<Index, BTreeSet<MemberId>>,
    /// The log's file still has what was left out.
    truncation_due: bool,
    entries: usize,
    bytes: usize,
    /// When the next member is asked if nothing is heard.
    due: Time,
    /// The member that was asked last.
    last_peer: MemberId,
    /// Answers in a row that brought nothing.
    empty_replies: usize,
    /// Who can send its state instead, and when it last said so.
    offer: Option<(MemberId, Time)>,
    /// When an operator is told again.
    next_report: Time,
}

impl Repair {
    pub(super) fn new(recovered: Recovered, now: Time) -> Self {
        let mut repair = Self {
            recovered: Recovered::default(),
            missing: BTreeMap::new(),
            absent: BTreeMap::new(),
            truncation_due: false,
            entries: 0,
            bytes: 0,
            due: now,
            last_peer: 0,
            empty_replies: 0,
            offer: None,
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

    /// The first entry that is missing, if the state at `applied` stands for it.
    fn covered(&self, applied: Index) -> Option<Index> {
        self.missing.keys().next().copied().filter(|first| *first <= applied)
    }

    /// Whether the state at `position` helps, and agrees with what is known to be committed.
    pub(super) fn wants(&self, position: LogStart) -> bool {
        let LogStart { index, term } = position;
        let hard_state = self.recovered.hard_state;
        self.covered(index).is_some() && (index > hard_state.commit || self.term(index) == Some(term))
    }

    fn term(&self, index: Index) -> Option<Term> {
        let position = index.checked_sub(self.recovered.log_start.index + 1)?;
        self.recovered.entries.get(usize::try_from(position).ok()?).map(|entry| entry.term)
    }

    /// The log that Raft has until the repair is done: nothing but what the backend holds.
    pub(super) fn interim_log(&self, applied: LogStart, voters: Voters) -> RaftLog {
        let mut hard_state = self.recovered.hard_state;
        hard_state.commit = applied.index;
        RaftLog::new(applied, Vec::new(), hard_state, voters, applied)
    }

    fn entry_mut(&mut self, index: Index) -> Option<&mut LogEntry> {
        let position = index.checked_sub(self.recovered.log_start.index + 1)?;
        self.recovered.entries.get_mut(usize::try_from(position).ok()?)
    }

    /// Leaves out an entry that was never committed, and what follows it.
    fn discard_from(&mut self, index: Index) {
        assert!(index > self.recovered.hard_state.commit, "committed entries stay");
        self.recovered.entries.retain(|entry| entry.index < index);
        self.missing.split_off(&index);
        self.truncation_due = true;
    }

    /// What makes the log's file forget what was left out: the last entry that stays, which replaces itself
    /// and all that follows it.
    fn take_truncation(&mut self) -> Option<Append> {
        std::mem::take(&mut self.truncation_due).then(|| {
            let last = self.recovered.entries.last().cloned();
            let log_start = last.is_none().then_some(self.recovered.log_start);
            Append { log_start, entries: last.into_iter().collect(), hard_state: None }
        })
    }

    /// What this member can say of an entry while its own log is not whole.
    fn response(&self, id: EntryId) -> Option<RepairResponse> {
        let Recovered { log_start, entries, .. } = &self.recovered;
        let position = usize::try_from(id.index.checked_sub(log_start.index + 1)?).ok()?;
        match entries.get(position) {
            Some(entry) if entry.term == id.term => {
                (!self.missing.contains_key(&id.index)).then(|| RepairResponse::Have(entry.clone()))
            }
            _ => Some(RepairResponse::Absent(id.index)),
        }
    }
}

impl Node {
    pub(super) fn next_repair(&self) -> Option<Time> {
        self.repair.as_ref().filter(|repair| !repair.missing.is_empty()).map(|repair| repair.due)
    }

    /// Whether entries of its log are missing, so that it takes no part in Raft yet.
    pub fn is_repairing(&self) -> bool {
        self.repair.is_some()
    }

    pub(super) fn report_damage(&mut self) {
        let Some(repair) = &self.repair else { return };
        let events: Vec<_> = repair.missing.values().cloned().map(NodeEvent::LogEntryDamaged).collect();
        events.into_iter().for_each(|event| self.event(event));
    }

    /// Somebody more can be asked.
    pub(super) fn retry_repair_now(&mut self) {
        if let Some(repair) = &mut self.repair {
            repair.due = self.now;
        }
    }

    /// Asks the next member that can be reached, when it is time. If none can, it may be that nobody has
    /// tried: then any may be asked.
    pub(super) fn drive_repair(&mut self) {
        let now = self.now;
        let all = || self.peers.keys().copied();
        let mut peers: Vec<MemberId> = all().filter(|id| self.connected_to(*id)).collect();
        if peers.is_empty() {
            peers.extend(all());
        }
        let Some(repair) = self.repair.as_mut().filter(|repair| !repair.missing.is_empty()) else { return };
        if repair.due > now {
            return;
        }
        repair.due = now + self.config.heartbeat;
        if self.snapshots.installing.is_some() {
            return;
        }
        let next = peers.iter().find(|id| **id > repair.last_peer).or(peers.first());
        let Some(&next) = next else { return };
        repair.last_peer = next;
        let entries = repair.missing.values().take(REQUEST_ENTRIES_MAX).map(|damaged| damaged.id).collect();
        self.send(next, &PeerMessage::RepairRequest { entries });
    }

    pub(super) fn handle_repair_request(&mut self, from: MemberId, entries: Vec<EntryId>) {
        let mut bytes = 0;
        let mut responses = Vec::new();
        let mut offers = false;
        let applied = self.state.applied().index;
        for id in entries.into_iter().take(REQUEST_ENTRIES_MAX) {
            let response = match &self.repair {
                Some(repair) => repair.response(id),
                None => self.repair_response(id),
            };
            if let Some(RepairResponse::Have(entry)) = &response {
                bytes += entry.size();
            }
            offers |= !matches!(response, Some(RepairResponse::Have(_))) && id.index <= applied;
            responses.extend(response);
            if bytes >= REPLY_BYTES_MAX {
                break;
            }
        }
        if offers {
            self.send(from, &PeerMessage::RepairOffer { applied });
        }
        let term = self.consensus.term();
        self.send(from, &PeerMessage::RepairReply { term, responses });
    }

    pub(super) fn handle_repair_offer(&mut self, from: MemberId, applied: Index) {
        let now = self.now;
        let Some(repair) = &mut self.repair else { return };
        let other =
            repair.offer.filter(|(other, offered_at)| *other != from && now < *offered_at + OFFER_TIMEOUT);
        if other.is_none() && repair.covered(applied).is_some() {
            repair.offer = Some((from, now));
        }
    }

    /// What this member has in an entry's place; `None` when that is not to be said for certain.
    fn repair_response(&self, id: EntryId) -> Option<RepairResponse> {
        let log = self.consensus.log();
        if id.index < log.first() {
            return None;
        }
        if !self.consensus.has_entry(id.index, id.term) {
            // The term that goes with the answer is a promise only when it is durable.
            return (self.append.durable == self.append.emitted).then_some(RepairResponse::Absent(id.index));
        }
        log.entry(id.index).map(|entry| RepairResponse::Have(entry.clone()))
    }

    pub(super) fn handle_repair_reply(&mut self, from: MemberId, term: Term, responses: Vec<RepairResponse>) {
        let voters = self.voters();
        let peers = self.peers.len();
        if self.snapshots.installing.is_some() {
            return;
        }
        let Some(repair) = &mut self.repair else { return };
        let mut repaired = Vec::new();
        let mut discarded = Vec::new();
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
                    let counts = repair.missing.contains_key(&index) && voters.contains(&from);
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
        let offer = repair.offer.filter(|(_, offered_at)| self.now < *offered_at + OFFER_TIMEOUT);
        if repair.empty_replies < peers {
            repair.due = self.now;
        } else if let (Some((offers, _)), Some(&index)) = (offer, repair.missing.keys().next()) {
            // While it is on its way, to ask again changes nothing.
            self.send(offers, &PeerMessage::RepairState { index });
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

    /// The backend is that of another member now: goes on as a start from it and the log would.
    pub(super) fn resume_repair_after_snapshot(&mut self) -> Result<(), Fatal> {
        let Some(mut repair) = self.repair.take() else { return Ok(()) };
        let applied = self.state.applied();
        let damaged = std::mem::take(&mut repair.missing).into_values().collect();
        let log = Recovered { damaged, ..std::mem::take(&mut repair.recovered) };
        let (log, first_append) = recover_log(log, applied)?;
        repair.set_log(log);
        repair.offer = None;
        let log = repair.interim_log(applied, self.state.voters().clone());
        self.consensus = Consensus::new(&self.config, log, applied.index)?;
        self.repair = Some(repair);
        if let Some(append) = first_append {
            self.write_log(append);
        }
        self.finish_repair();
        Ok(())
    }

    /// Starts Raft when every entry is whole and durable, and nothing else is in the log.
    pub(super) fn finish_repair(&mut self) {
        let complete = self.repair.as_mut().filter(|repair| repair.missing.is_empty());
        if let Some(append) = complete.and_then(Repair::take_truncation) {
            self.write_log(append);
        }
        let durable = self.append.durable == self.append.emitted;
        let Some(repair) = self.repair.take_if(|repair| repair.missing.is_empty() && durable) else { return };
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
        self.event(NodeEvent::LogRepaired { entries: repair.entries, bytes: repair.bytes });
        Ok(())
    }
}
