//! Sends a follower's requests to the leader again when they may have been lost on the way.
//!
//! A new connection or a new relay repeats them at once. Other losses, such as at a relay, show only as a proposal
//! that makes no progress. Reads and forwarded requests have their own timers for that case.
//!
//! Invariant: a proposal is resent only to the leader of the term that it was sent in. To that leader it is a
//! duplicated message, which `accepted` detects.

use std::ops::Range;

use super::Node;
use crate::planted::{self, Bug};
use crate::types::MemberId;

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

impl Node {
    /// Repeats all requests in flight if `peer` is the leader.
    pub(super) fn resend_requests(&mut self, peer: MemberId) {
        if peer == self.leader && !self.is_leader() {
            self.restart_reads();
            self.forward_again();
            self.resend.due = self.routing.sent_ids();
            self.resend_due();
        }
    }

    /// Runs once per tick. A busy leader completes the oldest proposal first, so it gets no duplicates.
    pub(super) fn resend_overdue(&mut self) {
        let sent = self.routing.sent_ids();
        let oldest = sent.clone().next();
        let is_stuck = oldest.is_some() && oldest == self.resend.oldest && self.resend.due.is_empty();
        self.resend.ticks = if is_stuck { self.resend.ticks + 1 } else { 0 };
        self.resend.oldest = oldest;
        if self.resend.ticks >= self.config.election_ticks / 2 {
            (self.resend.due, self.resend.ticks) = (sent, 0);
        }
        self.resend_due();
    }

    fn resend_due(&mut self) {
        let mut bytes = 0;
        for _ in 0..PROPOSALS_MAX {
            if bytes >= BYTES_MAX || self.resend.due.is_empty() || planted::on(Bug::LostProposalWaits) {
                return;
            }
            match self.resend_first(self.resend.due.clone()) {
                Some((id, size)) => (self.resend.due.start, bytes) = (id + 1, bytes + size),
                None => self.resend.due = 0..0,
            }
        }
    }
}
