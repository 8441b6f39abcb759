//! Raft: the one owner of the `raft` crate's node, which nothing else may call.
//!
//! It takes time, messages and proposals, and hands out [`Ready`]; both sides use our own types. It decides
//! nothing of its own: who campaigns, answers or applies is the node's business.
//!
//! The crate draws its election timeout from the operating system, anew whenever the role or the term may
//! change. [`Consensus::change`] therefore replaces it by a function of the seed, the member, the term and the
//! role, and every call that may change them goes through it.
//!
//! **Invariant:** between two calls the election timeout is the value of that function, so that the same inputs
//! always have the same outputs.

use std::collections::BTreeMap;
use std::iter::Map;
use std::vec::IntoIter;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};

use super::peer_message::ReadContext;
use super::raft_log::{RaftLog, Retention};
use super::raft_types::{self, RaftMessage, from_conf_state, from_raft, to_raft};
use super::{Config, Role};
use crate::command::MemberChange;
use crate::error::Fatal;
use crate::planted::{self, Bug};
use crate::rng::Rng;
use crate::state::Voters;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, EntryKind, HardState, LogEntry, LogStart};

/// An append to a peer grows no further by joining when its entries hold this many bytes.
const JOIN_BYTES_MAX: usize = 1 << 20;

/// Committed entries, in order.
pub(super) type Committed = Map<IntoIter<Entry>, fn(Entry) -> LogEntry>;

/// What Raft asks for at one moment, to be done in the order of the fields.
pub(super) struct Ready {
    /// Messages that promise nothing which is not durable.
    pub(super) messages: Vec<RaftMessage>,
    /// Rounds of reads during which this member was certainly the leader, with the index that they wait for.
    pub(super) reads: Vec<(ReadContext, Index)>,
    /// What is to be written to the log. If it begins with a start of the log, a snapshot takes the place of
    /// the state.
    pub(super) append: Append,
    /// To be passed to [`Consensus::persisted`] when the append is durable.
    pub(super) number: u64,
    /// Messages that may leave only then.
    pub(super) held: Vec<RaftMessage>,
    /// What is to be applied.
    pub(super) committed: Committed,
    /// Whether it changes the members.
    pub(super) changes: bool,
}

/// A member of a Raft group.
pub(super) struct Consensus {
    raw: RawNode<RaftLog>,
    seed: u64,
}

