//! `--auto-defrag`: members defragment themselves one at a time, and the leader clears the NOSPACE alarm.
//!
//! A member that would gain enough space says so in its [report](super::reports). The leader grants a turn in
//! response to that report, if every member has reported in this term and none is defragmenting. A turn is valid only
//! until the member's next report, so that report tells the leader for certain whether the turn was taken.
//!
//! Turns are messages instead of log entries, so they need no new format and never prevent a downgrade.
//!
//! Invariant: at most one member runs an automatic defragmentation at a time.

use super::reports::Reports;
use crate::api::{AlarmKind, AlarmMember};
use crate::backend::Size;
use crate::node::peer_message::{DefragState, Report, ReportId};
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::{Index, MemberId};

/// A turn to defragment that the leader has granted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Turn {
    Own,
    /// The turn belongs to the peer that sent this report.
    Peer(ReportId),
}

/// This member's automatic defragmentation, and a leader's schedule for all members.
#[derive(Debug, Default)]
pub(crate) struct Defragmenter {
    /// Since when a defragmentation has been worthwhile.
    worthwhile_since: Option<Time>,
    not_before: Time,
    is_running: bool,
    /// On a leader: the last turn that it granted.
    granted: Option<(MemberId, ReportId)>,
    /// On a leader: its applied index when it noticed the alarm, and the earliest time to clear the alarm.
    alarm: Option<(Index, Time)>,
}

impl Defragmenter {
    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Runs once per tick. A defragmentation is worthwhile if at least half of the file is free, and enough to matter.
    pub(crate) fn tick(&mut self, replica: &Replica, size: Size, may_defragment: bool) {
        let (config, free) = (&replica.config, size.total.saturating_sub(size.in_use));
        let is_worthwhile = config.auto_defrag.is_some_and(|policy| {
            let free_min = policy.free_bytes_min.min(config.quota_bytes.unwrap_or(u64::MAX) / 4);
            may_defragment && free >= size.in_use.max(free_min)
        });
        self.worthwhile_since = is_worthwhile.then_some(self.worthwhile_since.unwrap_or(replica.now));
        if !replica.is_leader() {
            self.granted = None;
        }
    }

    /// Returns this member's part. `is_scheduled` tells whether any defragmentation is scheduled or running.
    pub(super) fn state(&self, replica: &Replica, is_scheduled: bool) -> DefragState {
        let due =
            replica.config.auto_defrag.zip(self.worthwhile_since).map(|(policy, since)| since + policy.delay);
        if self.is_running || is_scheduled {
            DefragState::Running
        } else if due.is_some_and(|due| due.max(self.not_before) <= replica.now) {
            DefragState::Wanted
        } else {
            DefragState::Idle
        }
    }

    /// On a leader: lets `member` defragment if it wants to and no other member does.
    pub(crate) fn grant(
        &mut self,
        replica: &Replica,
        reports: &Reports,
        own: Report,
        member: MemberId,
    ) -> Option<Turn> {
        let wanting =
            reports.of(replica, own, member).filter(|report| report.defrag == DefragState::Wanted)?;
        let is_undecided = self.granted.is_some_and(|(holder, id)| {
            reports.of_peer(replica, holder).is_some_and(|report| report.id == id)
        });
        let is_free = |report: Report| report.defrag != DefragState::Running && !is_undecided;
        if !reports.all(replica, own, is_free) {
            return None;
        }
        if member == replica.id() {
            return Some(Turn::Own);
        }
        self.granted = Some((member, wanting.id));
        Some(Turn::Peer(wanting.id))
    }

    pub(crate) fn start(&mut self) {
        assert!(!std::mem::replace(&mut self.is_running, true), "a running member wants no turn");
    }

    /// Handles the end of any defragmentation, whether or not it succeeded.
    pub(crate) fn finish(&mut self, replica: &Replica) {
        self.worthwhile_since = None;
        if let Some(policy) = replica.config.auto_defrag
            && std::mem::take(&mut self.is_running)
        {
            self.not_before = replica.now + policy.interval;
        }
    }

    /// Runs once per tick. On a leader, returns the NOSPACE alarms to disarm once every member has room.
    pub(crate) fn take_alarms(
        &mut self,
        replica: &Replica,
        reports: &Reports,
        own: Report,
    ) -> Vec<AlarmMember> {
        let Some(policy) = replica.config.auto_defrag else { return Vec::new() };
        // A live migration fences its source with an alarm that names no member. That alarm must stay.
        let cluster = replica.state.cluster();
        let is_ours = |alarm: &AlarmMember| {
            alarm.alarm == AlarmKind::NoSpace
                && (cluster.member(alarm.member_id).is_some() || cluster.is_removed(alarm.member_id))
        };
        let alarms: Vec<AlarmMember> = replica.state.alarms().filter(is_ours).collect();
        if alarms.is_empty() || !replica.is_leader() {
            self.alarm = None;
            return Vec::new();
        }
        let (index, due) = *self.alarm.get_or_insert((replica.applied(), replica.now + policy.delay));
        // A member that lags may not have applied the writes that filled the quota.
        let has_room = |report: Report| report.has_room && report.applied >= index;
        if replica.now < due || !reports.all(replica, own, has_room) {
            return Vec::new();
        }
        self.alarm = None;
        alarms
    }
}
