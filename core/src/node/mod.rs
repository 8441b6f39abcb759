//! A member as a state machine, with time and randomness passed in.
//!
//! [`Node::handle`] takes one input and never fails, blocks or does IO. [`Node::poll`] returns the actions to
//! perform. A driver feeds all available inputs and then polls until `None`. This is called a *drain*, and
//! each drain is one group commit.
//!
//! - `consensus`, `raft_types`, `raft_log`: the wrapper around the `raft` crate.
//! - `ready`: turns Raft's work into appends, messages and applies.
//! - `request`, `propose`, `read`, `renewal`, `member`, `forward`: the paths of requests.
//! - `apply_queue`, `apply`: apply committed entries to [`crate::state`] and handle the local consequences.
//! - `job`: expensive work on other threads.
//! - `auth`, `v2`, `hash`: requests of these APIs.
//! - `features`: the first use of features that older releases lack, and downgrades.
//! - `repair`: fetches damaged log entries, or a whole state, from peers before Raft starts. `repair_source`
//!   chooses the peer that sends the state.
//! - `lost_entries`: a member whose log has lost batches catches up without forgetting what it acknowledged.
//! - `damage`: what a member with a damaged database serves.
//! - `failover`: an early election when the leader's process has exited.
//! - `quorum`: a leader that hears from no quorum steps down.
//! - `health`: the leader's evidence that a member can vote and persist.
//! - `grace`: the grace period of leases after an outage, across changes of leader.
//! - `stall`: a leader with a slow or hung disk resigns.
//! - `condition`, `auto_defrag`: followers' reports about their storage, and `--auto-defrag`.
//! - `amnesia`: a member that lost its data directory does not vote.
//! - `relay`, `link`: route messages around a broken link. `resend` repeats the requests that it lost.
//! - `space`: full disks, the quota, and backpressure from slow flushes.
//! - `retention`: how much of the applied log stays in memory.
//! - `timers`: ticks, deadlines, lease expiry, flushes and automatic compaction.
//! - `snapshot`: catches a follower up with a snapshot.
//! - `transition`, `etcd_message`: a member in a cluster with members of etcd.
//! - `offline`: computes the state from a member's files, for tools.
//! - `summary`: a coarse description of the state, for the simulator's search.
//! - `force`: `--force-new-cluster`.
//!
//! **Invariant:** an emitted output is safe to perform immediately. A message that makes a promise is held
//! here until the append that backs the promise is durable.
//!
//! **Invariant:** `compacted <= flushed <= applied <= min(committed, persisted) <= last`.

mod accepted;
mod amnesia;
mod apply;
mod apply_counts;
mod apply_queue;
mod auth;
mod auto_defrag;
mod condition;
mod config;
mod consensus;
mod damage;
mod etcd_message;
mod failover;
mod features;
mod force;
mod forward;
mod grace;
mod hash;
mod health;
mod input;
mod invariants;
mod job;
mod link;
mod lost_entries;
mod member;
mod offline;
mod output;
mod peer_message;
mod propose;
mod quorum;
mod raft_log;
mod raft_types;
mod read;
mod ready;
mod relay;
mod renewal;
mod repair;
mod repair_source;
mod request;
mod resend;
mod retention;
mod snapshot;
mod space;
mod stall;
mod status;
mod summary;
#[cfg(test)]
mod tests;
mod timers;
mod transition;
mod v2;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::api::WatchCreateRequest;
use crate::auth::Auth;
use crate::backend::{Backend, Size};
use crate::caller::Caller;
use crate::capability::Capability;
use crate::command::CommandId;
use crate::error::Fatal;
use crate::feature::Feature;
use crate::mvcc::StoreView;
use crate::planted::{self, Bug};
use crate::state::Replicated;
use crate::time::Time;
use crate::types::{KeyRange, MemberId, Term};
use crate::wal::{self, Damaged, HardState, LogEntry, LogStart};
use crate::watch::WatchHub;

