//! Slows this member's writers while they outrun a physical compaction.
//!
//! Until that compaction ends, the quota also counts the rows that are about to go, and the writers share the disk with
//! it. Nobody knows how long it will take, so the free part of the quota is spread over a multiple of the time that it has
//! taken so far. A quick compaction or an ample quota therefore delays no write.
//!
//! Invariant: writes leave in the order of their arrival, and each waits for at most half the request timeout.

use std::collections::VecDeque;
use std::time::Duration;

use super::space::Space;
use crate::node::replica::Replica;
use crate::node::requests::Requests;
use crate::time::Time;

/// With this multiple, steady writers are first slowed when they have used a third of the free space.
const DURATION_FACTOR: u128 = 4;

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    pass: Option<Pass>,
    /// The waiting writes, oldest first. The table of pending requests bounds them.
    waiting: VecDeque<Write>,
}

/// An unfinished physical compaction.
#[derive(Debug)]
struct Pass {
    /// The revision of the previous physical compaction.
    from: i64,
    started_at: Time,
    /// The part of the time since the start that the writes have used.
    spent: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    id: u64,
    cost: u64,
    /// When the write proceeds in any case.
    due_at: Time,
}

impl Throttle {
    /// Notes the start and the end of a physical compaction. Runs in every drain.
    pub(crate) fn observe(&mut self, replica: &Replica) {
        let store = replica.state.store();
        let from = store.compacted_revision();
        self.pass.take_if(|pass| pass.from != from);
        if from < store.compact_revision() {
            self.pass.get_or_insert(Pass { from, started_at: replica.now, spent: Duration::ZERO });
        }
    }

    /// Returns whether a new write that adds `cost` bytes may proceed. Otherwise [`Self::release`] returns it later.
    pub(crate) fn admit(&mut self, replica: &Replica, space: &Space, id: u64, cost: u64) -> bool {
        let is_admitted = self.waiting.is_empty() && self.charge(replica, space, cost);
        if !is_admitted {
            self.waiting.push_back(Write {
                id,
                cost,
                due_at: replica.now + replica.config.request_timeout() / 2,
            });
        }
        is_admitted
    }

    /// Returns the next write that may proceed. The ticks suffice as its timer.
    pub(crate) fn release(&mut self, replica: &Replica, space: &Space, requests: &Requests) -> Option<u64> {
        while self.waiting.pop_front_if(|write| requests.get(write.id).is_none()).is_some() {}
        let Write { id, cost, due_at } = *self.waiting.front()?;
        if !self.charge(replica, space, cost) && replica.now < due_at {
            return None;
        }
        self.waiting.pop_front();
        Some(id)
    }

    /// Charges a write with its share of the time, unless the earlier writes have used that time up.
    fn charge(&mut self, replica: &Replica, space: &Space, cost: u64) -> bool {
        // The alarm refuses such a write anyway.
        let pass = self.pass.as_mut().filter(|_| cost > 0 && !replica.is_no_space_active());
        let Some((pass, free)) = pass.zip(space.free_bytes(replica)) else { return true };
        let elapsed = replica.now.since(pass.started_at);
        if cost > free || pass.spent > elapsed {
            return false;
        }
        let share = DURATION_FACTOR * elapsed.as_nanos() * u128::from(cost) / u128::from(free);
        pass.spent += Duration::from_nanos_u128(share);
        true
    }
}
