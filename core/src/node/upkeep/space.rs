//! Full disks, the quota, and backpressure when flushes are slow.
//!
//! Applied but unflushed changes are held in memory. Above a limit, this member stops applying entries,
//! whether the cause is a full disk, a defragmentation or a disk that is slower than the clients. It keeps
//! voting and acknowledging entries, which the log stores, until the apply queue is full too. It then stops
//! processing Raft's work and appears dead to its peers. A successful flush ends both states.
//!
//! A full disk affects only that member as long as a quorum has space: a leader transfers its leadership, and
//! a follower reports to the leader. Only when no quorum has space does the leader raise NOSPACE, which
//! rejects writes on all members. That alarm is [`AlarmMember::FULL_DISKS`], so any later leader knows its cause, and
//! disarms it once a quorum has space. The alarm of a quota names its member, and stays.
//!
//! Until a physical compaction has finished, the size includes rows that are about to go. The `throttle` slows the writers
//! meanwhile, and a write that still does not fit is refused without an alarm.
//!
//! Invariant: a leader appends only the commands that the [`Shortage`] of its quorum allows, so no retry of a client
//! uses up the space that a compaction, an election or a restart needs.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::{AlarmAction, AlarmKind, AlarmMember, AuthOp};
use crate::backend::Size;
use crate::cluster::quorum;
use crate::command::{ClusterChange, Command, CommandId, Op};
use crate::error::Error;
use crate::identity::Change;
use crate::node::Shortage;
use crate::node::condition::Disk;
use crate::node::peers::{Peers, Silence};
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::{Index, MemberId};

/// A failed commit or a follower's report counts for this long. Drivers retry and report once per second.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(3);
/// The node repeats its report after this long, because a driver is silent during a long job.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// A leader's decision about a proposal.
#[derive(Debug)]
pub(crate) enum Admission {
    Append,
    /// The proposal waits until there is space or until the alarm is raised, which the next report decides.
    Wait,
    Refuse(Error),
}

/// What this member knows about free space.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// The backend's size after its last commit.
    pub(crate) size: Size,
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
    /// The compaction that defers the alarm, and the cost of the first write that was refused during it.
    awaited_compaction: Option<(i64, u64)>,
    /// For how long the alarm of full disks has had no cause. The time counts in ticks, so a pause adds none.
    without_cause: Duration,
}

impl Space {
    pub(super) fn new(size: Size) -> Self {
        Self { size, ..Self::default() }
    }

    /// Records a successful commit, and returns whether it ends a shortage.
    pub(crate) fn record_commit(&mut self) -> bool {
        self.failed_at.take().is_some()
    }

    pub(crate) fn record_failed_commit(&mut self, now: Time) {
        self.failed_at = Some(now);
    }

    pub(crate) fn record_reserve(&mut self, has_reserve: bool) {
        (self.lacks_reserve, self.failed_at) = (!has_reserve, None);
    }

    pub(crate) fn record_log(&mut self, shortage: Shortage) {
        self.log = shortage;
    }

    /// Records a follower's report, and returns whether this leader must act on a full disk.
    pub(crate) fn record_peer(&mut self, replica: &Replica, from: MemberId, shortage: Shortage) -> bool {
        if shortage == Shortage::None {
            self.peers.remove(&from);
        } else if replica.is_leader() {
            self.peers.insert(from, (replica.now, shortage));
        }
        shortage != Shortage::None && replica.is_leader()
    }

    /// Runs once per tick. Returns whether this member must repeat its report.
    pub(crate) fn tick(&mut self, replica: &Replica) -> bool {
        let now = replica.now;
        if self.awaited_compaction.is_some_and(|(_, cost)| self.fits(replica, cost)) {
            self.awaited_compaction = None;
        }
        self.peers.retain(|_, (at, _)| now.since(*at) < FULL_DISK_TIMEOUT);
        let is_short = self.lacks_reserve || self.log != Shortage::None;
        is_short && now.since(self.reported_at) >= REPORT_INTERVAL_MAX
    }

    /// Returns this member's shortage for a report.
    pub(crate) fn take_report(&mut self, replica: &Replica) -> Shortage {
        self.reported_at = replica.now;
        self.shortage_of(replica, replica.id())
    }

