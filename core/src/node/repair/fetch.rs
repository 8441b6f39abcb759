//! The requests of a member under repair, and its handling of the replies.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{REQUEST_ENTRIES_MAX, Repair};
use crate::cluster::quorum;
use crate::node::NodeEvent;
use crate::node::older_peers::{self, BLANK_MARK};
use crate::node::peer_message::{PeerMessage, RepairResponse};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Damaged, EntryId, LogEntry};

/// The interval at which an unavailable entry is reported to the operator. The first report waits as long, because a late peer,
/// a repeated offer or the next election settles most entries.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// What a repair asks of the node.
#[derive(Debug)]
pub(crate) enum Action {
    Report(NodeEvent),
    Send(MemberId, PeerMessage),
    /// Overwrite these damaged locations with their entries.
    Overwrite(Vec<(Damaged, LogEntry)>),
}

impl Repair {
    /// Returns the time of the next request, unless nothing is missing.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.is_incomplete().then_some(self.due)
    }

    /// Makes the next request due immediately, because another peer has connected.
    pub(crate) fn retry_now(&mut self, now: Time) {
        self.due = now;
    }

    /// Asks the next peer when a request is due, unless a state is being installed.
    pub(crate) fn ask(&mut self, replica: &Replica, peers: &Peers, is_installing: bool) -> Vec<Action> {
        let (now, timeout, mut actions) = (replica.now, replica.config.election_timeout(), Vec::new());
        if self.next_deadline().is_none_or(|due| due > now) {
            return actions;
        }
        self.due = now + replica.config.heartbeat;
        if is_installing {
            return actions;
        }
        self.last_peer = self.next_peer(peers);
        let entries = if let Some(index) = self.state_index_wanted(now, timeout) {
            let waits = self.lost_since.is_some_and(|since| now.since(since) >= timeout);
            if waits && !self.sources.is_available(now) && self.take_report(now) {
                actions.push(Action::Report(NodeEvent::StateUnavailable { index: self.state_index_min() }));
            }
            // No member has this entry, so every release that has applied the index offers its state.
            vec![EntryId { index, term: if self.is_blank(&replica.config) { BLANK_MARK } else { Term::MAX } }]
        } else {
            let witness = self.witness().map(|entry| EntryId { index: entry.index, term: entry.term });
            let missing = self.missing.values().map(|damaged| damaged.id);
            witness.into_iter().chain(missing).take(REQUEST_ENTRIES_MAX).collect()
        };
        actions.push(Action::Send(self.last_peer, PeerMessage::RepairRequest { entries }));
        actions
    }

    /// Returns the next connected peer. If no peer is connected, the transport may not have dialed yet, so all peers
    /// are candidates.
    fn next_peer(&self, peers: &Peers) -> MemberId {
        let mut candidates: BTreeSet<MemberId> = peers.ids().collect();
        let is_connected = |id: &MemberId| peers.connected_since(*id).is_some();
        if self.lost_since.is_some() {
            // The membership may be lost or outdated, but the peers know this member and connect to it.
            candidates.extend(peers.connected());
        } else if candidates.iter().any(is_connected) {
            candidates.retain(is_connected);
        }
        let next = candidates.iter().find(|id| **id > self.last_peer).or(candidates.first());
        next.copied().unwrap_or(MemberId::NONE)
    }

    /// Handles a peer's offer of its state. A member without a state asks for it at once.
    pub(crate) fn handle_offer(
        &mut self,
        replica: &Replica,
        from: MemberId,
        applied: Index,
        is_installing: bool,
    ) -> Vec<Action> {
        let wanted = self.state_index_wanted(replica.now, replica.config.election_timeout());
        let helps = wanted.map_or(self.covered(applied).is_some(), |index| index <= applied);
        let may_ask = helps && self.sources.offer(from, replica.now) && !is_installing;
        wanted
            .filter(|_| may_ask)
            .and_then(|index| self.request_state(index, replica.now))
            .into_iter()
            .collect()
    }

    /// Handles a peer's entries and absences. Once no peer has helped, the member asks for a state.
    pub(crate) fn handle_reply(
        &mut self,
        replica: &Replica,
        peers: &Peers,
        from: MemberId,
        term: Term,
        responses: Vec<RepairResponse>,
    ) -> Vec<Action> {
        assert!(self.lost_since.is_none(), "the voters are unknown without a state");
        let (now, voters, mut actions) = (replica.now, replica.voters(), Vec::new());
        let lacks_witness = self.witness().is_some_and(|witness| older_peers::lacks(witness, &responses));
        let is_credible = voters.contains(&from) && !lacks_witness;
        let (mut repaired, mut discarded) = (Vec::new(), Vec::new());
        for response in responses {
            match response {
                RepairResponse::Have(entry) => repaired.extend(self.restore(entry)),
                RepairResponse::Absent(index) if is_credible => {
                    discarded.extend(self.count_absence(index, from, term, voters.len()));
                }
                RepairResponse::Absent(_) => {}
            }
        }
        let has_progressed = !repaired.is_empty() || !discarded.is_empty();
        self.empty_replies = if has_progressed { 0 } else { self.empty_replies + 1 };
        let has_source = self.sources.is_available(now);
        if self.empty_replies < peers.ids().len() {
            self.due = now;
        } else if let Some(&index) = self.missing.keys().next().filter(|_| has_source) {
            actions.extend(self.request_state(index, now));
        } else if now.since(self.started) >= REPORT_INTERVAL && self.take_report(now) {
            actions.extend(
                self.missing().next().cloned().map(NodeEvent::LogEntryUnavailable).map(Action::Report),
            );
        }
        let events =
            discarded.into_iter().map(|EntryId { index, term }| NodeEvent::LogEntryDiscarded { index, term });
        actions.extend(events.map(Action::Report));
        actions.extend((!repaired.is_empty()).then_some(Action::Overwrite(repaired)));
        actions
    }

    /// Puts an entry in its place if it is a missing one, and returns it with its damaged location.
    fn restore(&mut self, entry: LogEntry) -> Option<(Damaged, LogEntry)> {
        self.missing.get(&entry.index).filter(|damaged| damaged.is(&entry))?;
        let damaged = self.missing.remove(&entry.index)?;
        self.entries += 1;
        self.bytes += entry.data.len();
        *self.entry_mut(entry.index).expect("a missing entry has a placeholder in the log") = entry.clone();
        Some((damaged, entry))
    }

    /// Counts a voter that lacks a missing entry. Discards and returns the entry once a quorum lacks it.
    fn count_absence(&mut self, index: Index, voter: MemberId, term: Term, voters: usize) -> Option<EntryId> {
        let (id, hard_state) = (self.missing.get(&index)?.id, self.recovered.hard_state);
        if index <= hard_state.commit || term <= hard_state.term {
            return None;
        }
        let absent = self.absent.entry(index).or_default();
        absent.insert(voter);
        (absent.len() >= quorum(voters)).then(|| {
            self.discard_from(index);
            id
        })
    }

    /// Asks the source for a state that has applied `index`, unless a transfer is in progress.
    fn request_state(&mut self, index: Index, now: Time) -> Option<Action> {
        Some(Action::Send(self.sources.take_request(now)?, PeerMessage::RepairState { index }))
    }

    pub(crate) fn transfer_started(&mut self, from: MemberId, now: Time) {
        self.sources.transfer_started(from, now);
    }

    pub(crate) fn transfer_ended(&mut self, from: MemberId, now: Time) {
        self.sources.transfer_ended(from, now);
    }

    /// Returns whether the next report to the operator is due, and then schedules another.
    fn take_report(&mut self, now: Time) -> bool {
        let is_due = self.next_report <= now;
        if is_due {
            self.next_report = now + REPORT_INTERVAL;
        }
        is_due
    }
}