impl Consensus {
    /// Raft from a log, of which everything up to `applied` is applied.
    pub(super) fn new(config: &Config, log: RaftLog, applied: Index) -> Result<Self, Fatal> {
        let raft_config = raft::Config {
            id: config.member_id,
            election_tick: config.election_ticks,
            heartbeat_tick: 1,
            applied,
            // Entry by entry, old ones reach a quorum before the one of the leader's own term.
            max_size_per_msg: if planted::on(Bug::CommitOldTerm) { 1 } else { 1 << 20 },
            max_inflight_msgs: 256,
            check_quorum: true,
            pre_vote: config.pre_vote,
            max_uncommitted_size: 256 << 20,
            max_committed_size_per_ready: 16 << 20,
            ..raft::Config::default()
        };
        // The crate wants a logger; what matters is told by the node's events instead.
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config, log, &logger)
            .map_err(|error| Fatal(format!("the Raft state cannot be loaded: {error}")))?;
        let mut consensus = Self { raw, seed: config.seed };
        consensus.set_election_timeout();
        Ok(consensus)
    }

    /// Does what may change the role or the term.
    fn change<T>(&mut self, change: impl FnOnce(&mut RawNode<RaftLog>) -> T) -> T {
        let result = change(&mut self.raw);
        self.set_election_timeout();
        result
    }

    fn set_election_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        let base = raft.election_timeout() as u64;
        let mut rng = Rng::derive(self.seed, &[raft.id, raft.term, raft.state as u64]);
        let ticks = base + rng.below(base);
        raft.set_randomized_election_timeout(usize::try_from(ticks).unwrap_or(usize::MAX));
    }

    pub(super) fn term(&self) -> Term {
        self.raw.raft.term
    }

    /// The role of this moment. A learner is a follower here.
    pub(super) fn role(&self) -> Role {
        raft_types::role(self.raw.raft.state)
    }

    /// The leader, or 0.
    pub(super) fn leader(&self) -> MemberId {
        self.raw.raft.leader_id
    }

    pub(super) fn committed(&self) -> Index {
        self.raw.raft.raft_log.committed
    }

    /// The last entry, which may not be durable.
    pub(super) fn last(&self) -> Index {
        self.raw.raft.raft_log.last_index()
    }

    /// The last durable entry.
    pub(super) fn last_persisted(&self) -> Index {
        self.raw.raft.raft_log.persisted
    }

    /// The entries in memory.
    pub(super) fn log(&self) -> &RaftLog {
        self.raw.store()
    }

    /// Whether the entry at an index is of that term.
    pub(super) fn has_entry(&self, index: Index, term: Term) -> bool {
        self.raw.raft.raft_log.term(index) == Ok(term)
    }

    /// How far a member's log is known to agree with this leader's.
    pub(super) fn matched(&self, member: MemberId) -> Index {
        self.raw.raft.prs().get(member).map_or(0, |progress| progress.matched)
    }

    /// The last entry that every member is known to have, as far as this leader knows.
    pub(super) fn matched_by_all(&self) -> Index {
        self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0)
    }

    /// Whether there is one voter only: this member, or the one that it learns from.
    pub(super) fn has_one_voter(&self) -> bool {
        self.raw.raft.prs().conf().voters().ids().len() == 1
    }

    /// Whether this member is the only voter.
    pub(super) fn is_only_voter(&self) -> bool {
        let voters = self.raw.raft.prs().conf().voters().ids();
        voters.len() == 1 && voters.contains(self.raw.raft.id)
    }

    /// Whether this member would lead as soon as it campaigned, and its log is not durable yet: the crate
    /// wants it to be. Other candidates ask for votes, which waits for the disk anyway.
    pub(super) fn waits_for_disk(&self) -> bool {
        let raft = &self.raw.raft;
        let behind = raft.raft_log.persisted < raft.raft_log.last_index();
        behind
            && raft.state != StateRole::Leader
            && self.is_only_voter()
            && !planted::on(Bug::LeadsBeforeDisk)
    }

    /// Whether an entry of the present term is committed: a leader knows only then what is.
    pub(super) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Whether an entry of the present term is applied, and with it all that earlier leaders decided.
    pub(super) fn has_applied_in_term(&self) -> bool {
        self.raw.raft.apply_to_current_term()
    }

    /// Whether a change of the voters is in the log and not applied: there is never more than one.
    pub(super) fn has_pending_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Whether this leader is handing over to another member.
    pub(super) fn is_resigning(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Whether this follower has not heard from a leader for an election timeout.
    pub(super) fn leader_timed_out(&self) -> bool {
        self.raw.raft.election_elapsed >= self.raw.raft.election_timeout()
    }

    /// Whether this candidate has been answered by so many voters that it cannot win any more, or has given up
    /// for that reason.
    pub(super) fn lost_election(&self, voters: usize) -> bool {
        let raft = &self.raw.raft;
        let (granted, refused, _) = raft.prs().tally_votes();
        match raft.state {
            StateRole::Candidate => granted + refused + 1 >= voters,
            // So many refused that the crate gave up.
            StateRole::Follower => raft.leader_id == 0 && raft.vote == raft.id,
            StateRole::PreCandidate | StateRole::Leader => false,
        }
    }

    pub(super) fn hard_state(&self) -> HardState {
        let hard_state = self.raw.raft.hard_state();
        HardState { term: hard_state.term, vote: hard_state.vote, commit: hard_state.commit }
    }

    pub(super) fn tick(&mut self) {
        self.change(|raw| raw.tick());
    }

    /// Asks for votes. The crate refuses while a change of the voters waits to be applied.
    pub(super) fn campaign(&mut self) {
        let _ = self.change(RawNode::campaign);
    }

    /// Follows nobody, in the same term.
    pub(super) fn step_down(&mut self) {
        self.change(|raw| raw.raft.become_follower(raw.raft.term, 0));
    }

    /// Counts the leader as lost, so that others get this member's pre-vote.
    pub(super) fn give_up_leader(&mut self) {
        let raft = &mut self.raw.raft;
        raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
    }

    /// Counts as if most of the election timeout had passed.
    pub(super) fn shorten_first_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        raft.election_elapsed = raft.election_timeout().saturating_sub(1);
    }

    /// Appends an entry to this leader's log. An error is definite: nothing was appended.
    pub(super) fn propose(&mut self, kind: EntryKind, data: &Bytes) -> Result<(), ()> {
        let entry = LogEntry { kind, data: data.clone(), ..LogEntry::default() };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.set_entries(vec![to_raft(&entry)].into());
        self.change(|raw| raw.raft.step(message)).map_err(|_| ())
    }

    pub(super) fn transfer_leader(&mut self, to: MemberId) {
        self.change(|raw| raw.transfer_leader(to));
    }

    /// Has this leader confirmed by a quorum; the answer comes with [`Ready::reads`].
    pub(super) fn read_index(&mut self, context: ReadContext) {
        self.change(|raw| raw.read_index(context.to_bytes()));
    }

    /// The read index of a leader that is the only voter: no other member has to confirm it.
    pub(super) fn own_read_index(&self) -> Option<Index> {
        let raft = &self.raw.raft;
        let leads_alone = raft.state == StateRole::Leader && raft.prs().is_singleton() && raft.promotable();
        (leads_alone && self.has_committed_in_term()).then(|| self.committed())
    }

    /// Takes a message of a peer. Whatever is stale or comes from an unknown member is dropped.
    pub(super) fn step(&mut self, message: RaftMessage) {
        if let Some(last) = message.hinted_commit()
            && self.raw.raft.state != StateRole::Leader
            && self.raw.raft.raft_log.maybe_commit(last.index, last.term)
        {
            // The voters may change with this commit, which must not happen during a campaign.
            self.step_down();
        }
        let Some(message) = message.into_raft() else { return };
        let _ = self.change(|raw| raw.step(message));
        self.inject_early_commit();
    }

    /// What a leader commits too early when that is planted.
    fn inject_early_commit(&mut self) {
        let raft = &mut self.raw.raft;
        let index = if planted::on(Bug::CommitOldTerm) {
            raft.mut_prs().maximal_committed_index().0
        } else if planted::on(Bug::CommitWithoutQuorum) {
            raft.raft_log.persisted
        } else {
            return;
        };
        if raft.state == StateRole::Leader {
            raft.raft_log.commit_to(index);
        }
    }

    /// Whether a snapshot was accepted that [`Consensus::ready`] has not handed out.
    pub(super) fn has_snapshot(&self) -> bool {
        self.raw.snap().is_some_and(|snapshot| !snapshot.is_empty())
    }

    pub(super) fn report_unreachable(&mut self, member: MemberId) {
        self.change(|raw| raw.report_unreachable(member));
    }

    pub(super) fn report_snapshot(&mut self, to: MemberId, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.change(|raw| raw.report_snapshot(to, status));
    }

    pub(super) fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// What Raft asks for next. The entries are in the log in memory already.
    ///
    /// A leader's messages leave at once, in parallel with its own append (Raft thesis 10.2.1). Those of all
    /// others acknowledge or ask on the strength of what is being appended.
    pub(super) fn ready(&mut self) -> Ready {
        let mut ready = self.raw.ready();
        // A single voter leads as soon as it campaigns, before its new term is durable. If a learner heard of
        // entries of that term and the term were lost, the next start would use it again for other entries.
        let messages = if self.has_one_voter() { Vec::new() } else { join_appends(ready.take_messages()) };
        let mut held = ready.take_messages();
        held.append(&mut ready.take_persisted_messages());
        let held = join_appends(held);
        let reads = ready.take_read_states().into_iter();
        let reads =
            reads.filter_map(|state| Some((ReadContext::from_bytes(&state.request_ctx)?, state.index)));
        let reads = reads.collect();
        let committed = ready.take_committed_entries();
        let changes = committed.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let committed = committed.into_iter().map(from_raft as fn(Entry) -> LogEntry);

        let snapshot = ready.snapshot();
        let log_start = (!snapshot.is_empty()).then(|| {
            let metadata = snapshot.get_metadata();
            let start = LogStart { index: metadata.index, term: metadata.term };
            self.raw.mut_store().reset(start, from_conf_state(metadata.get_conf_state()));
            start
        });
        let entries: Vec<LogEntry> = ready.take_entries().into_iter().map(from_raft).collect();
        self.raw.mut_store().append(&entries);
        let hard_state = match log_start {
            Some(_) => Some(self.hard_state()),
            None => self.changed_hard_state(&ready, &entries),
        };
        let number = ready.number();
        self.raw.advance_append_async(ready);
        Ready {
            messages,
            reads,
            append: Append { log_start, entries, hard_state },
            number,
            held,
            committed,
            changes,
        }
    }

    /// The hard state if it must be durable. A commit index alone is not worth a sync: it rides on the next append,
    /// and a restart takes the larger of it and the applied index.
    fn changed_hard_state(&self, ready: &raft::Ready, entries: &[LogEntry]) -> Option<HardState> {
        let must_sync = ready.must_sync() && !(planted::on(Bug::TermNotPersisted) && entries.is_empty());
        let mut hard_state = must_sync.then(|| self.hard_state())?;
        if planted::on(Bug::VoteNotPersisted) {
            hard_state.vote = 0;
        }
        Some(hard_state)
    }

    /// Everything up to the [`Ready`] of this number is durable.
    pub(super) fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// Everything up to this entry is applied.
    pub(super) fn applied(&mut self, last: LogStart) {
        self.raw.mut_store().applied(last);
        self.raw.advance_apply_to(last.index);
    }

    /// Applies a committed change of the voters; `None` if it does not concern Raft.
    pub(super) fn apply_change(&mut self, change: &MemberChange) -> Result<Option<Voters>, Fatal> {
        let Some(change) = raft_types::conf_change(change) else { return Ok(None) };
        let conf_state = self
            .change(|raw| raw.apply_conf_change(&change))
            .map_err(|error| Fatal(format!("a committed membership change cannot be applied: {error}")))?;
        let voters = from_conf_state(&conf_state);
        self.raw.mut_store().set_voters(voters.clone());
        Ok(Some(voters))
    }

    /// Forgets applied entries that nobody is expected to ask for; whether there were any.
    pub(super) fn compact(&mut self, keep: &Retention) -> bool {
        self.raw.mut_store().compact(keep)
    }

    /// Becomes a candidate without asking for pre-votes.
    #[cfg(test)]
    pub(super) fn campaign_at_once(&mut self) {
        self.change(|raw| raw.raft.campaign(raft::CAMPAIGN_ELECTION));
    }
}

/// Joins an append to the one before it for the same peer if it continues it exactly. The crate can
/// do so itself (`batch_append`), but it adds entries to an empty message without looking at the
/// index that the message stands at: after an acknowledgement in between, the follower gets a gap.
fn join_appends(messages: Vec<Message>) -> Vec<RaftMessage> {
    let mut out: Vec<RaftMessage> = Vec::with_capacity(messages.len());
    let mut last: BTreeMap<MemberId, usize> = BTreeMap::new();
    for message in messages.into_iter().map(RaftMessage::from_raft) {
        if !message.is_append() {
            // Nothing overtakes another kind of message.
            last.remove(&message.to);
            out.push(message);
            continue;
        }
        if let Some(before) = last.get(&message.to).and_then(|at| out.get_mut(*at)) {
            let joins = before.end() == message.start() || planted::on(Bug::JoinedAppendGap);
            if joins && before.term == message.term && before.entry_bytes() < JOIN_BYTES_MAX {
                before.join(message);
                continue;
            }
        }
        last.insert(message.to, out.len());
        out.push(message);
    }
    out
}
