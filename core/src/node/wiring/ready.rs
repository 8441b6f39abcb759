//! Raft's work: appends, messages, and changes of the leader.

use crate::node::consensus::Ready;
use crate::node::snapshots::Batch;
use crate::node::{Node, RaftMessage};

impl Node {
    pub(super) fn can_process_ready(&self) -> bool {
        !self.outbox.has_failed()
            && !self.snapshots.is_installing()
            && !self.apply_queue.is_full(&self.replica.config)
            && self.replica.consensus.has_ready()
    }

    pub(super) fn process_ready(&mut self) {
        while self.can_process_ready() {
            let Ready { mut messages, reads, append, number, held, committed, changes } =
                self.replica.consensus.ready();
            // A leader's messages go first, so that the followers write in parallel with it.
            if !changes {
                self.send_after_change(std::mem::take(&mut messages));
            }
            for (context, index) in reads {
                self.confirm_round(context, index);
            }
            if let Some(position) = append.log_start {
                // The log takes its new start only after the swap, and all other work waits.
                return self.begin_install(position, Some(Batch { number, append, held }));
            }
            self.write_batch(Batch { number, append, held });
            // The consequences of an entry depend on the current role.
            self.check_role_change();
            if changes {
                // The commit is written before the change is applied, because a large command may come first and a
                // removed member does not wait for it.
                self.appends.write_change(&mut self.outbox, self.replica.consensus.hard_state());
                self.send_after_change(messages);
            }
            self.apply_entries(committed);
            self.apply_ahead_of_log();
        }
    }

    /// Applies the committed entries that still wait for this member's disk.
    fn apply_ahead_of_log(&mut self) {
        if self.replica.consensus.is_outpaced()
            && !self.outbox.has_failed()
            && self.appends.may_apply_ahead()
            && self.duties().apply_ahead
        {
            let entries = self.replica.consensus.take_unsynced();
            if !entries.is_empty() {
                self.appends.record_ahead();
                self.apply_entries(entries);
            }
        }
    }

    /// Sends messages once the commit of the last membership change is durable.
    pub(super) fn send_after_change(&mut self, messages: Vec<RaftMessage>) {
        let free = self.appends.hold_for_change(messages);
        self.send_messages(free);
    }

    pub(super) fn write_batch(&mut self, Batch { number, append, held }: Batch) {
        assert!(!self.snapshots.is_installing(), "nothing is appended while the backends are swapped");
        let free = self.appends.write_batch(&mut self.outbox, &self.replica, number, append, held);
        self.send_messages(free);
        // A batch with nothing to write is durable as soon as the preceding append is.
        self.settle_appends();
    }

    pub(super) fn handle_appended(&mut self, seq: u64) {
        self.appends.record_durable(seq);
        self.settle_appends();
        // The flush belongs to the backend that the swap replaces.
        self.appends.release_flush(&mut self.outbox);
        self.swap_when_promised();
        self.finish_repair();
    }

    /// Reports the durable appends to Raft, and sends the messages that waited for them.
    fn settle_appends(&mut self) {
        if let Some(number) = self.appends.take_persisted() {
            self.replica.consensus.persisted(number);
            // Raft refuses an applied index beyond its durable log.
            if self.snapshots.take_persisted(number) {
                self.replica.consensus.applied(self.replica.state.applied());
            }
        }
        while let Some(messages) = self.appends.take_released() {
            self.send_messages(messages);
        }
    }

    /// Handles a change of Raft's role, term or leader since the last call.
    pub(super) fn check_role_change(&mut self) {
        let Some(change) = self.replica.observe() else { return };
        let (led_before, term_before) = (change.led_before, change.term_before);
        change.events.into_iter().for_each(|event| self.event(event));
        // The proposals come first, because they are rebuilt from requests that the steps below finish or add.
        self.proposals.leader_changed(&self.replica, &self.requests, led_before, term_before);
        if led_before {
            self.replica.state.demote_leases();
            self.leases.restart_clocks();
            self.fail_renewals();
            self.return_queued_changes(term_before);
        }
        self.reads.restart();
        self.forward_again();
        self.finish_transfers();
        self.repeat_shortage();
        self.publish.retry_now(self.replica.now);
    }
}