    /// Returns the mode of this member's disks.
    pub(crate) fn disk(&self, replica: &Replica) -> Disk {
        match self.shortage_of(replica, replica.id()) {
            Shortage::None => Disk::Free,
            Shortage::Reserve => Disk::OnReserve,
            Shortage::Database if replica.may_apply() => Disk::Full,
            Shortage::Database | Shortage::Log => Disk::Exhausted,
        }
    }

    /// Returns this member's shortage, or a follower's as far as this leader knows it.
    pub(crate) fn shortage_of(&self, replica: &Replica, member: MemberId) -> Shortage {
        let is_recent = |at: Time| replica.now.since(at) < FULL_DISK_TIMEOUT;

        if member != replica.id() {
            self.peers.get(&member).filter(|(at, _)| is_recent(*at)).map_or(Shortage::None, |known| known.1)
        } else if self.failed_at.is_some_and(is_recent) {
            self.log.max(Shortage::Database)
        } else if self.lacks_reserve {
            self.log.max(Shortage::Reserve)
        } else {
            self.log
        }
    }

    pub(crate) fn has_full_disk(&self, replica: &Replica, member: MemberId) -> bool {
        self.shortage_of(replica, member) != Shortage::None
    }

    /// On a leader: returns the worst shortage in the quorum that has the most space. A silent voter stores nothing, so
    /// it belongs to no quorum.
    pub(crate) fn quorum_shortage(&self, replica: &Replica, silence: &Silence) -> Shortage {
        assert!(replica.is_leader(), "only a leader has the followers' reports");
        if self.peers.is_empty() && !self.has_full_disk(replica, replica.id()) {
            return Shortage::None;
        }
        let voters = replica.voters();
        let heard = voters.iter().filter(|id| !silence.is_silent(**id, replica.config.election_ticks));
        let mut shortages: Vec<Shortage> = heard.map(|id| self.shortage_of(replica, *id)).collect();
        shortages.sort_unstable();
        shortages.into_iter().take(quorum(voters.len())).max().unwrap_or_default()
    }

    /// On a leader: decides whether there is space for an encoded command.
    pub(crate) fn admit(&self, replica: &Replica, silence: &Silence, data: &[u8]) -> Admission {
        let of_quorum = self.quorum_shortage(replica, silence);
        let shortage = if self.log == Shortage::Log { Shortage::Log } else { of_quorum };
        if shortage == Shortage::None {
            return Admission::Append;
        }
        match Command::decode(data) {
            Ok(command) if refused_from(&command).is_none_or(|stage| shortage < stage) => Admission::Append,
            // A quorum without room in its logs may be unable to commit the alarm.
            Ok(command) if replica.is_no_space_active() || of_quorum == Shortage::Log => {
                Admission::Refuse(if command.op.stores_data() { Error::NoSpace } else { Error::VolumeFull })
            }
            _ => Admission::Wait,
        }
    }

    /// Returns the size for clients and metrics. Like the quota, it counts unflushed changes, but only in whole pages, so
    /// that an idle member reports the size of its file.
    pub(crate) fn reported_size(&self, replica: &Replica) -> Size {
        let unflushed = replica.state.store().unflushed_bytes();
        let in_use = self.size.in_use + unflushed - unflushed % crate::bolt::PAGE_SIZE as u64;
        Size { total: self.size.total.max(in_use), in_use, ..self.size }
    }

    /// Returns whether `cost` more bytes fit in the quota, counting unflushed changes.
    pub(crate) fn fits(&self, replica: &Replica, cost: u64) -> bool {
        replica.config.quota_bytes.is_none_or(|quota| self.used_bytes(replica) + cost <= quota)
    }

    /// Returns the part of the quota that is free, if there is a quota.
    pub(super) fn free_bytes(&self, replica: &Replica) -> Option<u64> {
        Some(replica.config.quota_bytes?.saturating_sub(self.used_bytes(replica)))
    }

    fn used_bytes(&self, replica: &Replica) -> u64 {
        self.size.in_use + replica.state.store().unflushed_bytes()
    }

    /// Returns whether a tenth of the quota is free, so that writes would not raise the alarm again at once.
    pub(super) fn has_room(&self, replica: &Replica) -> bool {
        self.fits(replica, replica.config.quota_bytes.unwrap_or(0) / 10)
            && !self.has_full_disk(replica, replica.id())
    }

