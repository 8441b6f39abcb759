//! Sends a follower's requests to the leader again when they may have been lost on the way.
//!
//! A new connection or a new relay repeats them at once. Other losses, such as at a relay, show only as a proposal
//! that makes no progress. Reads and forwarded requests have their own timers for that case.
//!
//! Only the oldest proposal is timed. A timer for each proposal would double the traffic of an overloaded cluster.
//!
//! Invariant: a proposal is resent only to the leader of the term that it was sent in. To that leader it is a
//! duplicated message, which `accepted` detects.

use std::ops::Range;

use super::{Proposal, Proposals};
use crate::node::Config;

/// The limits of the proposals that one tick resends. They stay well below the limits of the transport's queues.
const PROPOSALS_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Resend {
    /// The request IDs whose proposals are still to be resent.
    due: Range<u64>,
    /// The oldest proposal in flight, and the number of ticks for which it has been the oldest.
    oldest: Option<u64>,
    ticks: usize,
}

impl Proposals {
    /// Starts to repeat all proposals in flight, and returns the first of them.
    pub(crate) fn resend_all(&mut self) -> Vec<Proposal> {
        self.resend.due = self.sent_ids();
        self.take_due()
    }

    /// Runs once per tick, and returns the proposals to repeat. A busy leader completes the oldest proposal first, so it
    /// gets no duplicates.
    pub(crate) fn resend_overdue(&mut self, config: &Config) -> Vec<Proposal> {
        let (sent, resend) = (self.sent_ids(), &mut self.resend);
        let oldest = sent.clone().next();
        let is_stuck = oldest.is_some() && oldest == resend.oldest && resend.due.is_empty();
        resend.ticks = if is_stuck { resend.ticks + 1 } else { 0 };
        resend.oldest = oldest;
        if resend.ticks >= config.election_ticks / 2 {
            (resend.due, resend.ticks) = (sent, 0);
        }
        self.take_due()
    }

    /// Returns the range of request IDs that covers the proposals sent to the current leader.
    fn sent_ids(&self) -> Range<u64> {
        let ends = self.sent.first_key_value().zip(self.sent.last_key_value());
        ends.map_or(0..0, |((first, _), (last, _))| *first..*last + 1)
    }

    fn take_due(&mut self) -> Vec<Proposal> {
        let (mut proposals, mut bytes, due) = (Vec::new(), 0, &mut self.resend.due);
        while proposals.len() < PROPOSALS_MAX && bytes < BYTES_MAX && !Range::is_empty(due) {
            match self.sent.range(due.clone()).next() {
                Some((id, proposal)) => {
                    (due.start, bytes) = (id + 1, bytes + proposal.data.len());
                    proposals.push(proposal.clone());
                }
                None => *due = 0..0,
            }
        }
        proposals
    }
}
