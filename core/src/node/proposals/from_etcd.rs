//! The proposals that members of etcd have sent to this member. etcd never repeats a proposal, and passes on those that
//! reach a former leader. This member therefore keeps each one until it is applied or has gone to another leader.
//!
//! Invariant: a proposal leaves again only if it is certainly not committed, and within a request timeout of its arrival.

use std::collections::VecDeque;

use super::Proposal;
use crate::node::replica::Replica;
use crate::time::Time;
use crate::wal::LogStart;

/// The most proposals that wait for a leader. Further ones are dropped, as in etcd's queue of this size.
const WAITING_MAX: usize = 4096;

/// A proposal, and the time at which it is dropped.
#[derive(Debug)]
pub(crate) struct Entrusted {
    pub(crate) proposal: Proposal,
    deadline: Time,
}

#[derive(Debug, Default)]
pub(crate) struct FromEtcd {
    waiting: VecDeque<Entrusted>,
    /// The unapplied entries that this member has appended as a leader, in that order.
    appended: VecDeque<(LogStart, Entrusted)>,
}

impl FromEtcd {
    pub(crate) fn add(&mut self, replica: &Replica, proposal: Proposal) {
        if self.waiting.len() < WAITING_MAX {
            self.waiting
                .push_back(Entrusted { proposal, deadline: replica.now + replica.config.request_timeout() });
        }
    }

    /// Returns the next proposal for the leader.
    pub(crate) fn take(&mut self, replica: &Replica) -> Option<Entrusted> {
        let applied = replica.state.applied();
        // Terms never decrease along the log, so an applied entry of a later term also decides the entries after it.
        let is_decided =
            |(at, _): &mut (LogStart, Entrusted)| at.index <= applied.index || at.term < applied.term;
        while let Some((at, entrusted)) = self.appended.pop_front_if(is_decided) {
            // A snapshot hides the entry, which then counts as applied.
            let is_replaced =
                replica.consensus.log().entry(at.index).is_some_and(|entry| entry.term != at.term);
            if at.index > applied.index || is_replaced {
                self.waiting.push_back(entrusted);
            }
        }
        std::iter::from_fn(|| self.waiting.pop_front()).find(|entrusted| replica.now < entrusted.deadline)
    }

    /// Records that a proposal is the last entry of this leader's log.
    pub(crate) fn record_appended(&mut self, replica: &Replica, entrusted: Entrusted) {
        let at = LogStart { index: replica.consensus.last(), term: replica.consensus.last_term() };
        self.appended.push_back((at, entrusted));
    }
}
