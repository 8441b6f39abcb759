//! Connects the components: passes each input to them, and carries out their decisions in order.
//!
//! The wiring has no state beyond [`Drain`]. A rule that needs only one component belongs to that component, and a rule
//! about a mode belongs to the table of duties.
//!
//! - `messages`: peers' messages and connections.
//! - `identity`: the checks of each sender, and the refusal of this member.
//! - `requests`, `proposals`, `reads`: the paths of requests.
//! - `ready`, `apply`: Raft's work, and the local consequences of applied entries.
//! - `membership`: changes of the members and of the leader.
//! - `recovery`: snapshots, repairs, and the stop after a difference from etcd.
//! - `returns`: the founding of a cluster, and the return of a member that has lost data.
//! - `storage`: the storage thread's tasks, and disk space.
//! - `timers`: ticks, deadlines and lease expiry.
//! - `status`: the member's condition, its status and its invariants.

mod apply;
mod identity;
mod membership;
mod messages;
mod prefixes;
mod proposals;
mod reads;
mod ready;
mod recovery;
mod requests;
mod returns;
mod status;
mod storage;
mod timers;

use std::sync::Arc;

use super::appends::Appends;
use super::apply_queue::ApplyQueue;
use super::condition::Modes;
use super::consensus::Consensus;
use super::first_features::FirstFeatures;
use super::founding::Founding;
use super::job::Done;
use super::leadership::Leadership;
use super::leases::Leases;
use super::logins::Logins;
use super::outbox::Outbox;
use super::peer_message::PeerMessage;
use super::peers::{Identities, Peers};
use super::proposals::{Confirmation, Proposals};
use super::publish::Publish;
use super::raft_log::RaftLog;
use super::reads::Reads;
use super::recovery::recover_log;
use super::repair::Repair;
use super::replica::Replica;
use super::requests::Requests;
use super::returns::Returns;
use super::snapshots::Snapshots;
use super::upkeep::Upkeep;
use super::v2::V2;
use super::{Config, Damage, Input, Job, JobDone, Node, NodeEvent, Output, ReadTask, Recovered, older_peers};
use crate::auth::Auth;
use crate::backend::Backend;
use crate::error::Fatal;
use crate::mvcc::StoreView;
use crate::start::Health;
use crate::state::Replicated;
use crate::time::Time;
use crate::types::MemberId;
use crate::watch::{WatchHub, WatchOptions};

/// The progress of the current drain.
#[derive(Debug)]
pub(super) struct Drain {
    /// The next poll must do the node's work.
    is_due: bool,
    /// A slice ended with work left over. That work waits for the next drain, so that inputs and messages are
    /// processed in between.
    has_leftover: bool,
    /// The next drain must look at the requests that wait for a hold.
    are_holds_changed: bool,
}

