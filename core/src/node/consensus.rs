//! The wrapper around the `raft` crate's node. No other module calls that node.
//!
//! [`Consensus`] takes ticks, messages and proposals and produces [`Ready`], all in Cairn's own types. It has
//! no policy of its own: the node decides when to campaign, respond and apply.
//!
//! The crate draws a new election timeout from the operating system's randomness whenever the role or the
//! term may change. Every call that can cause such a change therefore goes through [`Consensus::change`],
//! which replaces the timeout with a function of the seed, the member ID, the term, the role and the voters.
//!
//! **Invariant:** between calls, the election timeout equals that function's value, so the same inputs always
//! produce the same outputs.

use std::collections::BTreeMap;
use std::iter::Map;
use std::vec::IntoIter;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};

use super::peer_message::ReadContext;
use super::raft_log::{RaftLog, Retention};
use super::raft_types::{self, RaftMessage, from_conf_state, from_raft, to_raft};
use super::{Config, Role};
use crate::api::Member;
use crate::command::MemberChange;
use crate::error::Fatal;
use crate::rng::Rng;
use crate::state::Voters;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, EntryKind, HardState, LogEntry, LogStart};

/// Appends to a peer are no longer merged once their entries reach this size.
const JOIN_BYTES_MAX: usize = 1 << 20;
/// A member is far behind if its unsent entries exceed this fraction of the log's limit.
const BACKLOG_FRACTION: usize = 8;
/// Such a member gets this fraction of the window of appends.
const WINDOW_FRACTION: usize = 16;

/// Committed entries, in order.
pub(crate) type CommittedEntries = Map<IntoIter<Entry>, fn(Entry) -> LogEntry>;

/// One batch of Raft's work, to be done in field order.
pub(crate) struct Ready {
    /// Messages that can be sent immediately, because they promise nothing that is not yet durable.
    pub(crate) messages: Vec<RaftMessage>,
    /// Read rounds whose leadership check succeeded, with the index that each must wait for.
    pub(crate) reads: Vec<(ReadContext, Index)>,
    /// The data to write to the log. If it has a `log_start`, a snapshot replaces the state.
    pub(crate) append: Append,
    /// The number to pass to [`Consensus::persisted`] when the append is durable.
    pub(crate) number: u64,
    /// Messages that may be sent only after the append is durable.
    pub(crate) held: Vec<RaftMessage>,
    /// The entries to apply.
    pub(crate) committed: CommittedEntries,
    /// Whether `committed` contains a configuration change.
    pub(crate) changes: bool,
}

/// One member's Raft state machine.
pub(crate) struct Consensus {
    raw: RawNode<RaftLog>,
    seed: u64,
    backlog_bytes_max: usize,
    /// The term and the index of the last acknowledgement.
    acknowledged: (Term, Index),
    /// The index of the last committed entry or snapshot that the crate has returned. It returns only durable entries.
    returned: Index,
    /// The index of the last entry that [`Consensus::take_unsynced`] has returned.
    ahead: Index,
}

