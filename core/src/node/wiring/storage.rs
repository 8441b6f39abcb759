//! The storage thread's tasks and their results, and the reactions to a shortage of space.

use crate::api::{AlarmAction, AlarmKind, AlarmMember, ResponseBody};
use crate::backend::Size;
use crate::command::Op;
use crate::error::Error;
use crate::node::condition::Database;
use crate::node::job::Work;
use crate::node::peer_message::{DefragState, PeerMessage, Report, ReportId};
use crate::node::requests::Wait;
use crate::node::upkeep::{Task, Turn};
use crate::node::{Node, NodeEvent, Output, Shortage};
use crate::types::MemberId;

impl Node {
    /// Flushes all committed entries as soon as they are applied, so that the database of a stopped member is complete
    /// without its log.
    pub fn begin_final_flush(&mut self) {
        // Under repair, Raft's log ends at the applied index.
        self.upkeep.flusher.request_final_flush(self.replica.consensus.committed());
        self.drain.is_due = true;
    }

    /// Returns whether the flush started by [`Node::begin_final_flush`] is not durable yet.
    pub fn is_final_flush_pending(&self) -> bool {
        self.upkeep.flusher.is_final_flush_pending() && !self.is_read_only()
    }

    /// Starts a flush, a compaction or a defragmentation when one is due.
    pub(super) fn maintain_storage(&mut self) {
        if self.outbox.has_failed() || !self.duties().flush || self.apply_queue.is_offloaded() {
            return;
        }
        let has_full_disk = self.upkeep.space.has_full_disk(&self.replica, self.replica.id());
        match self.upkeep.flusher.next_task(&self.replica, &self.appends, has_full_disk) {
            Some(Task::Flush) => self.start_flush(),
            Some(Task::Compact { from, to }) => {
                self.replica.state.compaction_started();
                self.emit(Output::Compact { from, to });
            }
            Some(Task::Defragment) => self.emit(Output::Defragment),
            None => {}
        }
    }

    fn start_flush(&mut self) {
        let applied = self.replica.state.applied();
        let Some(flush) = self.replica.state.take_flush() else { return };
        self.upkeep.flusher.flush_started(applied.index, &self.appends);
        self.appends.flush(&mut self.outbox, flush);
    }

    pub(super) fn handle_flushed(&mut self, size: Size) {
        self.upkeep.space.size = size;
        if self.upkeep.space.record_commit() {
            // The leader would otherwise hold back writes until the last report expires.
            self.send_shortage(self.upkeep.space.shortage_of(&self.replica, self.replica.id()));
        }
        if self.snapshots.is_installing() {
            // The backend may already have been replaced, and the store is about to be reopened.
            return;
        }
        let index = self.upkeep.flusher.flush_finished();
        match self.replica.state.finish_flush() {
            Ok(Some(rows)) => self.outbox.start_job(Work::FreeRows { rows }),
            Ok(None) => {}
            Err(fatal) => return self.fail(fatal),
        }
        // The kept entries must outlast a restart, unless the disk needs their space for new entries.
        let is_kept =
            self.duties().keeps_log() && !self.upkeep.space.has_full_disk(&self.replica, self.replica.id());
        let index = if is_kept { index.min(self.replica.consensus.log().first() - 1) } else { index };
        let index =
            if self.replica.state.is_in_transition() { self.confirmation.limit(index) } else { index };
        self.emit(Output::ReleaseLog { index });
    }

    pub(super) fn handle_compaction_advanced(&mut self, size: Size) {
        self.upkeep.space.size = size;
        if !self.snapshots.is_installing()
            && let Err(fatal) = self.replica.state.refresh()
        {
            self.fail(fatal);
        }
    }

    pub(super) fn handle_compacted(&mut self, to: i64, size: Size) {
        self.upkeep.space.size = size;
        if self.snapshots.is_installing() {
            return;
        }
        self.upkeep.flusher.compaction_finished();
        if let Err(fatal) = self.replica.state.finish_compaction(to) {
            return self.fail(fatal);
        }
        self.event(NodeEvent::CompactionFinished { revision: to });
        self.finish_compaction_requests();
    }

