//! Linearizable reads with the ReadIndex protocol (Raft thesis 6.4), using Cairn's own contexts.
//!
//! Reads that arrive during a round share the next round. The leader creates a unique context for each
//! attempt, and a follower asks the leader with Cairn's own message instead of through the crate (etcd
//! #20418). A read runs once its round's index is applied. A large or cold read runs on another thread, on an
//! immutable view. A leader that is the only voter is its own quorum, and needs no round while it has applied
//! every committed entry.
//!
//! If a follower and its leader are a quorum, the follower's request replaces the round. The follower sent it after its
//! reads had arrived, and before it had voted in any later term. So no later leader existed when the reads arrived.
//!
//! A round without a response stays open while the next one starts, because its response may be slow instead of lost.

mod inline;
mod task;

pub(crate) use inline::{Attempt, try_read};
pub use task::{ReadStep, ReadTask};

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::peer_message::{PeerMessage, ReadContext};
use super::replica::Replica;
use super::requests::Requests;
use crate::time::Time;
use crate::types::{Index, MemberId};

/// After this time without a response, another round starts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of follower requests that a leader queues.
const REMOTE_MAX: usize = 1024;

#[derive(Debug)]
struct Round {
    context: ReadContext,
    local: Vec<u64>,
    remote: Vec<(MemberId, ReadContext)>,
    started: Time,
}

/// The pending reads, by stage.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    attempt: u64,
    local: Vec<u64>,
    remote: Vec<(MemberId, ReadContext)>,
    round: Option<Round>,
    /// Earlier rounds that still await their response, oldest first.
    overdue: VecDeque<Round>,
    confirmed: BTreeMap<Index, Vec<u64>>,
    /// The boot of each follower for which this leader has completed a round. Any other boot may have lost a vote with its disk.
    witnesses: BTreeMap<MemberId, u64>,
}

impl Reads {
    /// Queues a pending request for the next round.
    pub(crate) fn queue(&mut self, id: u64, requests: &Requests) {
        if self.local.len() > 2 * requests.len() + 1024 {
            // Without a leader the queue keeps growing, and most of its reads have timed out.
            self.local.retain(|id| requests.get(*id).is_some());
        }
        self.local.push(id);
    }

    /// Queues a follower's request for the next round.
    pub(crate) fn queue_remote(&mut self, replica: &Replica, from: MemberId, context: ReadContext) {
        if replica.is_leader() && self.remote.len() < REMOTE_MAX {
            self.remote.push((from, context));
        }
    }

    /// Returns the replies to the followers whose requests need no round.
    pub(crate) fn confirm_witnessed(&mut self, replica: &Replica) -> Vec<(MemberId, PeerMessage)> {
        // A member of etcd has no boot, and passes on the requests of others.
        let is_witness = |(from, context): &mut (MemberId, ReadContext)| {
            !replica.state.is_in_transition()
                && self.witnesses.get(from) == Some(&context.boot)
                && replica.consensus.leads_quorum_with(*from)
        };
        let index = replica.consensus.committed();
        let witnessed = self.remote.extract_if(.., is_witness);
        witnessed.map(|(to, context)| (to, PeerMessage::ReadIndexReply { context, index })).collect()
    }

    /// Starts a round if reads are waiting and no round is in progress. Returns the context to confirm.
    pub(crate) fn start_round(&mut self, replica: &Replica) -> Option<ReadContext> {
        if self.round.is_some() {
            return None;
        }
        if !replica.is_leader() {
            // The followers asked a member that does not lead, and will retry.
            self.remote.clear();
        }
        if self.local.is_empty() && self.remote.is_empty() && self.overdue.is_empty()
            || replica.leader.is_none()
        {
            return None;
        }
        // A new leader does not know the commit index yet.
        if replica.is_leader() && !replica.consensus.has_committed_in_term() {
            return None;
        }
        self.attempt += 1;
        let context = ReadContext { member: replica.id(), boot: replica.config.boot, attempt: self.attempt };
        let (local, remote) = (std::mem::take(&mut self.local), std::mem::take(&mut self.remote));
        self.round = Some(Round { context, local, remote, started: replica.now });
        Some(context)
    }

    /// Completes a round and all earlier rounds. `index` covers every write that was acknowledged before that round
    /// started. Returns the replies to the followers.
    pub(crate) fn confirm(&mut self, context: ReadContext, index: Index) -> Vec<(MemberId, PeerMessage)> {
        let is_answered = |round: &Round| round.context == context;
        let Some(position) = self.overdue.iter().chain(&self.round).position(is_answered) else {
            return Vec::new();
        };
        let mut remote = Vec::new();
        for round in
            std::iter::from_fn(|| self.overdue.pop_front().or_else(|| self.round.take())).take(position + 1)
        {
            self.confirmed.entry(index).or_default().extend(round.local);
            remote.extend(round.remote);
        }
        if self
            .overdue
            .iter()
            .chain(&self.round)
            .all(|round| round.local.is_empty() && round.remote.is_empty())
        {
            // These rounds only repeated the answered one. On a slow link, they would be repeated forever.
            (self.overdue, self.round) = Default::default();
        }
        self.witnesses.extend(remote.iter().map(|(from, context)| (*from, context.boot)));
        let reply = |(to, context)| (to, PeerMessage::ReadIndexReply { context, index });
        remote.into_iter().map(reply).collect()
    }

    /// Returns the next confirmed reads whose index is applied.
    pub(crate) fn take_applied(&mut self, applied: Index) -> Option<Vec<u64>> {
        let entry = self.confirmed.first_entry()?;
        (*entry.key() <= applied).then(|| entry.remove())
    }

    /// Lets another round start, and abandons the rounds that are older than a request's timeout.
    pub(crate) fn retry(&mut self, replica: &Replica) {
        self.overdue.extend(self.round.take());
        let timeout = replica.config.request_timeout();
        while let Some(round) = self.overdue.pop_front_if(|round| round.started + timeout <= replica.now) {
            self.local.splice(0..0, round.local);
        }
    }

    /// Abandons all rounds and moves their reads to the next round.
    pub(crate) fn restart(&mut self) {
        let rounds = self.overdue.drain(..).chain(self.round.take());
        self.local.splice(0..0, rounds.flat_map(|round| round.local));
        self.remote.clear();
        self.witnesses.clear();
    }

    /// Returns the time at which the current round is repeated.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.round.as_ref().map(|round| round.started + RETRY_INTERVAL)
    }
}
