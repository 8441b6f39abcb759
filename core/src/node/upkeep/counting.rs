//! Decides when the leader counts the prefixes that have got their first limits.
//!
//! Invariant: at most one count runs. A count whose commands are lost is repeated.

use std::collections::BTreeSet;

use crate::node::replica::Replica;
use crate::time::Time;

#[derive(Debug, Default)]
pub(crate) struct Counting {
    is_running: bool,
    /// The accounts of the last count, and when its commands must have been applied.
    last: (BTreeSet<(u64, i64)>, Time),
}

impl Counting {
    /// Returns whether a count starts now.
    pub(crate) fn start(&mut self, replica: &Replica) -> bool {
        if self.is_running || !replica.is_leader() {
            return false;
        }
        let (store, (counted, until)) = (replica.state.store(), &mut self.last);
        self.is_running =
            store.uncounted().any(|account| !counted.contains(&account) || *until <= replica.now);
        if self.is_running {
            *counted = store.uncounted().collect();
        }
        self.is_running
    }

    pub(crate) fn finish(&mut self, replica: &Replica) {
        (self.is_running, self.last.1) = (false, replica.now + replica.config.request_timeout());
    }
}