    /// Replies to the requests whose physical compaction has finished.
    pub(super) fn finish_compaction_requests(&mut self) {
        let to = self.replica.state.store().compacted_revision();
        for id in self.requests.waiting(|wait| matches!(wait, Wait::Compaction(at) if *at <= to)) {
            self.finish(id, Ok(ResponseBody::Compact));
        }
    }

    pub(super) fn handle_defragmented(&mut self, result: Result<(), String>, size: Size) {
        self.upkeep.space.size = size;
        self.upkeep.flusher.defragmentation_finished();
        self.upkeep.auto_defrag.finish(&self.replica);
        if !self.snapshots.is_installing()
            && let Err(fatal) = self.replica.state.refresh()
        {
            return self.fail(fatal);
        }
        for id in self.requests.waiting(|wait| *wait == Wait::Defragment) {
            let result = result.clone().map(|()| ResponseBody::Defragment);
            self.finish(id, result.map_err(Error::Other));
        }
    }

    pub(super) fn compact_automatically(&mut self) {
        let (store, now) = (self.replica.state.store(), self.replica.now);
        // Every member samples its revision, so that a new leader has the history of samples.
        let Some(revision) = self.upkeep.compactor.as_mut().and_then(|it| it.due(now, store.revision()))
        else {
            return;
        };
        if self.replica.is_leader() && self.duties().compact && revision > store.compact_revision() {
            self.propose_internal(Op::Compact { revision });
        }
    }

    /// Runs once per tick.
    pub(super) fn drive_auto_defrag(&mut self) {
        let may_defragment = self.duties().defragment;
        self.upkeep.auto_defrag.tick(&self.replica, self.upkeep.space.size, may_defragment);
        self.offer_defrag_turn(self.replica.id());
        let own = self.own_report();
        let alarms = self.upkeep.auto_defrag.take_alarms(&self.replica, &self.upkeep.reports, own);
        if !alarms.is_empty() {
            self.event(NodeEvent::SpaceRecovered);
        }
        for AlarmMember { member_id, alarm } in alarms {
            self.propose_internal(Op::Alarm { action: AlarmAction::Deactivate, member_id, alarm });
        }
    }

    /// Runs once per tick.
    pub(super) fn report_storage(&mut self) {
        if self.upkeep.reports.tick(&self.replica, &self.peers) {
            self.send(self.replica.leader, &PeerMessage::Condition(self.own_report()));
        }
    }

    pub(super) fn handle_report(&mut self, from: MemberId, report: Report) {
        if self.peers.contains(from) && self.upkeep.reports.record(&self.replica, from, report) {
            self.offer_defrag_turn(from);
        }
    }

    fn offer_defrag_turn(&mut self, member: MemberId) {
        let own = self.own_report();
        match self.upkeep.auto_defrag.grant(&self.replica, &self.upkeep.reports, own, member) {
            Some(Turn::Own) => self.start_auto_defrag(),
            Some(Turn::Peer(report)) => self.send(member, &PeerMessage::DefragTurn(report)),
            None => {}
        }
    }

    pub(super) fn handle_defrag_turn(&mut self, report: ReportId) {
        let own = self.own_report();
        if own.id == report && own.defrag == DefragState::Wanted {
            self.start_auto_defrag();
        }
    }

    fn start_auto_defrag(&mut self) {
        self.upkeep.auto_defrag.start();
        self.upkeep.flusher.request_defragment();
        self.event(NodeEvent::AutoDefragStarted { size: self.upkeep.space.size });
    }

    fn own_report(&self) -> Report {
        self.upkeep.own_report(&self.replica, self.duties())
    }

    /// Runs once per tick. A member without another copy of its damaged database raises the CORRUPT alarm.
    pub(super) fn raise_damage_alarm(&mut self) {
        let (member_id, alarm) = (self.replica.id(), AlarmKind::Corrupt);
        if self.modes.database() == Database::ReadOnly
            && self.replica.is_leader()
            && !self.replica.has_alarm(member_id, alarm)
        {
            self.propose_internal(Op::Alarm { action: AlarmAction::Activate, member_id, alarm });
        }
    }

