//! Processes Raft's work: emits appends and messages, and applies committed entries.
//!
//! Acknowledgements and vote requests that depend on an append are held until that append is durable. Each
//! batch of Raft's work is tied to an append. A batch with nothing to persist waits for the preceding append.
//!
//! A heartbeat response promises nothing about the disk and is not held. Otherwise a leader would lose its quorum
//! whenever the followers' syncs take longer than an election timeout.

use std::collections::VecDeque;

use super::consensus::Ready;
use super::raft_types::RaftMessage;
use super::{Node, NodeEvent, Output, Role};
use crate::planted::{self, Bug};
use crate::types::MemberId;
use crate::wal::{Append, LogEntry};

/// The work that waits for appends to become durable.
#[derive(Debug, Default)]
pub(super) struct Appends {
    /// The sequence number of the last emitted append.
    pub(super) emitted: u64,
    /// The sequence number of the last durable append.
    pub(super) durable: u64,
    /// Raft's ready numbers with the append that each waits for and the size of its entries, in order.
    waiting: VecDeque<(u64, u64, usize)>,
    /// Messages with the append that they wait for, in order.
    held: VecDeque<(u64, Vec<RaftMessage>)>,
    /// The append that persists the commit of the last membership change.
    change: u64,
    /// The size of the entries in the appends that Raft still waits for.
    waiting_bytes: usize,
}

impl Appends {
    /// Returns whether a restart would know that the last membership change is committed.
    pub(super) fn is_change_durable(&self) -> bool {
        self.change <= self.durable
    }
}

impl Node {
    pub(super) fn can_process_ready(&self) -> bool {
        !self.failed
            && self.snapshots.installing.is_none()
            && !self.is_backlogged()
            && self.consensus.has_ready()
    }

    pub(super) fn process_ready(&mut self) {
        while self.can_process_ready() {
            let Ready { mut messages, reads, append, number, held, committed, changes } =
                self.consensus.ready();
            if !changes {
                self.send_after_change(std::mem::take(&mut messages));
            }
            for (context, index) in reads {
                self.confirm_round(context, index);
            }
            if append.log_start.is_some() {
                return self.install_snapshot(number, append, held);
            }
            self.emit_append(number, append, held);
            self.check_role_change();
            if changes {
                self.persist_commit();
                self.append.change = self.append.emitted;
                self.send_after_change(messages);
            }
            self.apply_entries(committed);
            if self.failed {
                return;
            }
        }
    }

    /// Persists the commit index of a membership change, even if nothing else needs to be written.
    ///
    /// A restart uses the applied membership, so a member that forgot the removal of its last peer would wait
    /// for that peer's vote forever. This must happen before the change is applied, because a large command
    /// may come first and a removed member does not wait for it.
    fn persist_commit(&mut self) {
        let hard_state = Some(self.consensus.hard_state());
        self.write_log(Append { hard_state, ..Append::default() });
    }

    /// Sends messages once the commit of the last membership change is durable. A removed member stops when
    /// it learns of the commit. If its last peer then lost the commit, that peer would wait for its vote
    /// forever.
    pub(super) fn send_after_change(&mut self, messages: Vec<RaftMessage>) {
        if self.append.is_change_durable() || !messages.is_empty() && planted::on(Bug::RemovalAnnouncedEarly)
        {
            self.send_messages(messages);
        } else if !messages.is_empty() {
            self.append.held.push_back((self.append.emitted, messages));
        }
    }

    /// Emits an append to the log.
    pub(super) fn write_log(&mut self, append: Append) {
        self.append.emitted += 1;
        self.emit(Output::Append { seq: self.append.emitted, append });
    }

    pub(super) fn emit_append(&mut self, number: u64, append: Append, mut held: Vec<RaftMessage>) {
        let bytes = append.entries.iter().map(LogEntry::size).sum();
        if append != Append::default() {
            self.write_log(append);
        }
        self.append.waiting.push_back((number, self.append.emitted, bytes));
        self.append.waiting_bytes += bytes;
        // Each heartbeat response lets the leader send more entries, so a large backlog holds these responses too.
        if self.append.waiting_bytes < self.config.log_bytes_max / 8 {
            self.send_messages(held.extract_if(.., |message| message.is_heartbeat_response()).collect());
        }
        if planted::on(Bug::AckBeforeFsync) {
            self.send_messages(held);
        } else if !held.is_empty() {
            self.append.held.push_back((self.append.emitted, held));
        }
        self.settle_appends();
    }

    pub(super) fn handle_appended(&mut self, seq: u64) {
        assert!(seq <= self.append.emitted, "append {seq} was never emitted");
        self.append.durable = self.append.durable.max(seq);
        self.settle_appends();
        self.install_when_promised();
        self.finish_repair();
    }

    /// Reports the durable appends to Raft, and sends the messages that waited for them.
    fn settle_appends(&mut self) {
        let durable = self.append.durable;
        let mut number = None;
        while let Some((next, _, bytes)) = self.append.waiting.pop_front_if(|(_, seq, _)| *seq <= durable) {
            self.append.waiting_bytes -= bytes;
            number = Some(next);
        }
        if let Some(number) = number {
            self.consensus.persisted(number);
            self.snapshots_persisted(number);
        }
        while let Some((_, messages)) = self.append.held.pop_front_if(|(seq, _)| *seq <= durable) {
            let mut messages = messages;
            if planted::on(Bug::ForgetVoteAnswer) {
                messages.retain(|message| !message.is_vote_response());
            }
            self.send_messages(messages);
        }
    }

    pub(super) fn send_messages(&mut self, messages: Vec<RaftMessage>) {
        for message in messages {
            if message.is_snapshot() {
                self.send_snapshot(message);
            } else {
                self.appends.0 += u64::from(message.is_append());
                self.send(message.to, &self.mark_if_blank(message));
            }
        }
    }

    /// Compares Raft's role, term and leader with the last observed values, and handles any change.
    pub(super) fn check_role_change(&mut self) {
        let raft = &self.consensus;
        let (role, term, leader) = (raft.role(), raft.term(), raft.leader());
        if (role, term, leader) == (self.role, self.term, self.leader) {
            return;
        }
        let before = (self.role, self.term, self.leader);
        (self.role, self.term, self.leader) = (role, term, leader);
        if (role, term) != (before.0, before.1) {
            match role {
                Role::Follower => self.event(NodeEvent::BecameFollower { term }),
                Role::Candidate => self.event(NodeEvent::BecameCandidate { term }),
                Role::Leader => self.event(NodeEvent::BecameLeader { term }),
                Role::PreCandidate | Role::Learner => {}
            }
        }
        if leader != before.2 {
            self.lost_leader = Some((before.2, self.now))
                .filter(|_| ![MemberId::NONE, self.config.member_id].contains(&before.2));
            if !before.2.is_none() {
                self.event(NodeEvent::LeaderLost { leader: before.2, term });
            }
            if !leader.is_none() {
                self.event(NodeEvent::LeaderElected { leader, term });
            }
        }
        let led_before = before.0 == Role::Leader;
        if led_before && (role != Role::Leader || term != before.1) {
            if !planted::on(Bug::OldLeaderRevokes) {
                self.state.demote_leases();
            }
            self.timers.restart_lease_clocks();
        }
        self.leader_changed(led_before, before.1);
    }
}
