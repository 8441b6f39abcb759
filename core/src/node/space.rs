//! Full disks, the quota, and backpressure when flushes are slow.
//!
//! Applied but unflushed changes are held in memory. Above a limit, this member stops applying entries,
//! whether the cause is a full disk, a defragmentation or a disk that is slower than the clients. It keeps
//! voting and acknowledging entries, which the log stores, until the apply queue is full too. It then stops
//! processing Raft's work and appears dead to its peers. A successful flush ends both states.
//!
//! A full disk affects only that member as long as a quorum has space: a leader transfers its leadership, and
//! a follower reports to the leader. Only when no quorum has space does the leader raise NOSPACE, which
//! rejects writes on all members until an operator disarms it.
//!
//! Invariant: a leader appends only the commands that the [`Shortage`] of its quorum allows, so no retry of a client
//! uses up the space that a compaction, an election or a restart needs.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::peer_message::PeerMessage;
use super::{Node, NodeEvent};
use crate::api::{AlarmAction, AlarmKind, AlarmMember, AuthOp};
use crate::capability::Capability;
use crate::command::{Command, CommandId, Op};
use crate::error::Error;
use crate::planted::{self, Bug};
use crate::time::Time;
use crate::types::{Index, MemberId};

/// A failed commit or a follower's report counts for this long. Drivers retry and report once per second.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(3);
/// The node repeats its report after this long, because a driver is silent during a long job.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The approximate memory overhead of a row, in addition to its key and value.
const ROW_BYTES: usize = 200;

/// How short of disk space a member is. Each stage also refuses what the earlier stages refuse. The order of the
/// variants is part of the peer protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Shortage {
    /// The member has space.
    #[default]
    None,
    /// Only reserved space is left. Commands that store data are refused.
    Reserve,
    /// Flushes fail, so the log cannot be released. Deletions and compactions are refused, because they would not
    /// reach the database.
    Database,
    /// The log is nearly used up. Only the commands that a start and the alarm need are appended.
    Log,
}

/// A leader's decision about a proposal.
#[derive(Debug)]
pub(super) enum Admission {
    Append,
    /// The proposal waits until there is space or until the alarm is raised, which the next report decides.
    Wait,
    Refuse(Error),
}

/// What this member knows about free space.
#[derive(Debug, Default)]
pub(super) struct Space {
    lacks_reserve: bool,
    log: Shortage,
    /// When a commit last failed, unless a commit has succeeded since.
    failed_at: Option<Time>,
    reported_at: Time,
    /// On a leader: the followers that are short of space, with the time of their report.
    peers: BTreeMap<MemberId, (Time, Shortage)>,
    /// The time and the applied index at which this member last proposed the alarm.
    raised: Option<(Time, Index)>,
    /// Whether a command of another member has stored data since the quota was last checked.
    has_grown: bool,
}

impl Node {
    /// Ends the shortage that a failed commit has caused. The leader would otherwise hold back writes until the last
    /// report expires.
    pub(super) fn record_commit(&mut self) {
        if self.space.failed_at.take().is_some() {
            self.send_shortage(self.shortage_of(self.config.member_id));
        }
    }

    pub(super) fn handle_storage_full(&mut self) {
        self.space.failed_at = Some(self.now);
        self.fail_storage_requests();
        self.report_shortage();
    }

    pub(super) fn handle_database_space(&mut self, has_reserve: bool) {
        self.space.lacks_reserve = !has_reserve;
        self.space.failed_at = None;
        self.report_shortage();
    }

    pub(super) fn handle_log_space(&mut self, shortage: Shortage) {
        self.space.log = shortage;
        self.report_shortage();
    }

    /// Handles a follower's report.
    pub(super) fn handle_shortage(&mut self, from: MemberId, shortage: Shortage) {
        if shortage == Shortage::None {
            self.space.peers.remove(&from);
        } else if self.is_leader() {
            self.space.peers.insert(from, (self.now, shortage));
            self.handle_full_disk(from);
        }
    }

