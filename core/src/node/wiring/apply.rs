//! Applies committed entries to the replicated state and handles the local consequences: notifying watchers,
//! responding to the client, informing peers and operators, and leaving after a removal.
//!
//! Only [`crate::state`] changes the state. Nothing in this module influences a command's result, except for
//! etcd's limit of learners in a transition, and the promotion of a learner that this limit has skipped.

use crate::api::{AlarmMember, Request, ResponseBody};
use crate::command::{Command, CommandId, Op};
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::mvcc::StoreView;
use crate::node::apply_queue::Origin;
use crate::node::condition::Limit;
use crate::node::job::Work;
use crate::node::prefetch::Prefetch;
use crate::node::requests::Wait;
use crate::node::{AuthUpdate, Feed, Node, NodeEvent, Output, apply_counts, transition};
use crate::record::Anchor;
use crate::state::{Applied, Effect, LargeCommandDone, Step};
use crate::time::Time;
use crate::types::Index;
use crate::v2::UnixNanos;
use crate::wal::{LogEntry, LogStart};
use crate::watch::LargeRevision;
use crate::work;

impl Node {
    /// Starts to keep applied entries for the continuous archive. `unix` is the wall-clock time of the node's start.
    pub fn start_feed(&mut self, unix: UnixNanos) {
        self.upkeep.feed = Some(Box::new(Feed::new(&self.replica, unix)));
    }

    /// Returns the applied entries that the archive may lack.
    ///
    /// # Panics
    /// The feed was not started.
    pub fn feed(&mut self) -> &mut Feed {
        self.upkeep.feed.as_mut().expect("a driver that archives starts the feed")
    }

    /// Returns the current state with its anchor. If there is no anchor, as after a snapshot, this member proposes a
    /// command without an effect, so that a later call succeeds.
    pub fn anchored_view(&mut self) -> Option<(Anchor, StoreView)> {
        let anchor = self.feed().anchor();
        if anchor.is_none() && self.replica.state.is_replayable() {
            self.propose_internal(Op::LeaseCheckpoint(Vec::new()));
            self.drain.is_due = true;
        }
        Some((anchor?, self.replica.state.store().view()))
    }

    /// Queues committed entries, and applies as many as fit in this slice.
    pub(super) fn apply_entries(&mut self, entries: impl IntoIterator<Item = LogEntry>) {
        self.apply_queue.push(entries);
        let before = self.replica.applied();
        if let Err(fatal) = self.apply_slice().and_then(|()| self.prefetch_waiting()) {
            return self.fail(fatal);
        }
        // Entries that wait for the disk resume when the flush, append or prefetch completes.
        self.drain.has_leftover |= self.apply_queue.is_ready(&self.replica, &self.appends);
        if self.replica.applied() > before {
            self.record_applied();
        }
    }

    fn apply_slice(&mut self) -> Result<(), Fatal> {
        while let Some(entry) = self.apply_queue.pop(&self.replica, &self.appends) {
            let work_before = work::done();
            let command = decode(&entry);
            // The cluster does not ask a removed member before it uses a feature.
            if self.modes.is_removed()
                && !command.as_ref().is_ok_and(|it| it.iter().all(|it| self.supports(it)))
            {
                self.apply_queue.end_before(entry);
                self.stop_as_removed();
                break;
            }
            let command = command?;
            // An entry that was prefetched ahead of its turn is checked again, because it may take another branch.
            if let Some(command) = &command
                && self.apply_queue.may_postpone(entry.index)
                && self.prefetch(entry.index, &command.op)?
            {
                self.apply_queue.postpone(entry);
                break;
            }
            self.apply_entry(&entry, command)?;
            if let Some(feed) = &mut self.upkeep.feed {
                feed.begin_entry(entry.data.clone());
                if !self.apply_queue.is_offloaded() {
                    feed.finish_entry(&self.replica);
                }
            }
            self.apply_queue.record_cost(entry.data, work::done() - work_before, self.replica.now);
        }
        Ok(())
    }

    fn supports(&self, command: &Command) -> bool {
        command.features().all(|feature| self.replica.config.features.contains(&feature))
    }

