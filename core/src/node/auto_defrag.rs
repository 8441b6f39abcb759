//! `--auto-defrag`: members defragment themselves one at a time, and the leader clears the NOSPACE alarm.
//!
//! A member that would gain enough space says so in its [condition](super::condition). The leader grants a turn in
//! response to that report, if every member has reported in this term and none is defragmenting. A turn is valid only
//! until the member's next report, so that report tells the leader for certain whether the turn was taken.
//!
//! Invariant: at most one member runs an automatic defragmentation at a time.

use serde::{Deserialize, Serialize};

use super::condition::ReportId;
use super::peer_message::PeerMessage;
use super::{Node, NodeEvent, Shortage};
use crate::api::{AlarmAction, AlarmKind, AlarmMember};
use crate::command::Op;
use crate::planted::{self, Bug};
use crate::time::Time;
use crate::types::{Index, MemberId};

/// A member's part in defragmentation. The order of the variants is part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum DefragState {
    Idle,
    Wanted,
    /// An automatic or a requested defragmentation is running or about to start.
    Running,
}

#[derive(Debug, Default)]
pub(super) struct AutoDefragState {
    /// Since when a defragmentation has been worthwhile.
    worthwhile_since: Option<Time>,
    not_before: Time,
    is_running: bool,
    /// On a leader: the last turn that it granted.
    granted: Option<(MemberId, ReportId)>,
    /// On a leader: its applied index when it noticed the alarm, and the earliest time to clear the alarm.
    alarm: Option<(Index, Time)>,
}

impl Node {
    /// Returns whether an automatic defragmentation is in progress on this member.
    pub fn is_auto_defragmenting(&self) -> bool {
        self.auto_defrag.is_running
    }

    /// Runs once per tick.
    pub(super) fn drive_auto_defrag(&mut self) {
        let since = self.auto_defrag.worthwhile_since.unwrap_or(self.now);
        self.auto_defrag.worthwhile_since = self.is_defrag_worthwhile().then_some(since);
        if !self.is_leader() {
            self.auto_defrag.granted = None;
        }
        self.offer_defrag_turn(self.config.member_id);
        self.clear_no_space();
    }

    /// Returns whether at least half of the file is free, and enough to matter.
    fn is_defrag_worthwhile(&self) -> bool {
        let Some(policy) = self.config.auto_defrag else { return false };
        let free = self.size.total.saturating_sub(self.size.in_use);
        let free_min = policy.free_bytes_min.min(self.config.quota_bytes.unwrap_or(u64::MAX) / 4);
        // The copy needs disk space of its own, which may come from the reserve.
        free >= self.size.in_use.max(free_min)
            && self.shortage_of(self.config.member_id) <= Shortage::Reserve
            && self.config.damage.is_none()
    }

    pub(super) fn defrag_state(&self) -> DefragState {
        let AutoDefragState { worthwhile_since, not_before, is_running, .. } = self.auto_defrag;
        let due = self.config.auto_defrag.zip(worthwhile_since).map(|(policy, since)| since + policy.delay);
        if is_running || self.flush.is_defragmenting() {
            DefragState::Running
        } else if due.is_some_and(|due| due.max(not_before) <= self.now) {
            DefragState::Wanted
        } else {
            DefragState::Idle
        }
    }

    /// On a leader: lets `member` defragment if it wants to and no other member does.
    pub(super) fn offer_defrag_turn(&mut self, member: MemberId) {
        let Some(wanting) = self.condition_of(member).filter(|own| own.defrag == DefragState::Wanted) else {
            return;
        };
        let is_undecided = self.auto_defrag.granted.is_some_and(|(holder, report)| {
            self.condition_of(holder).is_some_and(|condition| condition.id == report)
        });
        let is_free = self.all_conditions(|condition| {
            condition.defrag != DefragState::Running && !is_undecided || planted::on(Bug::DefragmentTogether)
        });
        if !is_free {
            return;
        }
        if member == self.config.member_id {
            self.start_auto_defrag();
        } else {
            self.auto_defrag.granted = Some((member, wanting.id));
            self.send(member, &PeerMessage::DefragTurn(wanting.id));
        }
    }

    pub(super) fn handle_defrag_turn(&mut self, report: ReportId) {
        if report == self.latest_report() && self.defrag_state() == DefragState::Wanted {
            self.start_auto_defrag();
        }
    }

    fn start_auto_defrag(&mut self) {
        self.auto_defrag.is_running = true;
        self.flush.request_defragment();
        self.event(NodeEvent::AutoDefragStarted { size: self.size });
    }

    /// Handles the end of any defragmentation, whether or not it succeeded.
    pub(super) fn finish_auto_defrag(&mut self) {
        self.auto_defrag.worthwhile_since = None;
        if let Some(policy) = self.config.auto_defrag
            && std::mem::take(&mut self.auto_defrag.is_running)
        {
            self.auto_defrag.not_before = self.now + policy.interval;
        }
    }

    /// Returns whether a tenth of the quota is free, so that writes would not raise the alarm again at once.
    pub(super) fn has_room(&self) -> bool {
        self.has_space(self.config.quota_bytes.unwrap_or(0) / 10)
            && !self.has_full_disk(self.config.member_id)
    }

    /// On a leader: disarms the NOSPACE alarms when every member has room.
    fn clear_no_space(&mut self) {
        let Some(policy) = self.config.auto_defrag else { return };
        // A live migration fences its source with an alarm that names no member. That alarm must stay.
        let cluster = self.state.cluster();
        let is_ours = |alarm: &AlarmMember| {
            alarm.alarm == AlarmKind::NoSpace
                && (cluster.member(alarm.member_id).is_some() || cluster.is_removed(alarm.member_id))
        };
        let alarms: Vec<AlarmMember> = self.state.alarms().filter(is_ours).collect();
        if alarms.is_empty() || !self.is_leader() {
            self.auto_defrag.alarm = None;
            return;
        }
        let noticed = (self.state.applied().index, self.now + policy.delay);
        let (index, due) = *self.auto_defrag.alarm.get_or_insert(noticed);
        // A member that lags may not have applied the writes that filled the quota.
        let have_room = self.all_conditions(|condition| {
            condition.has_room && condition.applied >= index || planted::on(Bug::AlarmClearedEarly)
        });
        if self.now < due || !have_room {
            return;
        }
        self.auto_defrag.alarm = None;
        self.event(NodeEvent::SpaceRecovered);
        for AlarmMember { member_id, alarm } in alarms {
            self.propose_internal(Op::Alarm { action: AlarmAction::Deactivate, member_id, alarm });
        }
    }
}