    /// Records that a write does not fit, and returns whether it raises the alarm. Compactions that begin after the first
    /// such write do not defer the alarm, because they might overlap for ever.
    pub(crate) fn record_refusal(&mut self, replica: &Replica, cost: u64) -> bool {
        let store = replica.state.store();
        let (awaited, cost) = self.awaited_compaction.unwrap_or((store.compact_revision(), cost));
        let raises_alarm = store.compacted_revision() >= awaited;
        self.awaited_compaction = (!raises_alarm).then_some((awaited, cost));
        raises_alarm
    }

    /// Returns whether a command that is about to be applied may exceed the quota unnoticed. This member checked its
    /// quota only for its own commands.
    ///
    /// Such a command is still applied, because a refusal would make its effect differ between members.
    pub(crate) fn is_unchecked(&self, replica: &Replica, command: &Command) -> bool {
        !self.has_grown
            && command.id.origin != replica.id()
            && command.op.stores_data()
            && !replica.is_no_space_active()
    }

    pub(crate) fn record_growth(&mut self) {
        self.has_grown = true;
    }

    /// Runs once per tick. Returns whether the commands of other members have exceeded the quota.
    pub(crate) fn has_outgrown_quota(&mut self, replica: &Replica) -> bool {
        !is_compacting(replica)
            && std::mem::take(&mut self.has_grown)
            && !self.fits(replica, 0)
            && !replica.is_no_space_active()
    }

    /// Runs once per tick. Returns the command that disarms the alarm of full disks, once its cause has ended.
    pub(crate) fn take_disarming(
        &mut self,
        replica: &Replica,
        peers: &Peers,
        silence: &Silence,
    ) -> Option<Op> {
        let AlarmMember { member_id, alarm } = AlarmMember::FULL_DISKS;
        if !replica.has_alarm(member_id, alarm) || !self.may_disarm(replica, peers, silence) {
            self.postpone_disarming();
            return None;
        }
        self.without_cause += replica.config.heartbeat;
        // A voter counts as having space until it reports or is found silent. Both take time after an election.
        if self.without_cause <= replica.config.election_timeout() + REPORT_INTERVAL_MAX {
            return None;
        }
        // The proposal may be lost, and is then repeated after the same time.
        self.postpone_disarming();
        Some(Op::Alarm { action: AlarmAction::Deactivate, member_id, alarm })
    }

    pub(crate) fn postpone_disarming(&mut self) {
        self.without_cause = Duration::ZERO;
    }

    fn may_disarm(&self, replica: &Replica, peers: &Peers, silence: &Silence) -> bool {
        if replica.is_leader() {
            return self.quorum_shortage(replica, silence) == Shortage::None;
        }
        // etcd would keep the alarm for ever. Such a leader raises its own alarm if it needs one.
        let is_left_to_leader = !peers.may_be_etcd(replica, replica.leader);
        replica.follows() && !is_left_to_leader && !self.has_full_disk(replica, replica.id())
    }

    /// Returns the command that raises the alarm, unless it is active or its last proposal may still be on the way.
    pub(crate) fn take_alarm(&mut self, replica: &Replica, member_id: MemberId) -> Option<Op> {
        let (alarm, applied) = (AlarmKind::NoSpace, replica.applied());
        let is_in_log = replica.is_leader() && replica.consensus.last() > applied;
        let is_proposed = self.raised.is_some_and(|(at, index)| {
            index == applied && (is_in_log || replica.now.since(at) < replica.config.election_timeout())
        });
        if is_proposed || replica.has_alarm(member_id, alarm) {
            return None;
        }
        self.raised = Some((replica.now, applied));
        Some(Op::Alarm { action: AlarmAction::Activate, member_id, alarm })
    }
}

/// Returns whether a physical compaction is unfinished.
fn is_compacting(replica: &Replica) -> bool {
    let store = replica.state.store();
    store.compacted_revision() < store.compact_revision()
}

/// Returns the first stage that refuses a command, if any does.
fn refused_from(command: &Command) -> Option<Shortage> {
    let is_internal = command.id.seq >= CommandId::INTERNAL;
    Some(match &command.op {
        op if op.stores_data() => Shortage::Reserve,
        Op::Publish { .. } => return None,
        // An identity can wait, and its repetitions would fill the log. A return gives the cluster a member with space.
        Op::Cluster(ClusterChange::Identity(Change::Return(_))) => Shortage::Log,
        Op::Cluster(ClusterChange::Identity(_)) => Shortage::Database,
        Op::Cluster(_) | Op::Alarm { action: AlarmAction::Activate, .. } if is_internal => {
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