    fn prefetch_waiting(&mut self) -> Result<(), Fatal> {
        while let Some(entry) = self.apply_queue.look_ahead() {
            // An entry that cannot be decoded stops the member at its turn.
            if let Ok(Some(command)) = decode(&entry) {
                self.prefetch(entry.index, &command.op)?;
            }
        }
        Ok(())
    }

    /// Starts a prefetch if the command needs one, and returns whether it does.
    fn prefetch(&mut self, index: Index, op: &Op) -> Result<bool, Fatal> {
        let Some(prefetch) = Prefetch::needed_by(op, &self.replica)? else { return Ok(false) };
        self.apply_queue.start_prefetch(index);
        self.outbox.start_job(Work::Prefetch { index, prefetch, op: Box::new(op.clone()) });
        Ok(true)
    }

    fn record_applied(&mut self) {
        let last = self.replica.state.applied();
        if self.replica.is_leader() {
            self.logins.record_leadership();
        }
        self.proposals.applied_term(last.term);
        self.replica.consensus.applied(last);
    }

    /// Applies an entry, or hands it to another thread if it is large.
    fn apply_entry(&mut self, entry: &LogEntry, command: Option<Command>) -> Result<(), Fatal> {
        assert_eq!(entry.index, self.replica.applied().next(), "entries are applied in order, each once");
        assert!(!self.snapshots.is_installing(), "nothing is applied while the backends are swapped");
        let at = LogStart { index: entry.index, term: entry.term };
        self.upkeep.flusher.record_entry(entry.data.len());
        self.confirmation.record(at, command.as_ref().map(|command| &command.op));
        let Some(command) = command else {
            self.replica.state.apply_empty(at);
            return Ok(());
        };
        let id = transition::local_id(&self.replica, command.id);
        if transition::exceeds_learners(&self.replica, &command) {
            self.replica.state.apply_empty(at);
            self.finish_applied(id, Err(Error::TooManyLearners));
            return Ok(());
        }
        if self.upkeep.space.is_unchecked(&self.replica, &command) && !self.duties().serve.has(Limit::Shadow)
        {
            self.upkeep.space.record_growth();
        }
        let command = transition::keep_quorum(&self.replica, command);
        let has_etcd_entry = command.id.etcd_request().is_some();
        let origin = Origin { id, has_etcd_entry, counter_index: apply_counts::counter_index(&command.op) };
        match self.replica.state.apply(at, command, self.replica.now)? {
            Step::Done(applied) => self.handle_applied(origin, applied),
            Step::Large(command) => {
                let number = self.apply_queue.offload(origin);
                self.outbox.start_job(Work::Apply { number, command });
                Ok(())
            }
        }
    }

    /// Handles the result of an offloaded command, whose events may need another job.
    pub(super) fn handle_offloaded(
        &mut self,
        number: u64,
        done: Box<LargeCommandDone>,
        mut revision: Option<Box<LargeRevision>>,
    ) {
        match revision.take_if(|revision| self.watch.plan_large(revision)) {
            Some(revision) => self.outbox.start_job(Work::BuildEvents { number, done, revision }),
            None => self.finish_offloaded(number, *done, revision),
        }
    }

    /// Makes the result of an offloaded command visible.
    pub(super) fn finish_offloaded(
        &mut self,
        number: u64,
        done: LargeCommandDone,
        revision: Option<Box<LargeRevision>>,
    ) {
        let Some(origin) = self.apply_queue.resume(number) else { return };
        let applied = self.replica.state.adopt(done);
        if let Some(feed) = &mut self.upkeep.feed {
            feed.finish_entry(&self.replica);
        }
        let view = self.replica.state.store().view();
        let notified = revision.map_or(Ok(()), |revision| self.watch.notify_large(*revision, &view));
        match notified.and_then(|()| self.handle_applied(origin, applied)) {
            Ok(()) => self.record_applied(),
            Err(fatal) => self.fail(fatal),
        }
    }

