//! Counts what the clients hold in the event loop: watchers, unsent events and waiting requests.

use cairn_core::time::Time;
use cairn_usage::{Action, Holders, Holding};

use super::Driver;

/// The event loop's part of a census.
#[derive(Debug)]
pub(crate) struct LoopHoldings {
    pub(crate) watchers: Holding,
    pub(crate) unsent_events: Holding,
    /// The requests that wait for the node.
    pub(crate) requests: Holding,
    pub(crate) large_reads: Holding,
    pub(crate) long_polls: Holding,
}

impl Driver {
    pub(super) fn take_census(&self, now: Time) -> LoopHoldings {
        let [mut requests, mut large_reads, mut long_polls] = [(); 3].map(|()| Holders::default());
        for waiter in self.waiters.values() {
            let Some(ticket) = &waiter.ticket else { continue };
            let holders = match ticket.operations().next() {
                Some(first) if first.action == Action::Notify => &mut long_polls,
                _ => &mut requests,
            };
            holders.add_request(ticket);
        }
        self.large_reads.values().flatten().for_each(|ticket| large_reads.add_request(ticket));
        let [watchers, unsent_events] = self.streams.holdings(now);
        LoopHoldings {
            watchers,
            unsent_events,
            requests: requests.largest(),
            large_reads: large_reads.largest(),
            long_polls: long_polls.largest(),
        }
    }
}