impl Node {
    /// Starts a member from its recovered log and its backend.
    ///
    /// # Errors
    /// The backend cannot be read, or the log and the backend do not match.
    pub fn start(
        config: Config,
        mut recovered: Recovered,
        backend: Arc<dyn Backend>,
        now: Time,
    ) -> Result<Node, Fatal> {
        assert!(
            !config.has_lost_data || recovered.health(config.damage.as_ref()) == Health::Intact,
            "only a member with intact files returns"
        );
        let size = backend.size();
        let state = Replicated::open(backend, config.state_options())?;
        let (applied, voters) = (state.applied(), state.voters().clone());
        let lacks_state = matches!(config.damage, Some(Damage::Lost { .. }));
        // No snapshot explains the database of a member without peers, whichever release wrote its log.
        recovered.records_snapshots |=
            state.cluster().members().map(|member| member.id).eq([config.member_id]);
        let (recovered, first_append) =
            if lacks_state { (recovered, None) } else { recover_log(recovered, applied)? };
        let logins = Logins::new(&recovered.entries);
        let applied_entries =
            &recovered.entries[..recovered.entries.partition_point(|entry| entry.index <= applied.index)];
        let confirmation = match state.is_in_transition() {
            true => Confirmation::of(applied_entries, applied.index),
            false => Confirmation::default(),
        };
        let identities =
            Identities::new(&config, older_peers::is_blank(recovered.last().term, recovered.promised));
        let is_half_healed = recovered.is_half_healed(config.identity);
        let modes = Modes::at_start(&config, recovered.promised);
        let (log, repair) = if lacks_state || !recovered.damaged.is_empty() {
            let repair = Repair::new(recovered, config.damage.as_ref(), now);
            (repair.interim_log(applied, voters), Some(repair))
        } else {
            let Recovered { log_start, hard_state, entries, .. } = recovered;
            (RaftLog::new(log_start, entries, hard_state, voters, applied), None)
        };
        let consensus = Consensus::new(&config, log, applied.index)?;
        let watch_options = WatchOptions {
            progress_interval: config.watch_progress_interval,
            fragment_bytes_max: config.request_bytes_max + (512 << 10),
            ..config.watch.clone()
        };
        let replica = Replica::new(config, now, consensus, state);
        let mut node = Node {
            modes,
            outbox: Outbox::default(),
            drain: Drain { is_due: true, has_leftover: false, are_holds_changed: false },
            next_tick: now + replica.config.heartbeat,
            peers: Peers::new(identities),
            leadership: Leadership::new(&replica),
            publish: Publish::default(),
            first_features: FirstFeatures::default(),
            requests: Requests::default(),
            proposals: Proposals::default(),
            confirmation,
            rates: super::rates::Rates::default(),
            reads: Reads::default(),
            leases: Leases::default(),
            logins,
            watch: WatchHub::new(watch_options, replica.config.seed ^ replica.config.boot),
            v2: V2::default(),
            appends: Appends::default(),
            apply_queue: ApplyQueue::default(),
            snapshots: Snapshots::default(),
            repair,
            founding: Founding::default(),
            returns: Returns::default(),
            upkeep: Upkeep::new(&replica, size),
            replica,
        };
        if *node.replica.state.auth() != Auth::default() {
            node.publish_auth(node.replica.state.auth_state());
        }
        node.peers.update(&node.replica, &mut node.outbox);
        node.watch.set_held(node.replica.state.held_prefixes());
        if let Some(append) = first_append {
            node.appends.write(&mut node.outbox, append);
        }
        if node.repair.is_some() {
            node.begin_repair()?;
        } else if node.replica.config.has_lost_data {
            node.begin_absence();
        } else if is_half_healed {
            node.await_data();
        } else {
            node.first_election();
        }
        Ok(node)
    }

    /// Handles one input. This never fails: any problem becomes a reply, an event or [`Output::Fatal`].
    pub fn handle(&mut self, now: Time, input: Input) {
        self.set_time(now);
        if self.outbox.has_failed() {
            return;
        }
        self.drain.is_due = true;
        match input {
            Input::Wakeup => {}
            Input::Request { id, caller, request, timeout } => {
                self.handle_request(id, caller, request, timeout)
            }
            Input::Abandoned { id } => self.handle_abandoned(id),
            Input::WatchOpen { stream } if self.duties().serve.close_watch_streams() => {
                self.emit(Output::CloseWatch { stream })
            }
            Input::WatchOpen { stream } => self.watch.open(stream),
            Input::WatchCreate { stream, caller, request } => self.create_watcher(stream, caller, &request),
            Input::WatchRefuse { stream, error } => {
                if self.watch.refuse(stream, error.as_status()).is_err() {
                    self.close_unread_stream(stream);
                }
            }
            Input::WatchCancel { stream, watch_id } => self.watch.cancel(stream, watch_id),
            Input::WatchProgress { stream } => self.watch.request_progress(stream),
            Input::WatchCredit { stream, responses } => self.watch.credit(stream, responses),
            Input::WatchClose { stream } => self.watch.close(stream),
            Input::Peer { from, message } => self.handle_peer(from, None, &message),
            Input::PeerConnected { peer } => self.handle_link_opened(peer),
            Input::PeerAnnounced { peer, features } => {
                self.peers.record_features(&self.replica, &mut self.outbox, peer, features);
                self.resume_feature_requests();
            }
            Input::PeerRunsEtcd { peer } => self.peers.record_etcd(&self.replica, &mut self.outbox, peer),
            Input::PeerIntroduced { peer } => self.peers.identities.introduce(peer),
            Input::PeerUnreachable { peer } => self.handle_link_failed(peer),
            Input::PeerLost { peer } => self.handle_link_lost(peer),
            Input::StrangerRefused { peer, history, is_stranded } => {
                self.handle_stranger(peer, history, is_stranded)
            }
            Input::RefusedAsStranger { peer, history, has_data } => {
                self.handle_refusal_as_stranger(peer, history, has_data)
            }
            Input::Removed if self.is_restored() && self.is_blank() => {
                self.refuse(self.refusal_as_restored("a peer knows of its removal"))
            }
            Input::Removed => self.handle_removed(),
            Input::Appended { seq } => self.handle_appended(seq),
            Input::Flushed { size } => self.handle_flushed(size),
            Input::CompactionAdvanced { size } => self.handle_compaction_advanced(size),
            Input::Compacted { to, size } => self.handle_compacted(to, size),
            Input::StorageFull => self.handle_storage_full(),
            Input::DatabaseSpace { has_reserve } => self.handle_database_space(has_reserve),
            Input::LogSpace { shortage } => self.handle_log_space(shortage),
            Input::Defragmented { result, size } => self.handle_defragmented(result, size),
            Input::SnapshotSent { to, ok } => self.handle_snapshot_sent(to, ok),
            Input::SnapshotStarted { from } => self.handle_transfer_started(from),
            Input::SnapshotFailed { from } => self.handle_transfer_ended(from),

            Input::SnapshotReceived { from, header } => self.handle_snapshot_received(from, &header),
            Input::SnapshotInstalled { size } => self.handle_snapshot_installed(size),
            Input::JobDone { done } => self.handle_job_done(&done),
            Input::Resign => self.resign(),
            Input::Diverged { reason } => self.handle_diverged(reason),
        }
    }