    /// Handles the local consequences of an applied command.
    fn handle_applied(&mut self, origin: Origin, applied: Applied) -> Result<(), Fatal> {
        let Applied { mut result, changes, events, effects } = applied;
        // The repair ends first, because the same command may publish this member.
        if self.replica.is_own(origin.id) && self.modes.caught_up() {
            // A member that had lost data has claimed that authentication is enabled, and may have needed no snapshot.
            self.emit(Output::Auth(self.replica.state.auth_state()));
            self.event(NodeEvent::DatabaseRepaired { index: self.replica.applied() });
        }
        self.apply_queue.count(origin, result.is_ok());
        if !changes.is_empty() {
            self.watch.notify(&changes, &self.replica.state.store().view())?;
            let state = &self.replica.state;
            // Only a revert writes to a held prefix, and the rate does not apply to it.
            if state.store().has_limits()
                && !self.replica.is_own(origin.id)
                && !state.is_held(&changes[0].kv.key)
            {
                self.rates.record_foreign(&self.replica, &changes);
            }
        }
        for effect in effects {
            let is_old_login = matches!(effect, Effect::Auth(AuthUpdate::Token { .. }))
                && !self.replica.is_own(origin.id)
                && self.logins.is_old(self.replica.state.applied());
            if !is_old_login {
                self.handle_effect(effect)?;
            }
        }
        if let Ok(ResponseBody::V2(response)) = &mut result {
            let done = self.v2.handle_applied(&events, &response.result);
            self.finish_v2(done);
            response.raft_index = self.replica.consensus.committed();
        }
        if origin.has_etcd_entry
            && self.replica.is_own(origin.id)
            && let Some(pending) = self.requests.get(origin.id.seq)
            && let Some(reason) =
                transition::reason_to_withhold(&self.replica, &pending.caller, &pending.request)
        {
            result = result.and(Err(reason));
        }
        // The reply comes last, so that the client finds the command's effects in the driver too.
        self.finish_applied(origin.id, result);
        Ok(())
    }

    fn handle_effect(&mut self, effect: Effect) -> Result<(), Fatal> {
        match effect {
            Effect::FeatureEnabled(Feature::Converted) => {
                self.publish.retry_now(self.replica.now);
                let members = self.replica.state.cluster().members().map(|member| member.id).collect();
                self.event(NodeEvent::TransitionFinished { members });
            }
            Effect::FeatureEnabled(feature) => self.event(NodeEvent::FeatureEnabled { feature }),
            Effect::Compacted { previous, revision } => {
                self.hash_compacted(previous, revision);
                self.upkeep.flusher.request_flush();
                self.event(NodeEvent::CompactionScheduled { revision });
            }
            Effect::LeaseRevoked { id } => self.proposals.forget_revocation(id, self.replica.applied()),
            Effect::Alarm { alarm: AlarmMember { member_id, alarm }, active } => self.event(if active {
                NodeEvent::AlarmRaised { member_id, alarm }
            } else {
                NodeEvent::AlarmCleared { member_id, alarm }
            }),
            Effect::Membership(change) => {
                // A member repairs its log only if its files show that it is not the only voter.
                if self.replica.state.cluster().voters().count() == 2 {
                    self.upkeep.flusher.request_flush();
                }
                self.handle_membership_change(change)?;
            }
            Effect::Published { member, name, client_urls } => {
                let duties = self.duties();
                if let Some(event) =
                    self.publish.handle_applied(&self.replica, duties, member, &name, &client_urls)
                {
                    self.event(event);
                } else if member != self.replica.id() {
                    self.event(NodeEvent::PeerPublished);
                }
            }
            Effect::ClusterVersionSet { version } => {
                self.publish.retry_now(self.replica.now);
                self.event(NodeEvent::ClusterVersionSet { version });
            }
            Effect::DowngradeEnabled { target } => self.event(NodeEvent::DowngradeReady { target }),
            Effect::Auth(update) => self.publish_auth(update),
            Effect::AuthChanged { users_at_risk } => {
                self.emit(Output::Auth(self.replica.state.auth_state()));
                let state = &self.replica.state;
                self.watch
                    .revoke_of_users(&users_at_risk, &|caller, range| state.permits_watch(caller, range));
            }
            Effect::MigrationStarted { source } => {
                self.upkeep.hashing.forget();
                self.watch.revoke(&|_, _| Err(Error::Migrating));
                self.event(NodeEvent::MigrationStarted { source });
            }
            Effect::MigrationEnded { revision } => {
                self.watch.handle_restore(&self.replica.state.store().view());
                self.leases.restart_clocks();
                self.event(NodeEvent::MigrationEnded { revision });
            }
            Effect::Hold { prefix, is_held } => {
                self.follow_holds();
                self.event(NodeEvent::PrefixHeld { prefix, is_held });
            }
        }
        Ok(())
    }