    /// Runs once per tick.
    pub(super) fn drive_space(&mut self) {
        let now = self.now;
        self.space.peers.retain(|_, (at, _)| now.since(*at) < FULL_DISK_TIMEOUT);
        let is_short = self.space.lacks_reserve || self.space.log != Shortage::None;
        if is_short && now.since(self.space.reported_at) >= REPORT_INTERVAL_MAX {
            self.report_shortage();
        }
        // Until a compaction has finished, the size includes rows that are about to go.
        let store = self.state.store();
        if store.compact_revision() <= store.compacted_revision()
            && std::mem::take(&mut self.space.has_grown)
            && !self.has_space(0)
            && !self.is_no_space_active()
        {
            self.raise_no_space(self.config.member_id);
        }
    }

    fn report_shortage(&mut self) {
        let own = self.config.member_id;
        let shortage = self.shortage_of(own);
        self.space.reported_at = self.now;
        if shortage != Shortage::None {
            self.release_log_soon();
            self.handle_full_disk(own);
        }
        self.serve_without_publishing();
        self.send_shortage(shortage);
    }

    fn send_shortage(&mut self, shortage: Shortage) {
        if self.is_leader() {
            return;
        }
        if self.peer_supports(self.leader, Capability::Space) {
            self.send(self.leader, &PeerMessage::Shortage(shortage));
        } else if shortage != Shortage::None {
            self.report_full_disk();
        }
    }

    /// A starting member serves clients once it has applied its own attributes. If the full disk prevents that, the
    /// attributes from an earlier run must do, so that the member serves serializable reads.
    fn serve_without_publishing(&mut self) {
        let (name, client_urls) = (&self.config.name, &self.config.client_urls);
        let own = self.state.cluster().member(self.config.member_id);
        if !self.publish.done
            && self.is_stopped_by_disk()
            && own.is_some_and(|own| own.name == *name && own.client_urls == *client_urls)
            && !self.is_recovering()
            && !self.is_repairing()
            && !self.is_shadow()
        {
            self.publish.done = true;
            self.event(NodeEvent::Published { name: name.clone(), client_urls: client_urls.clone() });
        }
    }

    /// On a leader: raises the alarm if no quorum has space, and otherwise leaves the lead to a member with space.
    fn handle_full_disk(&mut self, member: MemberId) {
        if planted::on(Bug::FullDiskStopsAll) || self.is_leader() && self.quorum_shortage() != Shortage::None
        {
            self.raise_no_space(member);
        } else if member == self.config.member_id {
            self.resign();
        }
    }

    /// Returns this member's shortage, or a follower's as far as this leader knows it.
    pub(super) fn shortage_of(&self, member: MemberId) -> Shortage {
        let is_recent = |at: Time| self.now.since(at) < FULL_DISK_TIMEOUT;
        let space = &self.space;
        if member != self.config.member_id {
            space.peers.get(&member).filter(|(at, _)| is_recent(*at)).map_or(Shortage::None, |known| known.1)
        } else if space.failed_at.is_some_and(is_recent) {
            space.log.max(Shortage::Database)
        } else if space.lacks_reserve {
            space.log.max(Shortage::Reserve)
        } else {
            space.log
        }
    }

    pub(super) fn has_full_disk(&self, member: MemberId) -> bool {
        self.shortage_of(member) != Shortage::None
    }

    /// On a leader: returns the worst shortage in the quorum that has the most space. A silent voter stores nothing, so
    /// it belongs to no quorum.
    fn quorum_shortage(&self) -> Shortage {
        if self.space.peers.is_empty() && !self.has_full_disk(self.config.member_id) {
            return Shortage::None;
        }
        let voters = self.voters();
        let heard = voters.iter().filter(|id| !self.silence.is_silent(**id, self.config.election_ticks));
        let mut shortages: Vec<Shortage> = heard.map(|id| self.shortage_of(*id)).collect();
        shortages.sort_unstable();
        shortages.into_iter().take(voters.len() / 2 + 1).max().unwrap_or_default()
    }

