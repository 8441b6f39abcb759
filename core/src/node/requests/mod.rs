//! The table of pending requests. `rules` has the checks of a new request, and `forward` the requests that cross to
//! the leader.
//!
//! Invariant: every accepted request gets exactly one reply: its result, or a timeout at its deadline. A
//! timeout does not mean that a write did not happen.

pub(crate) mod forward;
pub(crate) mod rules;

use std::collections::{BTreeMap, BTreeSet};

use super::Config;
use crate::api::Request;
use crate::caller::Caller;
use crate::command::Op;
use crate::feature::Feature;
use crate::time::Time;
use crate::types::MemberId;
use rules::op_of;

/// The event that a request waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// This member applies the request's command.
    Apply,
    /// The throttle lets the write proceed. It has not been proposed.
    Throttle,
    /// The rate of a prefix lets the write proceed. It has not been proposed.
    Rate,
    /// A hold ends. The request has had no effect.
    Hold,
    /// A read index is confirmed and applied.
    Read,
    /// A read index is confirmed and applied, which shows whether NOSPACE or a limit still refuses the write.
    Refusal,
    /// A read index is confirmed and applied, which shows whether a membership change still conflicts with the members.
    Members,
    /// The leader responds to the forwarded request.
    Forwarded,
    /// Physical compaction reaches this revision.
    Compaction(i64),
    /// No physical compaction is pending, so that a hash can be computed.
    CompactionIdle,
    /// The defragmentation finishes.
    Defragment,
    /// This member ID becomes the leader.
    Transfer(MemberId),
    /// The v2 store has a matching event.
    V2Event,
    /// Every member announces support for a feature that is not in use yet, so that the command can be
    /// proposed.
    Feature { feature: Feature, deadline: Time },
}

/// A pending request.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    pub(crate) caller: Caller,
    pub(crate) request: Request,
    pub(crate) wait: Wait,
    pub(crate) deadline: Time,
    /// The leader when the request was routed. It determines which timeout error the client gets.
    pub(crate) leader: MemberId,
}

/// All pending requests, by ID and by deadline.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// Boxed, because the map shifts its entries whenever the oldest one is removed.
    pending: BTreeMap<u64, Box<Pending>>,
    deadlines: BTreeSet<(Time, u64)>,
    /// The number of requests in [`Wait::CompactionIdle`], which is checked after every apply.
    waiting_hashes: usize,
    /// The total size of the requests' keys and values.
    bytes: usize,
    pub(crate) forwards: forward::Forwards,
}

impl Requests {
    /// Returns whether the table has room for a request. A single request is always admitted.
    pub(crate) fn has_room(&self, config: &Config, request: &Request) -> bool {
        self.len() < config.requests_max
            && (self.bytes == 0 || self.bytes + request.bytes() <= config.requests_bytes_max)
    }

    /// Returns whether a request may wait for its prefix. Half of the table is kept for other requests.
    pub(crate) fn has_room_to_wait(&self, config: &Config, request: &Request) -> bool {
        self.len() < config.requests_max / 2 && self.bytes + request.bytes() <= config.requests_bytes_max / 2
    }

    pub(crate) fn insert(&mut self, id: u64, pending: Pending) {
        self.deadlines.insert((pending.deadline, id));
        self.waiting_hashes += usize::from(pending.wait == Wait::CompactionIdle);
        self.bytes += pending.request.bytes();
        let before = self.pending.insert(id, Box::new(pending));
        assert!(before.is_none(), "request id {id} was used twice");
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Pending> {
        let pending = self.pending.remove(&id)?;
        self.deadlines.remove(&(pending.deadline, id));
        self.waiting_hashes -= usize::from(pending.wait == Wait::CompactionIdle);
        self.bytes -= pending.request.bytes();
        Some(*pending)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Pending> {
        self.pending.get(&id).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut Pending> {
        self.pending.get_mut(&id).map(Box::as_mut)
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether a hash request waits for physical compaction.
    pub(crate) fn has_waiting_hashes(&self) -> bool {
        self.waiting_hashes > 0
    }

    /// Changes a request's deadline.
    pub(crate) fn postpone(&mut self, id: u64, deadline: Time) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        self.deadlines.remove(&(pending.deadline, id));
        pending.deadline = deadline;
        self.deadlines.insert((deadline, id));
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(time, _)| *time)
    }

    pub(crate) fn expired(&mut self, now: Time) -> Option<u64> {
        self.deadlines.first().filter(|(time, _)| *time <= now).map(|(_, id)| *id)
    }

    /// Returns the IDs of the requests whose [`Wait`] satisfies `matches`.
    pub(crate) fn waiting(&self, matches: impl Fn(&Wait) -> bool) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| matches(&pending.wait)).map(|(id, _)| *id).collect()
    }

    /// Returns the writes that wait to be applied, except for membership changes and the end of a transition.
    pub(crate) fn writes(&self) -> impl Iterator<Item = (u64, Caller, Op)> {
        let finish = Request::EnableFeature(Feature::Converted);
        let waiting =
            self.pending.iter().filter(move |(_, it)| it.wait == Wait::Apply && it.request != finish);
        waiting.filter_map(|(id, pending)| Some((*id, pending.caller.clone(), op_of(&pending.request)?)))
    }

    /// Returns the IDs of the pending requests that equal `request`.
    pub(crate) fn matching(&self, request: &Request) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| pending.request == *request).map(|(id, _)| *id).collect()
    }
}