pub use apply_counts::{APPLIED_OPS, AppliedOps};
pub use config::{AutoCompaction, AutoDefrag, Config, Damage};
pub use damage::{check_continuity, diagnose};
pub use etcd_message::EtcdMessage;
pub use force::force_new_cluster;
pub use input::Input;
pub use job::{Job, JobDone};
pub use lost_entries::open_log;
pub use offline::{apply_offline, unapplied_log};
pub use output::{NodeEvent, Output};
pub use peer_message::{may_overtake, required_capability};
pub use raft_types::{RaftMessage, SnapshotPosition};
pub use read::ReadTask;
pub use space::Shortage;
pub use stall::Stall;
pub use status::{Progress, Role, Status, Wakeup, WakeupReason};
pub use summary::{Summary, WORK_KINDS};
pub use transition::{EtcdEncoder, unsupported_in_transition};

pub use crate::state::{
    AuthUpdate, Replay, alarm_key, applied_position, bootstrap_batch, cluster_batch, decode_alarms,
    stored_cluster, transition_rows,
};

use consensus::Consensus;
use peer_message::PeerMessage;
use raft_log::RaftLog;
use request::Requests;

/// The contents of the write-ahead log at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The entry that the log starts after.
    pub log_start: LogStart,
    /// The newest term, vote and commit index.
    pub hard_state: HardState,
    /// The entries after `log_start`.
    pub entries: Vec<LogEntry>,
    /// The entries whose data is damaged.
    pub damaged: Vec<Damaged>,
    /// See [`wal::Recovered::promised`].
    pub promised: Option<LogStart>,
    /// See [`wal::Recovered::records_snapshots`].
    pub records_snapshots: bool,
}

impl Recovered {
    /// Returns the position of the last entry.
    pub fn last(&self) -> LogStart {
        self.entries.last().map_or(self.log_start, LogEntry::position)
    }
}

impl From<wal::Recovered> for Recovered {
    fn from(found: wal::Recovered) -> Self {
        let wal::Recovered { log_start, hard_state, entries, damaged, promised, records_snapshots, .. } =
            found;
        Self { log_start, hard_state, entries, damaged, promised, records_snapshots }
    }
}

/// One member of a cluster, driven through [`Node::handle`] and [`Node::poll`].
pub struct Node {
    config: Config,
    now: Time,
    consensus: Consensus,
    /// The state that all members agree on. All other fields are local to this member.
    state: Replicated,
    watch: WatchHub,
    outputs: VecDeque<Output>,
    dirty: bool,
    /// A slice ended with work left over. That work waits for the next drain, so that inputs and messages are
    /// processed in between.
    unfinished: bool,
    failed: bool,
    removed: bool,
    /// The latest time at which this removed member stops, while the last voter may not know of the removal.
    leaving: Option<Time>,

    /// Raft's role, leader and term as last observed, for detecting changes.
    role: Role,
    leader: MemberId,
    term: Term,
    /// The last leader other than this member, and the time at which it was lost.
    lost_leader: Option<(MemberId, Time)>,