    /// Returns the next output, or `None` when the drain is complete.
    pub fn poll(&mut self) -> Option<Output> {
        if self.drain.is_due && !self.outbox.has_failed() {
            self.drain.is_due = false;
            self.pump();
        }
        let output = self.outbox.take_output();
        if output.is_none() && std::mem::take(&mut self.drain.has_leftover) {
            self.drain.is_due = true;
        }
        output
    }

    /// Returns whether the next drain continues the work of an earlier drain.
    pub fn has_leftover_work(&self) -> bool {
        self.drain.is_due
    }

    /// Takes the view that an output or a reply refers to. Each view can be taken once.
    pub fn take_view(&mut self, view: u64) -> Option<StoreView> {
        self.outbox.take_view(view)
    }

    /// Takes the read announced by [`Output::StartRead`]. Each read can be taken once.
    pub fn take_read(&mut self, id: u64) -> Option<ReadTask> {
        self.outbox.take_read(id)
    }

    /// Takes the job announced by [`Output::StartJob`]. Each job can be taken once.
    pub fn take_job(&mut self, id: u64) -> Option<Job> {
        self.outbox.take_job(id)
    }

    fn handle_job_done(&mut self, done: &JobDone) {
        match done.take() {
            Some(Done::Applied { number, done, revision }) => self.handle_offloaded(number, done, revision),
            Some(Done::EventsBuilt { number, done, revision }) => {
                self.finish_offloaded(number, *done, Some(revision))
            }
            Some(Done::Prefetched { index }) => self.apply_queue.finish_prefetch(index),
            Some(Done::History { result }) => self.watch.handle_result(*result),
            Some(Done::Read { id, result }) => self.reply(id, *result),
            Some(Done::Evicted { readers }) => self.handle_evicted(readers),
            Some(Done::Hash { hash }) => self.handle_compacted_hash(hash),
            Some(Done::Counted { counts }) => self.handle_counted(counts),
            None => {}
        }
    }

    /// Does the work that the inputs of this drain have made possible.
    fn pump(&mut self) {
        self.apply_queue.begin_slice(&self.replica.config);
        // Timers come first, so that their proposals share this drain's append.
        self.advance_time();
        self.resume_held_requests();
        self.release_paced_writes();
        self.release_writes();
        // Entries from the last slice precede those that Raft commits below.
        self.apply_entries([]);
        // Proposals and read rounds give Raft new work, and both need the current leader.
        loop {
            self.process_ready();
            self.check_role_change();
            self.route_waiting();
            self.start_read_round();
            if !self.can_process_ready() {
                break;
            }
        }
        self.after_apply();
        self.drive_watch();
        // The flush comes last, so that it covers everything that this drain has applied.
        self.maintain_storage();
        self.leadership.stalls.measure(&self.replica, &self.appends);
        self.invariants();
    }

    fn emit(&mut self, output: Output) {
        self.outbox.emit(output);
    }

    fn event(&mut self, event: NodeEvent) {
        self.outbox.event(event);
    }

    fn send(&mut self, to: MemberId, message: &PeerMessage) {
        self.peers.send(&self.replica, &mut self.outbox, to, message);
    }

    /// Stops the member, replacing all queued outputs with the fatal error.
    fn fail(&mut self, fatal: Fatal) {
        self.outbox.fail(None, fatal);
    }
}
