//! Reconciles the backend with the log at startup, and catches up a member that is too far behind for the
//! log.
//!
//! A snapshot consists of the rows of an immutable view, which the drivers transfer directly. Raft's snapshot
//! message is only the header. The receiver builds a second backend next to its own, and swaps them
//! atomically once Raft has accepted the header. The log records the snapshot's position as promised before the
//! swap, and as its new start afterwards. A crash in between leaves a backend that is ahead of the log, and the
//! promise proves the reason.
//!
//! Invariant: no entry is applied between Raft's acceptance of a snapshot and the swap.

use std::collections::{BTreeMap, BTreeSet};

use super::peer_message::PeerMessage;
use super::raft_types::{RaftMessage, SnapshotPosition};
use super::retention::CatchingUp;
use super::{Node, NodeEvent, Output, Recovered};
use crate::backend::Size;
use crate::command::{Command, CommandId};
use crate::error::{Error, Fatal};
use crate::mvcc::StoreView;
use crate::planted::{self, Bug};
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, LOST_LOG_ADVICE, LogEntry, LogStart};

/// Reconciles the recovered log with the backend's applied position. Returns the log to start from, and an
/// append that must be written first, if any.
pub(super) fn recover_log(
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
    let installed =
        term_at_applied.is_none_or(|term| term != applied.term && !planted::on(Bug::RecoveryKeepsConflict));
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
pub(super) fn check_age(applied: LogStart, log_start: LogStart) -> Result<(), Fatal> {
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
pub(super) fn applied_from_etcd(entries: &[LogEntry], applied: Index) -> usize {
    let is_translated =
        |entry: &LogEntry| Command::decode(&entry.data).is_ok_and(|command| command.id == CommandId::ETCD);
    let prefix = entries
        .iter()
        .take_while(|entry| entry.index <= applied && (entry.data.is_empty() || is_translated(entry)));
    let count = prefix.count();
    if entries[..count].iter().all(|entry| entry.data.is_empty()) { 0 } else { count }
}

/// The snapshot transfers in both directions.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    next_view: u64,
    pub(super) views: BTreeMap<u64, StoreView>,
    /// Set while the driver swaps backends. Nothing is appended or applied meanwhile.
    pub(super) installing: Option<SnapshotInstall>,
    /// The ready number that must be durable before Raft is given the new applied index.
    persisting: Option<u64>,
    /// The members that are receiving this member's state for a repair.
    repairing: BTreeSet<MemberId>,
    pub(super) catching_up: CatchingUp,
}

impl Snapshots {
    /// Returns whether a snapshot was accepted but not yet reported to Raft as durable. Raft must not
    /// campaign meanwhile.
    pub(super) fn is_replacing_state(&self) -> bool {
        self.installing.is_some() || self.persisting.is_some()
    }
}

#[derive(Debug)]
pub(super) struct SnapshotInstall {
    index: Index,
    /// The append that must be durable before the swap, until it is.
    promise: Option<u64>,
    /// Raft's pending work, unless the snapshot is for a repair.
    ready: Option<SnapshotReady>,
}

#[derive(Debug)]
struct SnapshotReady {
    number: u64,
    append: Append,
    held: Vec<RaftMessage>,
}

impl Node {
    /// Pins a view of the current state for the driver to read, and returns its ID.
    pub(super) fn pin_view(&mut self) -> u64 {
        self.snapshots.next_view += 1;
        let view = self.snapshots.next_view;
        self.snapshots.views.insert(view, self.state.pin());
        view
    }

    /// Sends the snapshot that Raft requested. It contains the current state, which is at least as new as
    /// Raft's request.
    pub(super) fn send_snapshot(&mut self, mut message: RaftMessage) {
        let to = message.to;
        let LogStart { index, term } = self.state.applied();
        let voters = self.consensus.log().voters().clone();
        let requested = message.snapshot.replace(SnapshotPosition { index, term, voters });
        // Raft continues after the snapshot that it requested.
        self.snapshots.catching_up.begin(to, requested.map_or(index, |position| position.index));
        self.send_state(to, &PeerMessage::Raft(message));
    }

    fn send_state(&mut self, to: MemberId, header: &PeerMessage) {
        let view = self.pin_view();
        self.event(NodeEvent::SnapshotSending { to, index: self.state.applied().index });
        self.emit(Output::SendSnapshot { to, view, header: header.encode() });
    }

    /// Sends the state to a member that cannot repair an entry, with one transfer at a time per member.
    pub(super) fn handle_repair_state(&mut self, from: MemberId, index: Index) {
        let applied = self.state.applied();
        if applied.index < index || self.snapshots.installing.is_some() {
            return;
        }
        if self.snapshots.repairing.insert(from) {
            let LogStart { index, term } = applied;
            self.send_state(from, &PeerMessage::RepairSnapshot { index, term });
        }
    }

    pub(super) fn handle_snapshot_sent(&mut self, to: MemberId, ok: bool) {
        if !ok && planted::on(Bug::SnapshotFailureIgnored) {
            return;
        }
        if self.snapshots.repairing.remove(&to) {
            return;
        }
        if !ok {
            self.snapshots.catching_up.end(to);
        }
        self.consensus.report_snapshot(to, ok);
    }

    pub(super) fn handle_snapshot_received(&mut self, from: MemberId, header: &[u8]) {
        let accepted = match PeerMessage::decode(header) {
            _ if self.snapshots.installing.is_some() || self.consensus.has_snapshot() => false,
            Some(PeerMessage::Raft(message)) if self.repair.is_none() => self.step_snapshot(from, message),
            Some(PeerMessage::RepairSnapshot { index, term }) => self.install_state(index, term),
            _ => false,
        };
        if !accepted {
            self.emit(Output::DiscardSnapshot);
        }
    }

    /// Accepts a peer's state in place of missing entries or a lost state, if it is still needed.
    fn install_state(&mut self, index: Index, term: Term) -> bool {
        let wanted = self.repair.as_ref().is_some_and(|repair| repair.wants(LogStart { index, term }));
        if wanted {
            self.begin_install(LogStart { index, term }, None);
        }
        wanted
    }

    /// Passes a snapshot message to Raft and returns whether Raft accepts the snapshot.
    fn step_snapshot(&mut self, from: MemberId, message: RaftMessage) -> bool {
        if message.from != from || message.to != self.config.member_id || !message.is_snapshot() {
            return false;
        }
        self.consensus.step(message);
        if self.consensus.has_snapshot() {
            // The crate has already taken the snapshot's voters. An older membership change would overwrite them.
            self.apply_queue.clear();
        }
        self.consensus.has_snapshot()
    }

    /// Has the driver swap the backend after Raft accepted a snapshot, while all other work waits. The append
    /// with the log's new start is written afterwards.
    pub(super) fn install_snapshot(&mut self, number: u64, append: Append, held: Vec<RaftMessage>) {
        let Some(start) = append.log_start else { return };
        self.begin_install(start, Some(SnapshotReady { number, append, held }));
    }

    fn begin_install(&mut self, position: LogStart, ready: Option<SnapshotReady>) {
        self.write_log(Append { promised: Some(position), ..Append::default() });
        let promise = Some(self.append.emitted);
        self.snapshots.installing = Some(SnapshotInstall { index: position.index, promise, ready });
    }

    /// Has the driver swap the backend once the log has recorded the snapshot's position.
    pub(super) fn install_when_promised(&mut self) {
        let durable = self.append.durable;
        let installing = self.snapshots.installing.as_mut();
        if installing.and_then(|installing| installing.promise.take_if(|seq| *seq <= durable)).is_some() {
            self.emit(Output::InstallSnapshot);
        }
    }

    pub(super) fn handle_snapshot_installed(&mut self, size: Size) {
        let Some(installing) = self.snapshots.installing.take() else { return };
        self.size = size;
        let SnapshotInstall { index, ready, .. } = installing;
        if let Err(fatal) = self.adopt_backend(index) {
            return self.fail(fatal);
        }
        match ready {
            Some(SnapshotReady { number, append, held }) => {
                self.snapshots.persisting = Some(number);
                self.emit_append(number, append, held);
            }
            None => {
                if let Err(fatal) = self.resume_repair_after_snapshot() {
                    return self.fail(fatal);
                }
            }
        }
        self.event(NodeEvent::SnapshotInstalled { index });
    }

    fn adopt_backend(&mut self, index: Index) -> Result<(), Fatal> {
        let auth_changed = self.state.reopen(index)?;
        let applied = self.state.applied();
        if self.repair.is_none() {
            // A leader of release 0.2.0 may have announced wrong voters in the snapshot's header.
            self.consensus.set_voters(self.state.voters())?;
        }
        self.handle_skipped_entries(applied.term);
        self.flush.reset(applied.index);
        self.hashing.forget();
        if auth_changed {
            self.publish_auth(self.state.auth_state());
        }
        self.update_peers();
        self.recheck_v2_waiters()?;
        self.watch.handle_restore(&self.state.store().view());
        if self.state.is_migrating() {
            self.watch.revoke(&|_, _| Err(Error::Migrating));
        }
        self.finish_compaction_requests();
        Ok(())
    }

    /// Handles the appends up to this ready number becoming durable.
    pub(super) fn snapshots_persisted(&mut self, number: u64) {
        if self.snapshots.persisting.take_if(|waiting| *waiting <= number).is_some() {
            self.consensus.applied(self.state.applied());
        }
    }
}