    apply_queue: apply_queue::ApplyQueue,
    jobs: job::Jobs,
    hashing: hash::CompactionHash,
    requests: Requests,
    routing: propose::ProposalRouter,
    reads: read::Reads,
    renewals: renewal::Renewals,
    silence: quorum::Silence,
    evidence: health::Evidence,
    graces: grace::Graces,
    stalls: stall::Stalls,
    conditions: condition::Conditions,
    auto_defrag: auto_defrag::AutoDefragState,
    append: ready::Appends,
    timers: timers::Timers,
    snapshots: snapshot::Snapshots,
    space: space::Space,
    /// The features that each peer last announced in this run. The entry remains while a peer is down.
    announced: BTreeMap<MemberId, BTreeSet<Feature>>,
    /// The capabilities that each peer last announced in this run.
    capabilities: BTreeMap<MemberId, BTreeSet<Capability>>,
    /// The peer URLs that the driver was last given.
    peers: BTreeMap<MemberId, Vec<String>>,
    /// The time since which each peer has been connected.
    connected: BTreeMap<MemberId, Time>,
    links: relay::Links,
    resend: resend::Resend,
    size: Size,
    flush: timers::FlushState,
    publish: member::Publish,
    /// Maps the local ID of each forwarded request that this leader serves to the follower's ID.
    forwarded: BTreeMap<u64, CommandId>,
    /// This member's forwarded requests, with the time of their next retry.
    forward_retries: VecDeque<(Time, u64)>,
    failover: Option<failover::Failover>,
    handover: transition::Handover,
    repair: Option<repair::Repair>,
    promise: Option<lost_entries::Promise>,
    strangers: amnesia::Strangers,
    /// The number of lease IDs generated since startup.
    lease_ids: u64,
    applied_ops: AppliedOps,
    v2: v2::V2,
    /// The number of Raft append messages sent and received.
    appends: (u64, u64),
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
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
        let size = backend.size();
        let state = Replicated::open(backend, config.state_options())?;
        let (applied, voters) = (state.applied(), state.voters().clone());
        let lost = match &config.damage {
            Some(Damage::Lost { members, .. }) => Some(members.clone()),
            _ => None,
        };
        // No snapshot explains the database of a member without peers, whichever release wrote its log.
        recovered.records_snapshots |=
            state.cluster().members().map(|member| member.id).eq([config.member_id]);
        let (recovered, first_append) =
            if lost.is_some() { (recovered, None) } else { snapshot::recover_log(recovered, applied)? };
        let promise = recovered.promised.map(lost_entries::Promise::new);
        let damaged = recovered.damaged.first().cloned();
        let (log, repair) = if damaged.is_some() || lost.is_some() {
            let repair = repair::Repair::new(recovered, lost.is_some(), now);
            (repair.interim_log(applied, voters), Some(repair))
        } else {
            let Recovered { log_start, hard_state, entries, .. } = recovered;
            (RaftLog::new(log_start, entries, hard_state, voters, applied), None)
        };
        let consensus = Consensus::new(&config, log, applied.index)?;
        let watch = WatchHub::new(
            crate::watch::WatchOptions {
                progress_interval: config.watch_progress_interval,
                fragment_bytes_max: config.request_bytes_max + (512 << 10),
                ..config.watch.clone()
            },
            config.seed ^ config.boot,
        );
        let mut node = Node {
            timers: timers::Timers::new(&config, now),
            strangers: amnesia::Strangers::new(&config, consensus.last_term(), now),
            reads: read::Reads::default(),
            renewals: renewal::Renewals::default(),
            silence: quorum::Silence::default(),
            evidence: health::Evidence::default(),
            graces: grace::Graces::default(),
            stalls: stall::Stalls::default(),
            conditions: condition::Conditions::default(),
            auto_defrag: auto_defrag::AutoDefragState::default(),
            now,
            consensus,
            state,
            watch,
            outputs: VecDeque::new(),
            dirty: true,
            unfinished: false,
            failed: false,
            removed: false,
            leaving: None,
            role: Role::Follower,
            leader: MemberId::NONE,
            term: Term::ZERO,
            apply_queue: apply_queue::ApplyQueue::default(),
            jobs: job::Jobs::default(),
            hashing: hash::CompactionHash::default(),
            lost_leader: None,
            requests: Requests::default(),
            routing: propose::ProposalRouter::default(),
            append: ready::Appends::default(),
            snapshots: snapshot::Snapshots::default(),
            space: space::Space::default(),
            announced: BTreeMap::new(),
            capabilities: BTreeMap::new(),
            peers: BTreeMap::new(),
            connected: BTreeMap::new(),
            links: relay::Links::default(),
            resend: resend::Resend::default(),
            size,
            flush: timers::FlushState::default(),
            publish: member::Publish::default(),
            forwarded: BTreeMap::new(),
            forward_retries: VecDeque::new(),
            failover: None,
            handover: transition::Handover::default(),
            repair,
            promise,
            lease_ids: 0,
            applied_ops: AppliedOps::default(),
            v2: v2::V2::default(),
            appends: (0, 0),
            config,
        };
        if *node.state.auth() != Auth::default() {
            node.publish_auth(node.state.auth_state());
        }
        node.update_peers();
        node.term = node.consensus.term();
        if let Some(append) = first_append {
            node.write_log(append);
        }
        match (lost, damaged) {
            (Some(members), _) => node.start_without_state(members),
            (None, Some(damaged)) if node.peers.is_empty() => return Err(damaged.error().into()),
            (None, Some(_)) => node.report_damage(),
            (None, None) => node.first_election(),
        }
        Ok(node)
    }

    /// Handles one input. This never fails: any problem becomes a reply, an event or [`Output::Fatal`].
    pub fn handle(&mut self, now: Time, input: Input) {
        self.now = self.now.max(now);
        if self.failed {
            return;
        }
        self.dirty = true;
        match input {
            Input::Wakeup => {}
            Input::Request { id, caller, request, timeout } => {
                self.handle_request(id, caller, request, timeout);
            }
            // A client reopens a closed stream, whereas it gives up on a canceled watcher.
            Input::WatchOpen { stream } if self.is_recovering() || self.is_shadow() => {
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
            Input::PeerAnnounced { peer, features } => self.handle_announced(peer, features),
            Input::PeerCapabilities { peer, capabilities } => {
                self.capabilities.insert(peer, capabilities);
            }
            Input::PeerUnreachable { peer } => self.handle_link_failed(peer),
            Input::PeerLost { peer } => self.handle_link_lost(peer),
            Input::StrangerRefused { peer } => self.handle_stranger(peer),
            Input::Removed => self.handle_removed(),
            Input::Appended { seq } => self.handle_appended(seq),
            Input::Flushed { size } => self.handle_flushed(size),
            Input::CompactionAdvanced => self.handle_compaction_advanced(),
            Input::Compacted { to, size } => self.handle_compacted(to, size),
            Input::StorageFull => self.handle_storage_full(),
            Input::DatabaseSpace { has_reserve } => self.handle_database_space(has_reserve),
            Input::LogSpace { shortage } => self.handle_log_space(shortage),
            Input::Defragmented { result, size } => self.handle_defragmented(result, size),
            Input::SnapshotSent { to, ok } => self.handle_snapshot_sent(to, ok),
            Input::SnapshotStarted { from } => self.handle_transfer_started(from),
            Input::SnapshotFailed { from } => self.handle_transfer_ended(from),
            Input::SnapshotReceived { from, .. } if self.is_stranger(from) => {
                self.emit(Output::DiscardSnapshot)
            }
            Input::SnapshotReceived { from, header } => {
                self.handle_transfer_ended(from);
                self.handle_snapshot_received(from, &header);
            }
            Input::SnapshotInstalled { size } => self.handle_snapshot_installed(size),
            Input::JobDone { done } => self.handle_job_done(&done),
            Input::Resign => self.resign(),
            Input::Diverged => self.handle_diverged(),
        }
    }

    /// Returns the next output, or `None` when the drain is complete.
    pub fn poll(&mut self) -> Option<Output> {
        if self.dirty && !self.failed {
            self.dirty = false;
            self.pump();
        }
        let output = self.outputs.pop_front();
        if output.is_none() && std::mem::take(&mut self.unfinished) {
            self.dirty = true;
        }
        output
    }

    /// Takes the view that an output or a reply refers to. Each view can be taken once.
    pub fn take_view(&mut self, view: u64) -> Option<StoreView> {
        self.snapshots.views.remove(&view)
    }

    /// Takes the read announced by [`Output::StartRead`]. Each read can be taken once.
    pub fn take_read(&mut self, id: u64) -> Option<ReadTask> {
        self.reads.tasks.remove(&id)
    }

    fn pump(&mut self) {
        self.begin_slice();
        self.advance_time();
        self.apply_entries([]);
        loop {
            self.process_ready();
            self.check_role_change();
            self.route_waiting();
            self.start_read_round();
            if self.failed || !self.can_process_ready() {
                break;
            }
        }
        self.after_apply();
        self.drive_watch();
        self.maintain_storage();
        self.measure_latencies();
        self.invariants();
    }

    /// Queues an output. A failed member emits nothing more, because its state may be half updated.
    fn emit(&mut self, output: Output) {
        if !self.failed {
            self.outputs.push_back(output);
        }
    }

    fn event(&mut self, event: NodeEvent) {
        self.emit(Output::Event(event));
    }

    /// Stops the member, replacing all queued outputs with the fatal error.
    fn fail(&mut self, fatal: Fatal) {
        if !self.failed {
            self.failed = true;
            self.outputs.clear();
            self.outputs.push_back(Output::Fatal(fatal));
        }
    }

    fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Handles a message that arrived directly, or through the relay `via`.
    fn handle_peer(&mut self, from: MemberId, via: Option<MemberId>, bytes: &[u8]) {
        if self.is_removed(from) {
            return;
        }
        if self.is_stranger(from) {
            return self.handle_stranger(from);
        }
        let Some(message) = PeerMessage::decode(bytes) else { return };
        if !self.admit(from, via, &message) {
            return;
        }
        // After a send queue overflowed, only an incoming message shows that the peer is healthy again.
        self.handle_peer_connected(from);
        if matches!(message, PeerMessage::RepairRequest { .. }) {
            self.evidence.record_repair_request(from);
        }
        match message {
            PeerMessage::Raft(message) => self.step(from, message),
            PeerMessage::Propose { term, id, kind, data } => {
                self.handle_propose(from, term, id, kind, data);
            }
            PeerMessage::ProposeRefused { term, id, refusal } => {
                self.handle_propose_refused(term, id, refusal);
            }
            PeerMessage::ReadIndex { context } => self.handle_read_index(from, context),
            PeerMessage::ReadIndexReply { context, index } => {
                self.handle_read_index_reply(context, index);
            }
            PeerMessage::Forward { id, request } => self.handle_forward(from, id, Caller::Anonymous, request),
            PeerMessage::ForwardReply { id, result } => self.handle_forward_reply(id, result),
            PeerMessage::RepairRequest { entries } => self.handle_repair_request(from, entries),
            PeerMessage::RepairReply { term, responses } => self.handle_repair_reply(from, term, responses),
            PeerMessage::RepairOffer { applied } => self.handle_repair_offer(from, applied),
            PeerMessage::RepairState { index } => self.handle_repair_state(from, index),
            // Valid only as the header of a snapshot transfer.
            PeerMessage::RepairSnapshot { .. } => {}
            PeerMessage::ForwardAs { id, caller, request } => self.handle_forward(from, id, caller, request),
            PeerMessage::Condition(condition) => self.handle_condition(from, condition),
            PeerMessage::DefragTurn(report) => self.handle_defrag_turn(report),
            PeerMessage::Shortage(shortage) => self.handle_shortage(from, shortage),
            PeerMessage::RaftFromBlank(message) => self.step_from_blank(from, message),
            PeerMessage::AlreadyBootstrapped => self.handle_already_bootstrapped(from),
            PeerMessage::Probe(probe) => self.handle_probe(from, via, &probe),
            PeerMessage::Relay { to, message } => self.handle_relay(from, to, message),
            PeerMessage::Relayed { from: sender, message } => self.handle_peer(sender, Some(from), &message),
            PeerMessage::RelayLost { peer } => self.handle_relay_lost(from, peer),
            PeerMessage::Graces { term, left } => self.handle_graces(term, left),
        }
    }

    /// Checks that the caller may create this watcher.
    ///
    /// # Errors
    /// The error that [`Input::WatchCreate`] would send.
    pub fn permits_watcher(
        &self,
        caller: &Caller,
        request: &WatchCreateRequest,
    ) -> Result<(), crate::error::Error> {
        if self.is_shadow() {
            return Err(crate::error::Error::NotSupportedForLearner);
        }
        if self.is_read_only() && (1..=self.state.store().revision()).contains(&request.start_revision) {
            // Watchers share their reads of the history, so one of them cannot fail alone.
            return Err(crate::error::Error::Corrupt);
        }
        // An empty key means the first key, in the permission check as well.
        self.state.permits_watch(caller, &KeyRange::new(request.key.clone(), request.range_end.clone()))
    }

    /// Closes the stream of a client that keeps sending requests without reading the responses.
    fn close_unread_stream(&mut self, stream: u64) {
        self.watch.close(stream);
        self.emit(Output::CloseWatch { stream });
    }

    fn create_watcher(&mut self, stream: u64, caller: Caller, request: &WatchCreateRequest) {
        let made = match self.permits_watcher(&caller, request) {
            Ok(()) => {
                self.watch.set_owner(stream, caller.without_expiry());
                let view = self.state.store().view();
                self.watch.create(stream, request, self.now, &view)
            }
            Err(refusal) => self.watch.refuse(stream, refusal.as_status()),
        };
        if made.is_err() {
            self.close_unread_stream(stream);
        }
    }

    fn step(&mut self, from: MemberId, message: RaftMessage) {
        // An address may have been reassigned, so the message may be from or for a different member.
        if message.from != from || message.to != self.config.member_id || message.is_snapshot() {
            return;
        }
        if self.repair.is_some() {
            return;
        }
        if message.heartbeat_commit().is_some_and(|commit| commit > self.consensus.last()) {
            // A heartbeat commits only entries that this member has acknowledged.
            self.handle_already_bootstrapped(from);
            if message.term >= self.consensus.term() {
                return self.fail(Fatal::corrupt(format!(
                    "the log ends at entry {}, but member {from:x} knows that this member has acknowledged later \
                     entries. Was the data directory rolled back to an older copy? Remove this member and add it \
                     again with an empty data directory",
                    self.consensus.last()
                )));
            }
        }
        if from == self.leader {
            self.timers.leader_contact = Some(self.now);
        }
        self.silence.reset(from);
        self.evidence.record_message(&message);
        self.appends.1 += u64::from(message.is_append());
        if message.is_transfer() && (self.snapshots.is_replacing_state() || self.consensus.has_snapshot()) {
            return;
        }
        if message.may_elect() && self.must_not_campaign() {
            return;
        }
        let term = self.consensus.term();
        if message.is_vote_request() && message.term < term {
            // Reject the stale request as in Raft's figure 2. The crate would ignore it, and without
            // pre-votes the candidate would then raise its term one by one while this member, which needs its
            // vote, does the same.
            return self.send_messages(vec![RaftMessage::vote_refusal(self.config.member_id, from, term)]);
        }
        if !self.is_behind_promise(&message) {
            self.consensus.step(message);
        }
    }

    /// Returns whether this member must not start or win an election yet. A member whose database was replaced first
    /// applies its committed entries, so that it never leads with an older state than it had.
    fn must_not_campaign(&self) -> bool {
        let is_behind = || !self.is_leader() && self.state.applied().index < self.consensus.committed();
        self.may_only_vote()
            || self.strangers.listen_until.is_some()
            || self.consensus.waits_for_disk()
            || self.is_recovering() && is_behind()
    }

    /// Returns whether this member votes in elections but cannot lead.
    fn may_only_vote(&self) -> bool {
        self.config.has_diverged || self.promised().is_some() && !planted::on(Bug::LostEntriesForgotten)
    }

    /// Shortens the wait for the first leader (`--initial-election-tick-advance`).
    fn first_election(&mut self) {
        if self.consensus.is_only_voter() && !self.must_not_campaign() {
            self.consensus.campaign();
        } else if self.config.initial_election_tick_advance {
            self.consensus.shorten_first_timeout();
        }
    }
}