    /// On a leader: decides whether there is space for an encoded command.
    pub(super) fn admit_proposal(&self, data: &[u8]) -> Admission {
        let of_quorum = self.quorum_shortage();
        let shortage = if self.space.log == Shortage::Log { Shortage::Log } else { of_quorum };
        if shortage == Shortage::None {
            return Admission::Append;
        }
        match Command::decode(data) {
            Ok(command) if refused_from(&command).is_none_or(|stage| shortage < stage) => Admission::Append,
            // A quorum without room in its logs may be unable to commit the alarm.
            Ok(command) if self.is_no_space_active() || of_quorum == Shortage::Log => {
                Admission::Refuse(if command.op.stores_data() { Error::NoSpace } else { Error::VolumeFull })
            }
            _ => Admission::Wait,
        }
    }

    /// Returns whether this member's full disk keeps it from applying any further entry.
    pub(super) fn is_stopped_by_disk(&self) -> bool {
        let shortage = self.shortage_of(self.config.member_id);
        shortage == Shortage::Log || shortage == Shortage::Database && !self.may_apply()
    }

    /// Notes a command that is about to be applied. This member checked its quota only for its own commands.
    pub(super) fn record_growth(&mut self, command: &Command) {
        self.space.has_grown |= command.id.origin != self.config.member_id
            && command.op.stores_data()
            && !self.is_no_space_active()
            && !self.is_shadow();
    }

    /// Returns whether `cost` more bytes fit in the quota, counting unflushed changes.
    pub(super) fn has_space(&self, cost: u64) -> bool {
        let used = self.size.in_use + self.state.store().pending().bytes as u64;
        self.config.quota_bytes.is_none_or(|quota| used + cost <= quota)
    }

    pub(super) fn is_no_space_active(&self) -> bool {
        self.state.alarms().any(|active| active.alarm == AlarmKind::NoSpace)
    }

    /// Proposes the alarm, unless it is active or its last proposal may still be on the way.
    pub(super) fn raise_no_space(&mut self, member_id: MemberId) {
        let (alarm, applied) = (AlarmKind::NoSpace, self.state.applied().index);
        let is_in_log = self.is_leader() && self.consensus.last() > applied;
        let is_proposed = self.space.raised.is_some_and(|(at, index)| {
            index == applied && (is_in_log || self.now.since(at) < self.config.election_timeout())
        });
        if !is_proposed && !self.state.alarms().any(|active| active == AlarmMember { member_id, alarm }) {
            self.space.raised = Some((self.now, applied));
            self.propose_internal(Op::Alarm { action: AlarmAction::Activate, member_id, alarm });
        }
    }

    /// Returns whether the unflushed changes are below the limit.
    pub(super) fn may_apply(&self) -> bool {
        let pending = self.state.store().pending();
        pending.bytes + pending.entries * ROW_BYTES < self.config.unflushed_bytes_max
    }

    /// Returns whether the apply queue is full, so that this member must not accept more entries.
    pub(super) fn is_backlogged(&self) -> bool {
        self.apply_queue.bytes() >= self.config.log_bytes_max
    }
}

/// Returns the first stage that refuses a command, if any does.
fn refused_from(command: &Command) -> Option<Shortage> {
    let is_internal = command.id.seq >= CommandId::INTERNAL;
    Some(match &command.op {
        op if op.stores_data() => Shortage::Reserve,
        Op::Publish { .. } => return None,
        Op::ClusterVersion(_) | Op::Alarm { action: AlarmAction::Activate, .. } if is_internal => {
            return None;
        }
        // Readers need logins and leases, and operators need alarms and membership changes.
        Op::Auth(AuthOp::IssueToken { .. }) | Op::LeaseCheckpoint(_) | Op::Alarm { .. } | Op::Member(_) => {
            Shortage::Log
        }
        Op::LeaseRevoke { .. } | Op::V2(_) if is_internal => Shortage::Log,
        _ => Shortage::Database,
    })
}