impl Consensus {
    /// Starts Raft from a log that is applied up to `applied`.
    pub(crate) fn new(config: &Config, log: RaftLog, applied: Index) -> Result<Self, Fatal> {
        let raft_config = raft::Config {
            id: config.member_id.0,
            election_tick: config.election_ticks,
            heartbeat_tick: 1,
            applied: applied.0,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: config.inflight_appends_max,
            check_quorum: true,
            pre_vote: config.pre_vote,
            max_uncommitted_size: 256 << 20,
            max_committed_size_per_ready: 16 << 20,
            ..raft::Config::default()
        };
        // The crate requires a logger. The node's events report everything that matters.
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config, log, &logger)
            .map_err(|error| Fatal::corrupt(format!("the Raft state cannot be loaded: {error}")))?;
        let mut consensus = Self {
            raw,
            seed: config.seed,
            backlog_bytes_max: config.log_bytes_max / BACKLOG_FRACTION,
            acknowledged: (Term::ZERO, Index::ZERO),
            returned: applied,
            ahead: Index::ZERO,
        };
        consensus.set_election_timeout();
        Ok(consensus)
    }

    /// Runs an operation that may change the role or the term, then restores the deterministic election
    /// timeout.
    fn change<T>(&mut self, change: impl FnOnce(&mut RawNode<RaftLog>) -> T) -> T {
        let result = change(&mut self.raw);
        self.set_election_timeout();
        result
    }

    fn set_election_timeout(&mut self) {
        let turn = self.campaign_turn();
        let raft = &mut self.raw.raft;
        let base = raft.election_timeout() as u64;
        let random = || Rng::derive(self.seed, &[raft.id, raft.term, raft.state as u64]).below(base);
        // The members' ticks are not aligned. After one extra tick, the timeout has passed on all followers, so they
        // grant a pre-vote. Turns that are two ticks apart differ by at least one tick.
        let extra = turn.map(|turn| 1 + 2 * turn).filter(|extra| *extra < base).unwrap_or_else(random);
        raft.set_randomized_election_timeout(usize::try_from(base + extra).unwrap_or(usize::MAX));
    }

    /// Returns this follower's position in the order in which the followers campaign if the leader falls silent.
    /// Taking turns avoids split votes without the random delay. Later attempts have no leader and are random.
    fn campaign_turn(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Follower || raft.leader_id == 0 || !raft.pre_vote {
            return None;
        }
        let voters = raft.prs().conf().voters().ids();
        let followers = || voters.iter().filter(|id| *id != raft.leader_id);
        let rank = followers().filter(|id| *id < raft.id).count() as u64;
        (rank + raft.term).checked_rem(followers().count() as u64)
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Returns the current role. A learner is reported as a follower.
    pub(crate) fn role(&self) -> Role {
        raft_types::role(self.raw.raft.state)
    }

    /// Returns the leader's ID, or 0 if there is none.
    pub(crate) fn leader(&self) -> MemberId {
        MemberId(self.raw.raft.leader_id)
    }

    pub(crate) fn committed(&self) -> Index {
        Index(self.raw.raft.raft_log.committed)
    }

    /// Returns the index of the last entry, which may not be durable yet.
    pub(crate) fn last(&self) -> Index {
        Index(self.raw.raft.raft_log.last_index())
    }

    /// Returns the term of the last entry.
    pub(crate) fn last_term(&self) -> Term {
        Term(self.raw.raft.raft_log.last_term())
    }

    /// Returns the index of the last durable entry.
    pub(crate) fn last_persisted(&self) -> Index {
        Index(self.raw.raft.raft_log.persisted)
    }

    /// Returns whether other members have committed entries that are not durable on this member.
    pub(crate) fn is_outpaced(&self) -> bool {
        self.committed() > self.last_persisted()
    }

    /// Returns the in-memory log.
    pub(crate) fn log(&self) -> &RaftLog {
        self.raw.store()
    }

    /// Returns whether the entry at `index` has this term.
    pub(crate) fn has_entry(&self, index: Index, term: Term) -> bool {
        self.raw.raft.raft_log.term(index.0) == Ok(term.0)
    }

    /// Returns the index up to which a member's log is known to match this leader's log.
    pub(crate) fn matched(&self, member: MemberId) -> Index {
        self.raw.raft.prs().get(member.0).map_or(Index::ZERO, |progress| Index(progress.matched))
    }

    /// Returns the last index that this leader knows every member to have.
    pub(crate) fn matched_by_all(&self) -> Index {
        Index(self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0))
    }

    /// Returns whether a voter waits for a snapshot from this leader.
    pub(crate) fn is_voter_awaiting_snapshot(&self) -> bool {
        let peers = self.raw.raft.prs();
        peers
            .iter()
            .any(|(id, it)| it.state == ProgressState::Snapshot && peers.conf().voters().contains(*id))
    }

    /// Returns whether the cluster has exactly one voter, which need not be this member.
    pub(crate) fn has_one_voter(&self) -> bool {
        self.raw.raft.prs().conf().voters().ids().len() == 1
    }

    /// Returns whether this member is the only voter.
    pub(crate) fn is_only_voter(&self) -> bool {
        let voters = self.raw.raft.prs().conf().voters().ids();
        voters.len() == 1 && voters.contains(self.raw.raft.id)
    }

    /// Returns whether this member must not campaign yet. The only voter wins immediately, and the crate
    /// requires a new leader's log to be durable. Other candidates request votes, which waits for the disk
    /// anyway.
    pub(crate) fn waits_for_disk(&self) -> bool {
        let raft = &self.raw.raft;
        let behind = raft.raft_log.persisted < raft.raft_log.last_index();
        behind && raft.state != StateRole::Leader && self.is_only_voter()
    }

    /// Returns whether an entry of the current term is committed. Only then does a leader know the true
    /// commit index.
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Returns whether an entry of the current term is durable and applied, and therefore all entries of earlier leaders.
    pub(crate) fn has_applied_in_term(&self) -> bool {
        self.raw.raft.apply_to_current_term()
    }

    /// Returns whether the log has an unapplied configuration change. There is never more than one.
    pub(crate) fn has_pending_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Returns whether this leader is transferring its leadership.
    pub(crate) fn is_resigning(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Returns whether this follower has not heard from a leader for an election timeout.
    pub(crate) fn leader_timed_out(&self) -> bool {
        self.raw.raft.election_elapsed >= self.raw.raft.election_timeout()
    }

    /// Returns whether this candidate has so many responses that it can no longer win, or has already given
    /// up.
    pub(crate) fn lost_election(&self, voters: usize) -> bool {
        let raft = &self.raw.raft;
        let (granted, refused, _) = raft.prs().tally_votes();
        match raft.state {
            StateRole::Candidate => granted + refused + 1 >= voters,
            // The crate gave up after too many rejections.
            StateRole::Follower => raft.leader_id == 0 && raft.vote == raft.id,
            StateRole::PreCandidate | StateRole::Leader => false,
        }
    }

    pub(crate) fn hard_state(&self) -> HardState {
        let hard_state = self.raw.raft.hard_state();
        HardState {
            term: Term(hard_state.term),
            vote: MemberId(hard_state.vote),
            commit: Index(hard_state.commit),
        }
    }

    pub(crate) fn tick(&mut self) {
        self.change(|raw| raw.tick());
    }

    /// Advances only the election timer, so that this follower grants votes once its leader is silent.
    pub(crate) fn tick_without_campaign(&mut self) {
        self.raw.raft.election_elapsed = self.raw.raft.election_elapsed.saturating_add(1);
    }

    /// Like [`Consensus::tick`], but a follower waits for one more election timeout before it campaigns.
    pub(crate) fn tick_patiently(&mut self) {
        let raft = &self.raw.raft;
        let patience = raft.randomized_election_timeout() + raft.election_timeout();
        if raft.state == StateRole::Follower && raft.election_elapsed < patience {
            self.tick_without_campaign();
        } else {
            self.tick();
        }
    }

    /// Starts an election if this member is a voter. The crate refuses while a configuration change is unapplied. It
    /// would let a removed member campaign, and panic if that member won.
    pub(crate) fn campaign(&mut self) {
        if self.raw.raft.promotable() {
            let _ = self.change(RawNode::campaign);
        }
    }

    /// Becomes a follower without a leader, in the same term.
    pub(crate) fn step_down(&mut self) {
        self.change(|raw| raw.raft.become_follower(raw.raft.term, 0));
    }

    /// Becomes a follower without a leader, in `term` unless the current term is later.
    pub(crate) fn enter_term(&mut self, term: Term) {
        self.change(|raw| raw.raft.become_follower(raw.raft.term.max(term.0), 0));
    }

    /// Makes this leader forget which entries a member has, so that it finds the end of that member's log again.
    pub(crate) fn forget_progress(&mut self, member: MemberId) {
        let next = self.last().next();
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(member.0) {
            progress.matched = 0;
            progress.pending_request_snapshot = raft::INVALID_INDEX;
            progress.become_probe();
            progress.next_idx = next.0;
        }
    }

    /// Treats the leader as timed out, so that this member grants pre-votes to others.
    pub(crate) fn give_up_leader(&mut self) {
        let raft = &mut self.raw.raft;
        raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
    }

    /// Advances the election timer to just before the timeout.
    pub(crate) fn shorten_first_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        raft.election_elapsed = raft.election_timeout().saturating_sub(1);
    }

    /// Appends an entry to this leader's log. An error is definite: nothing was appended.
    pub(crate) fn propose(&mut self, kind: EntryKind, data: &Bytes) -> Result<(), ()> {
        // The node's role lags behind until the next poll. A follower would forward the entry, and report success.
        if self.raw.raft.state != StateRole::Leader {
            return Err(());
        }
        let entry = LogEntry { kind, data: data.clone(), ..LogEntry::default() };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.set_entries(vec![to_raft(&entry)].into());
        self.change(|raw| raw.raft.step(message)).map_err(|_| ())
    }

    pub(crate) fn transfer_leader(&mut self, to: MemberId) {
        self.change(|raw| raw.transfer_leader(to.0));
    }

    /// Asks a quorum to confirm this member's leadership. The result arrives in [`Ready::reads`].
    pub(crate) fn read_index(&mut self, context: ReadContext) {
        self.change(|raw| raw.read_index(context.to_bytes()));
    }

    /// Returns the read index if this leader is the only voter and so needs no confirmation.
    pub(crate) fn own_read_index(&self) -> Option<Index> {
        let raft = &self.raw.raft;
        let leads_alone = raft.state == StateRole::Leader && raft.prs().is_singleton() && raft.promotable();
        (leads_alone && self.has_committed_in_term()).then(|| self.committed())
    }

    /// Returns whether this member leads, knows the commit index, and is a quorum together with `peer`.
    pub(crate) fn leads_quorum_with(&self, peer: MemberId) -> bool {
        let raft = &self.raw.raft;
        let pair = [raft.id, peer.0].into_iter().collect();
        raft.state == StateRole::Leader && self.has_committed_in_term() && raft.prs().has_quorum(&pair)
    }

    /// Handles a peer's message. Stale messages and messages from unknown members are dropped.
    pub(crate) fn step(&mut self, message: RaftMessage) {
        if let Some(last) = message.hinted_commit()
            && self.raw.raft.state != StateRole::Leader
            && self.raw.raft.raft_log.maybe_commit(last.index.0, last.term.0)
        {
            // The voters may change with this commit, which must not happen during a campaign.
            self.step_down();
        }
        let raft = &self.raw.raft;
        let waited =
            (message.is_vote_request() && raft.state != StateRole::Leader).then_some(raft.election_elapsed);
        let Some(message) = message.into_raft() else { return };
        // The window comes first, because the step fills it.
        self.adjust_window(&message);
        let (committed, queued) = (self.committed(), self.raw.raft.msgs.len());
        let _ = self.change(|raw| raw.step(message));
        if let Some(waited) = waited.filter(|_| self.raw.raft.vote == 0) {
            // The crate restarts the election timer in each new term. A candidate that cannot win would then keep
            // the members that can from campaigning. In Raft's figure 2, only a granted vote restarts the timer.
            self.raw.raft.election_elapsed = waited;
        }
        self.drop_repeated_acknowledgement(committed, queued);
    }

    /// Like [`Consensus::step`], but rejects an append with the request for a snapshot.
    pub(crate) fn request_snapshot_for(&mut self, append: RaftMessage) {
        self.raw.raft.pending_request_snapshot = self.last().next().0;
        self.step(append);
        self.raw.raft.pending_request_snapshot = raft::INVALID_INDEX;
    }

    /// Limits the appends in flight to a member that is far behind. The crate counts messages instead of bytes, and after
    /// a snapshot or an outage each message is full. One step would then encode 256 MiB, and overflow the peer's queue.
    fn adjust_window(&mut self, message: &Message) {
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.prs().get(message.from) else { return };
        let is_far_behind = || raft.store().exceeds_from(Index(progress.next_idx), self.backlog_bytes_max);
        let appends = match message.get_msg_type() {
            MessageType::MsgAppendResponse if is_far_behind() => raft.max_inflight.div_ceil(WINDOW_FRACTION),
            MessageType::MsgAppendResponse => raft.max_inflight,
            // The crate frees one slot to notice lost appends. That would not reopen a window that has just shrunk.
            MessageType::MsgHeartbeatResponse if progress.ins.full() => progress.ins.count(),
            _ => return,
        };
        raft.adjust_max_inflight_msgs(message.from, appends);
    }

    /// Drops the response to an append that only advanced the commit index, if it repeats the last acknowledgement.
    /// This saves a quarter of the messages of a write. If the first acknowledgement was lost, the leader sends
    /// another append after the next heartbeat. That append commits nothing new, so it gets a response.
    fn drop_repeated_acknowledgement(&mut self, committed_before: Index, queued_before: usize) {
        let raft = &mut self.raw.raft;
        if let Some([response]) = raft.msgs.get(queued_before..)
            && response.get_msg_type() == MessageType::MsgAppendResponse
            && !response.reject
        {
            let acknowledged = (Term(response.term), Index(response.index));
            let repeats = std::mem::replace(&mut self.acknowledged, acknowledged) == acknowledged;
            if repeats && raft.raft_log.committed > committed_before.0 {
                raft.msgs.pop();
            }
        }
    }

    /// Returns whether Raft has accepted a snapshot that [`Consensus::ready`] has not returned yet.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.raw.snap().is_some_and(|snapshot| !snapshot.is_empty())
    }

    pub(crate) fn report_unreachable(&mut self, member: MemberId) {
        self.change(|raw| raw.report_unreachable(member.0));
    }

    pub(crate) fn report_snapshot(&mut self, to: MemberId, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.change(|raw| raw.report_snapshot(to.0, status));
    }

    pub(crate) fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// Returns Raft's next batch of work. Its entries are already in the in-memory log.
    ///
    /// A leader's messages are sent immediately, in parallel with its own append (Raft thesis 10.2.1). The
    /// messages of other roles are acknowledgements or vote requests that depend on the append, so they are
    /// held.
    pub(crate) fn ready(&mut self) -> Ready {
        let mut ready = self.raw.ready();
        // A single voter becomes leader before its new term is durable. If a learner received entries of that
        // term and a crash lost the term, the next start would reuse the term for different entries.
        let is_held = self.has_one_voter() && !ready.messages().is_empty();
        let messages = if is_held { Vec::new() } else { join_appends(ready.take_messages()) };
        let mut held = ready.take_messages();
        held.append(&mut ready.take_persisted_messages());
        let held = join_appends(held);
        let reads = ready.take_read_states().into_iter();
        let reads = reads
            .filter_map(|state| Some((ReadContext::from_bytes(&state.request_ctx)?, Index(state.index))));
        let reads = reads.collect();
        let mut committed = ready.take_committed_entries();
        let was_ahead = self.ahead > self.returned;
        self.returned = committed.last().map_or(self.returned, |entry| Index(entry.index));
        committed.retain(|entry| entry.index > self.ahead.0);
        let changes = committed.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let committed = committed.into_iter().map(from_raft as fn(Entry) -> LogEntry);

        let snapshot = ready.snapshot();
        let log_start = (!snapshot.is_empty()).then(|| {
            let metadata = snapshot.get_metadata();
            let start = LogStart { index: Index(metadata.index), term: Term(metadata.term) };
            self.raw.mut_store().reset(start, from_conf_state(metadata.get_conf_state()));
            self.returned = start.index;
            start
        });
        let entries: Vec<LogEntry> = ready.take_entries().into_iter().map(from_raft).collect();
        self.raw.mut_store().append(&entries);
        let hard_state = match log_start {
            Some(_) => Some(self.hard_state()),
            None => self.changed_hard_state(&ready),
        };
        let number = ready.number();
        self.raw.advance_append_async(ready);
        if was_ahead && log_start.is_none() {
            self.applied(self.log().last_applied());
        }
        Ready {
            messages,
            reads,
            append: Append { log_start, entries, hard_state, promised: None },
            number,
            held,
            committed,
            changes,
        }
    }

    /// Returns the next commands that a quorum of other members has made durable before this member. A later [`Ready`] omits
    /// them. The first entry of a term and a membership change are never among them, because this member must remember
    /// those after a crash once it has acted on them.
    pub(crate) fn take_unsynced(&mut self) -> Vec<LogEntry> {
        let taken = self.returned.max(self.ahead);
        if taken < self.last_persisted() || !self.has_applied_in_term() {
            return Vec::new();
        }
        let entries = taken.next().through(self.committed()).map_while(|index| self.log().entry(index));
        let entries: Vec<_> = entries.take_while(|entry| entry.kind == EntryKind::Normal).cloned().collect();
        self.ahead = entries.last().map_or(self.ahead, |entry| entry.index);
        entries
    }

    /// Returns the hard state if it must be persisted. A new commit index alone is not worth a sync: it is
    /// written with the next append, and a restart uses the larger of the stored commit index and the applied
    /// index.
    fn changed_hard_state(&self, ready: &raft::Ready) -> Option<HardState> {
        ready.must_sync().then(|| self.hard_state())
    }

    /// Records that everything up to the [`Ready`] with this number is durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// Records that everything up to this entry is applied.
    pub(crate) fn applied(&mut self, last: LogStart) {
        self.raw.mut_store().applied(last);
        self.raw.advance_apply_to(last.index.min(self.returned).0);
    }

    /// Applies a committed membership change and returns the new configuration, or `None` if the change does
    /// not affect Raft.
    pub(crate) fn apply_change(&mut self, change: &MemberChange) -> Result<Option<Voters>, Fatal> {
        let Some(change) = raft_types::conf_change(change) else { return Ok(None) };
        let conf_state = self.change(|raw| raw.apply_conf_change(&change)).map_err(|error| {
            Fatal::corrupt(format!("a committed membership change cannot be applied: {error}"))
        })?;
        let voters = from_conf_state(&conf_state);
        self.raw.mut_store().set_voters(voters.clone());
        Ok(Some(voters))
    }

    /// Returns whether the crate counts exactly these voters and learners.
    pub(crate) fn has_voters(&self, expected: &Voters) -> bool {
        let configuration = self.raw.raft.prs().conf();
        let (voters, learners) = (configuration.voters(), configuration.learners());
        self.raw.raft.prs().iter().len() == expected.voters.len() + expected.learners.len()
            && expected.voters.iter().all(|id| voters.contains(id.0))
            && expected.learners.iter().all(|id| learners.contains(&id.0))
    }

    /// Replaces the voters and learners of this follower.
    pub(crate) fn set_voters(&mut self, wanted: &Voters) -> Result<(), Fatal> {
        if self.has_voters(wanted) {
            return Ok(());
        }
        let Voters { voters, learners } = self.log().voters().clone();
        let add = |is_learner| {
            move |id: &MemberId| MemberChange::Add(Member { id: *id, is_learner, ..Member::default() })
        };
        let surplus = voters.into_iter().chain(learners).filter(|id| !wanted.contains(*id));
        // The voters come first, because the crate refuses a configuration without one.
        let additions = wanted.voters.iter().map(add(false)).chain(wanted.learners.iter().map(add(true)));
        additions
            .chain(surplus.map(MemberChange::Remove))
            .try_for_each(|change| self.apply_change(&change).map(drop))
    }

    /// Drops old applied entries from memory and returns whether there were any.
    pub(crate) fn compact(&mut self, keep: &Retention) -> bool {
        self.raw.mut_store().compact(keep, self.returned)
    }

    /// Becomes a candidate without a pre-vote.
    #[cfg(test)]
    pub(crate) fn campaign_at_once(&mut self) {
        self.change(|raw| raw.raft.campaign(raft::CAMPAIGN_ELECTION));
    }
}

/// Merges each append into the previous append for the same peer, if it continues that append exactly.
///
/// The crate has its own batching (`batch_append`), but it adds entries to an empty message without checking
/// the message's index. If an acknowledgement arrives in between, the follower sees a gap.
fn join_appends(messages: Vec<Message>) -> Vec<RaftMessage> {
    let mut out: Vec<RaftMessage> = Vec::with_capacity(messages.len());
    let mut last: BTreeMap<MemberId, usize> = BTreeMap::new();
    for message in messages.into_iter().map(RaftMessage::from_raft) {
        if !message.is_append() {
            // An append must not overtake a message of another kind.
            last.remove(&message.to);
            out.push(message);
            continue;
        }
        if let Some(before) = last.get(&message.to).and_then(|at| out.get_mut(*at)) {
            let is_adjacent = before.end() == message.start();
            if is_adjacent && before.term == message.term && before.entry_bytes() < JOIN_BYTES_MAX {
                before.join(message);
                continue;
            }
        }
        last.insert(message.to, out.len());
        out.push(message);
    }
    out
}
