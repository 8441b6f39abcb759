//! Snapshots in both directions, the repair of this member or of another, and the stop of a member that differs from etcd.

use crate::api::Member;
use crate::backend::Size;
use crate::command::CommandId;
use crate::error::{Error, Fatal};
use crate::node::condition::{Database, Limit, Log, Source, Vote};
use crate::node::consensus::Consensus;
use crate::node::peer_message::{PeerMessage, RepairResponse};
use crate::node::repair::{Action, Donor, Repair};
use crate::node::snapshots::Batch;
use crate::node::{AuthUpdate, Damage, Node, NodeEvent, Output, RaftMessage};
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, EntryId, LogStart};

impl Node {
    pub(super) fn send_state(&mut self, to: MemberId, header: &PeerMessage) {
        let view = self.outbox.pin(self.replica.state.pin());
        self.event(NodeEvent::SnapshotSending { to, index: self.replica.applied() });
        let header = self.peers.identities.encode(&self.replica, header);
        self.emit(Output::SendSnapshot { to, view, header });
    }

    pub(super) fn handle_snapshot_sent(&mut self, to: MemberId, ok: bool) {
        if self.snapshots.finish_sending(to, ok) {
            self.replica.consensus.report_snapshot(to, ok);
        }
    }

    pub(super) fn handle_snapshot_received(&mut self, from: MemberId, header: &[u8]) {
        self.handle_transfer_ended(from);
        // The transfer may have begun before the sender learned what its notices say.
        let is_foreign = self.peers.identities.is_foreign(from);
        let header = PeerMessage::decode_stamped(header)
            .filter(|(stamp, header)| !is_foreign && self.accepts_sender(from, *stamp, header));
        let is_accepted = match header.map(|(_, header)| header) {
            _ if self.snapshots.is_installing() || self.replica.consensus.has_snapshot() => false,
            Some(PeerMessage::Raft(message)) if self.duties().vote != Vote::Silent => {
                self.step_snapshot(from, message)
            }
            Some(PeerMessage::RepairSnapshot { index, term }) => self.install_state(index, term),
            _ => false,
        };
        if !is_accepted {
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
        if message.from != from || message.to != self.replica.id() || !message.is_snapshot() {
            return false;
        }
        self.replica.consensus.step(message);
        if self.replica.consensus.has_snapshot() {
            // The crate has already taken the snapshot's voters. An older membership change would overwrite them.
            self.apply_queue.clear();
        }
        self.replica.consensus.has_snapshot()
    }

    /// Promises a snapshot's position in the log. The swap waits for that append, so that a restart can explain a
    /// backend that is ahead of the log.
    pub(super) fn begin_install(&mut self, position: LogStart, batch: Option<Batch>) {
        assert_eq!(batch.is_none(), self.repair.is_some(), "Raft accepts snapshots only after a repair");
        self.appends.write(&mut self.outbox, Append { promised: Some(position), ..Append::default() });
        self.snapshots.begin_install(position.index, self.appends.emitted(), batch);
    }

    pub(super) fn swap_when_promised(&mut self) {
        if self.snapshots.take_swap(self.appends.durable()) {
            self.emit(Output::InstallSnapshot);
        }
    }

    pub(super) fn handle_snapshot_installed(&mut self, size: Size) {
        let (index, batch) = self.snapshots.finish_swap();
        self.upkeep.space.size = size;
        let result = self.adopt_backend(index).and_then(|()| match batch {
            Some(batch) => {
                self.write_batch(batch);
                Ok(())
            }
            None => self.resume_repair(),
        });
        match result {
            Ok(()) => self.event(NodeEvent::SnapshotInstalled { index }),
            Err(fatal) => self.fail(fatal),
        }
    }

    /// Brings every component up to the state of the new backend.
    fn adopt_backend(&mut self, index: Index) -> Result<(), Fatal> {
        let auth = self.replica.state.auth();
        let (users, revision): (Vec<_>, _) =
            (auth.users().map(|(name, _)| name.clone()).collect(), auth.revision());
        let auth_changed = self.replica.state.reopen(index)?;
        if let Some(feed) = &mut self.upkeep.feed {
            feed.clear();
        }
        // The snapshot may skip a revocation, and in a transition some requests ignore the revision of a token.
        if self.replica.state.is_in_transition() && self.replica.state.auth().revision() != revision {
            users.into_iter().for_each(|user| self.publish_auth(AuthUpdate::Revoked { user }));
        }
        let applied = self.replica.state.applied();
        if self.repair.is_none() {
            // A leader of release 0.2.0 may have announced wrong voters in the snapshot's header.
            self.replica.consensus.set_voters(self.replica.state.voters())?;
        }
        self.proposals.handle_skipped_entries(&self.requests, applied.term);
        self.upkeep.flusher.reset(applied.index);
        self.upkeep.hashing.forget();
        // A member that has lost data has claimed that authentication is enabled.
        if auth_changed || self.modes.database() == Database::CatchingUp {
            self.publish_auth(self.replica.state.auth_state());
        }
        self.peers.update(&self.replica, &mut self.outbox);
        let done = self.v2.recheck(&self.replica)?;
        self.finish_v2(done);
        self.follow_holds();
        self.watch.handle_restore(&self.replica.state.store().view());
        // The skipped entries may have revoked a permission long ago.
        if self.replica.state.auth().is_enabled() {
            self.watch.close_streams_with_orphans();
        }
        if self.replica.state.is_migrating() {
            self.watch.revoke(&|_, _| Err(Error::Migrating));
        }
        self.finish_compaction_requests();
        Ok(())
    }

    /// Starts the repair that the node's start has found necessary.
    pub(super) fn begin_repair(&mut self) -> Result<(), Fatal> {
        let repair = self.repair.as_ref().expect("the start has created a repair");
        if let Some(Damage::Lost { members, .. }) = &self.replica.config.damage {
            // The users are unknown, so routes that need no user while authentication is off must stay closed.
            self.outbox.emit(Output::Auth(AuthUpdate::State { enabled: true, revision: 0 }));
            for Member { id, peer_urls, .. } in members.iter().filter(|member| member.id != self.replica.id())
            {
                self.peers.set(&mut self.outbox, *id, peer_urls.clone());
            }
            return Ok(());
        }
        for damaged in repair.missing() {
            if self.peers.is_alone() {
                return Err(damaged.error().into());
            }
            self.outbox.event(NodeEvent::LogEntryDamaged(damaged.clone()));
        }
        Ok(())
    }

    pub(super) fn drive_repair(&mut self) {
        let Some(repair) = &mut self.repair else { return };
        let actions = repair.ask(&self.replica, &self.peers, self.snapshots.is_installing());
        self.perform(actions);
    }

    pub(super) fn handle_repair_offer(&mut self, from: MemberId, applied: Index) {
        let Some(repair) = &mut self.repair else { return };
        let actions = repair.handle_offer(&self.replica, from, applied, self.snapshots.is_installing());
        self.perform(actions);
    }

    pub(super) fn handle_repair_reply(&mut self, from: MemberId, term: Term, responses: Vec<RepairResponse>) {
        // A state comes first, and decides which entries are still missing.
        if self.snapshots.is_installing() || self.modes.database() == Database::Lost {
            return;
        }
        let Some(repair) = &mut self.repair else { return };
        let actions = repair.handle_reply(&self.replica, &self.peers, from, term, responses);
        self.perform(actions);
        self.finish_repair();
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Report(event) => self.event(event),
                Action::Send(to, message) => self.send(to, &message),
                Action::Overwrite(entries) => self.appends.write_repair(&mut self.outbox, entries),
            }
        }
    }

    pub(super) fn handle_transfer_started(&mut self, from: MemberId) {
        if let Some(repair) = &mut self.repair {
            repair.transfer_started(from, self.replica.now);
        }
    }

    pub(super) fn handle_transfer_ended(&mut self, from: MemberId) {
        if let Some(repair) = &mut self.repair {
            repair.transfer_ended(from, self.replica.now);
        }
    }

    /// Continues the repair after a peer's state has replaced the backend.
    fn resume_repair(&mut self) -> Result<(), Fatal> {
        if self.modes.database() == Database::Lost {
            self.modes.state_fetched();
            self.publish_auth(self.replica.state.auth_state());
        }
        let repair = self.repair.as_mut().expect("a repair lasts until its state is installed");
        let applied = self.replica.state.applied();
        let first_append = repair.resume(applied)?;
        let log = repair.interim_log(applied, self.replica.state.voters().clone());
        self.replica.consensus = Consensus::new(&self.replica.config, log, applied.index)?;
        if let Some(append) = first_append {
            self.appends.write(&mut self.outbox, append);
        }
        self.finish_repair();
        Ok(())
    }

    /// Starts Raft once every entry is intact and durable, and the discarded entries are gone from the log.
    pub(super) fn finish_repair(&mut self) {
        let complete = self.repair.as_mut().filter(|repair| !repair.is_incomplete());
        if let Some(append) = complete.and_then(Repair::take_truncation) {
            self.appends.write(&mut self.outbox, append);
        }
        let durable = self.appends.are_all_durable();
        let Some(repair) = self.repair.take_if(|repair| !repair.is_incomplete() && durable) else { return };
        if let Err(fatal) = self.start_raft(repair) {
            self.fail(fatal);
        }
    }

    fn start_raft(&mut self, repair: Repair) -> Result<(), Fatal> {
        assert_ne!(self.modes.database(), Database::Lost, "Raft starts on a state");
        let applied = self.replica.state.applied();
        let (log, event) = repair.finish(applied, self.replica.consensus.log().voters().clone());
        self.replica.consensus = Consensus::new(&self.replica.config, log, applied.index)?;
        self.first_election();
        event.into_iter().for_each(|event| self.event(event));
        Ok(())
    }

    pub(super) fn handle_repair_request(&mut self, from: MemberId, entries: Vec<EntryId>) {
        let is_settled = self.appends.are_all_durable() && !self.replica.consensus.has_ready();
        let donor = Donor {
            replica: &self.replica,
            source: self.duties().source,
            repair: self.repair.as_ref(),
            is_certain: is_settled && self.log_mode() == Log::Intact,
        };
        for reply in donor.replies(entries) {
            self.send(from, &reply);
        }
    }

    /// Sends the state to a member that cannot repair an entry.
    pub(super) fn handle_repair_state(&mut self, from: MemberId, index: Index) {
        if self.duties().source <= Source::State
            && let Some(header) = self.snapshots.send_for_repair(&self.replica, from, index)
        {
            self.send_state(from, &header);
        }
    }

    /// Stops serving: only Raft's log and the status leave the member afterwards. A leader keeps leading until its handover, so
    /// that the other members keep serving.
    pub(super) fn handle_diverged(&mut self, reason: String) {
        self.modes.diverge(reason);
        for id in self.requests.waiting(|_| true) {
            self.proposals.forget(id);
            self.v2.forget(id);
            // A write may still commit, and a follower repeats its request at the next leader.
            self.finish(
                id,
                Err(if id < CommandId::INTERNAL { Error::Stopped } else { Error::LeaderChanged }),
            );
        }
        self.close_watch_streams();
        self.announce_stop();
    }

    /// A client reopens a closed stream on another member, whereas it gives up on a canceled watcher.
    pub(super) fn close_watch_streams(&mut self) {
        for stream in self.watch.stream_ids() {
            self.watch.close(stream);
            self.emit(Output::CloseWatch { stream });
        }
    }

    /// Runs once per tick. Tells the peers not to choose this member as a leader, and not to finish the transition.
    pub(super) fn announce_stop(&mut self) {
        if self.duties().serve.has(Limit::Stopped) {
            let peers: Vec<MemberId> = self.peers.ids().filter(|peer| self.peers.runs_cairn(*peer)).collect();
            peers.into_iter().for_each(|peer| self.send(peer, &PeerMessage::Stopped));
        }
    }

    /// Fails a snapshot that Raft has requested. Raft asks again after the next heartbeat.
    pub(super) fn withhold_snapshot(&mut self, to: MemberId) {
        self.replica.consensus.report_snapshot(to, false);
        if self.leadership.handover.record_stranded(to) {
            self.event(NodeEvent::SnapshotWithheld { to });
        }
    }
}