    /// Starts hashing the rows of a compaction that was just applied.
    fn hash_compacted(&mut self, previous: i64, revision: i64) {
        self.upkeep.hashing.forget();
        // In a request, 0 means the current revision. A migration target may never have had the compacted
        // rows.
        if revision > 0 && self.duties().compact {
            self.upkeep.hashing.schedule(previous, revision, self.replica.state.store().view());
            self.start_hashing();
        }
    }

    /// Reports an auth change to the driver, and cancels the watchers that are no longer permitted.
    pub(super) fn publish_auth(&mut self, update: AuthUpdate) {
        let enabled = matches!(update, AuthUpdate::State { enabled: true, .. });
        self.emit(Output::Auth(update));
        if enabled {
            let state = &self.replica.state;
            self.watch.revoke(&|caller, range| state.permits_watch(caller, range));
        }
    }

    /// Responds to the command's client, if the request was made to this run of this member.
    fn finish_applied(&mut self, id: CommandId, result: Result<ResponseBody, Error>) {
        if !self.replica.is_own(id) {
            return;
        }
        self.proposals.forget(id.seq);
        // If another leader was elected meanwhile, it counts from the remainder that this renewal resets.
        let still_leader = self.replica.is_leader() && self.replica.state.applied().term == self.replica.term;
        let Some(pending) = self.requests.get_mut(id.seq) else { return };
        let result = match (&pending.request, result) {
            (Request::Compact { revision, physical: true }, Ok(_)) => {
                pending.wait = Wait::Compaction(*revision);
                // The duration depends on the amount of data, and etcd also waits without a timeout.
                return self.requests.postpone(id.seq, Time(u64::MAX));
            }
            (Request::LeaseKeepAlive { .. }, Ok(_)) if !still_leader => Err(Error::LeaderChanged),
            (&Request::LeaseKeepAlive { id }, Ok(_)) => Ok(self.complete_renewal(id)),
            (_, result) => result,
        };
        self.finish(id.seq, result);
    }

    /// Runs the work that depends on newly applied entries.
    pub(super) fn after_apply(&mut self) {
        if self.outbox.has_failed() {
            return;
        }
        // Renewals run as reads, so the lessor must be primary before the first read runs.
        self.drive_leases();
        self.run_confirmed_reads();
        self.leases.release_expiry(&self.requests);
        self.run_waiting_hashes();
        self.trim_log();
        if let Some(feed) = &mut self.upkeep.feed {
            feed.observe(&self.replica);
        }
    }

    fn trim_log(&mut self) {
        let keep =
            self.snapshots.catching_up.retention(&self.replica, &self.peers, self.upkeep.space.size.in_use);
        let keep = if self.duties().keeps_log() { keep.by_size_only() } else { keep };
        if self.replica.consensus.compact(&keep) {
            self.event(NodeEvent::LogCompacted { index: self.replica.consensus.log().first() });
        }
    }
}

/// Returns an entry's command. A leader's first entry has none, nor has the `raft` crate's replacement for a
/// configuration change that it refused.
fn decode(entry: &LogEntry) -> Result<Option<Command>, Fatal> {
    work::add(20 + entry.data.len() / 512);
    if entry.data.is_empty() {
        return Ok(None);
    }
    Command::decode(&entry.data).map(Some).map_err(|what| {
        Fatal::corrupt(format!(
            "log entry {} cannot be applied: {what}; the member's log may be damaged or written by a \
             newer version",
            entry.index
        ))
    })
}