    /// Handles a failed commit. The requests that wait for the storage thread fail.
    pub(super) fn handle_storage_full(&mut self) {
        self.upkeep.space.record_failed_commit(self.replica.now);
        for id in self.requests.waiting(|wait| matches!(wait, Wait::Compaction(_))) {
            self.finish(id, Err(Error::CompactedButFull));
        }
        for id in self.requests.waiting(|wait| *wait == Wait::Defragment) {
            self.finish(id, Err(Error::VolumeFull));
        }
        self.report_shortage();
    }

    pub(super) fn handle_database_space(&mut self, has_reserve: bool) {
        self.upkeep.space.record_reserve(has_reserve);
        self.report_shortage();
    }

    pub(super) fn handle_log_space(&mut self, shortage: Shortage) {
        self.upkeep.space.record_log(shortage);
        self.report_shortage();
    }

    /// Handles a follower's report.
    pub(super) fn handle_shortage(&mut self, from: MemberId, shortage: Shortage) {
        if self.upkeep.space.record_peer(&self.replica, from, shortage) {
            self.handle_full_disk(from);
        }
    }

    /// Runs once per tick.
    pub(super) fn drive_space(&mut self) {
        if self.upkeep.space.tick(&self.replica) {
            self.report_shortage();
        }
        if self.upkeep.space.has_outgrown_quota(&self.replica) {
            self.raise_no_space(self.replica.id());
        }
        if let Some(op) =
            self.upkeep.space.take_disarming(&self.replica, &self.peers, &self.leadership.silence)
        {
            self.propose_internal(op);
        }
        let has_full_disk = self.upkeep.space.has_full_disk(&self.replica, self.replica.id());
        if let Some(eviction) = self.upkeep.pins.tick(&self.replica, has_full_disk) {
            self.outbox.start_job(Work::Evict { eviction });
        }
    }

    pub(super) fn handle_evicted(&mut self, readers: usize) {
        self.upkeep.pins.finish_eviction();
        if readers > 0 {
            self.event(NodeEvent::ReadersEnded { readers });
        }
    }

    fn report_shortage(&mut self) {
        let shortage = self.upkeep.space.take_report(&self.replica);
        if shortage != Shortage::None {
            self.upkeep.flusher.request_release(self.replica.applied());
            self.handle_full_disk(self.replica.id());
        }
        let duties = self.duties();
        if let Some(event) = self.publish.skip_on_full_disk(&self.replica, duties) {
            self.event(event);
        }
        self.send_shortage(shortage);
    }

    /// Tells a new leader of a full disk. If that leader's disk is full too, it would otherwise hand the lead back.
    pub(super) fn repeat_shortage(&mut self) {
        // What this member knew of the quorum belongs to the previous leadership.
        self.upkeep.space.postpone_disarming();
        let shortage = self.upkeep.space.shortage_of(&self.replica, self.replica.id());
        if shortage != Shortage::None {
            self.send_shortage(shortage);
        }
    }

    fn send_shortage(&mut self, shortage: Shortage) {
        if !self.replica.is_leader() && self.is_native(self.replica.leader) {
            self.send(self.replica.leader, &PeerMessage::Shortage(shortage));
        }
    }

    /// On a leader: raises the alarm if no quorum has space, and otherwise leaves the lead to a member with space.
    fn handle_full_disk(&mut self, member: MemberId) {
        if self.replica.is_leader()
            && self.upkeep.space.quorum_shortage(&self.replica, &self.leadership.silence) != Shortage::None
        {
            self.upkeep.space.postpone_disarming();
            self.raise_no_space(AlarmMember::FULL_DISKS.member_id);
        } else if member == self.replica.id() {
            self.resign();
        }
    }

    pub(super) fn raise_no_space(&mut self, member: MemberId) {
        if let Some(op) = self.upkeep.space.take_alarm(&self.replica, member) {
            self.propose_internal(op);
        }
    }
}
