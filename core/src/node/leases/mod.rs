//! The leader's clocks for leases, and the IDs of new leases.
//!
//! A renewal waits for a read index, for the applied index and sometimes for a log entry of its own. Expiry needs
//! none of these, so a slow disk or a large command would let it overtake renewals that arrived in time. Expiry
//! therefore runs on a clock that stops at the arrival of the oldest waiting renewal.
//!
//! Invariant: a lease does not expire while a renewal that arrived in time is waiting.

mod grace;

use std::collections::VecDeque;
use std::time::Duration;

use super::replica::Replica;
use super::requests::Requests;
use crate::time::Time;

/// The local state around the lessor.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// Arrival times and request IDs, from the oldest waiting renewal on.
    renewals: VecDeque<(Time, u64)>,
    /// Whether this leader has started the lease clocks.
    are_clocks_running: bool,
    /// When the last Raft message from a leader arrived.
    leader_contact: Option<Time>,
    /// The number of lease IDs generated since startup.
    lease_ids: u64,
    pub(crate) graces: grace::Graces,
}

/// How a new leader starts the lease clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockStart {
    pub(crate) at: Time,
    /// The cluster had no leader for an election timeout, so the leases get a grace period.
    pub(crate) ends_outage: bool,
}

impl Leases {
    /// Returns an unused lease ID. As in etcd, a member's IDs increase across restarts, so that lock keys,
    /// which end in the lease ID, sort in session order.
    pub(crate) fn next_id(&mut self, replica: &Replica) -> i64 {
        self.lease_ids += 1;
        let start = (replica.config.boot / 1_000_000) & 0xff_ffff_ffff;
        let first = (replica.id().0 << 48) | ((start << 8) + self.lease_ids);
        replica.state.lessor().choose_id(first << 1)
    }

    pub(crate) fn record_leader_contact(&mut self, now: Time) {
        self.leader_contact = Some(now);
    }

    /// Returns how to start the clocks, if this member leads and has not started them.
    pub(crate) fn clock_start(&self, replica: &Replica) -> Option<ClockStart> {
        (!self.are_clocks_running && replica.is_leader()).then(|| {
            let (now, timeout) = (replica.now, replica.config.election_timeout());
            // A deposed leader of etcd confirms renewals until its quorum check fails.
            let delay = if replica.state.is_in_transition() { 2 * timeout } else { Duration::ZERO };
            ClockStart {
                at: now + delay,
                ends_outage: self.leader_contact.is_none_or(|at| now.since(at) >= timeout),
            }
        })
    }

    pub(crate) fn clocks_started(&mut self) {
        self.are_clocks_running = true;
    }

    /// Restarts all lease clocks as soon as this member leads, or immediately if it already does.
    pub(crate) fn restart_clocks(&mut self) {
        self.are_clocks_running = false;
    }

    /// Returns the time up to which leases expire and are checkpointed. It never decreases, and the request
    /// timeout bounds its lag.
    pub(crate) fn expiry_time(&self, now: Time) -> Time {
        self.renewals.front().map_or(now, |(arrived, _)| *arrived)
    }

    /// Returns the lessor's next deadline, unless a waiting renewal holds it off.
    pub(crate) fn next_deadline(&self, replica: &Replica) -> Option<Time> {
        let deadline = replica.state.lessor().next_deadline()?;
        (!self.has_renewals() || deadline <= self.expiry_time(replica.now)).then_some(deadline)
    }

    pub(crate) fn has_renewals(&self) -> bool {
        !self.renewals.is_empty()
    }

    /// Stops the expiry time for a renewal that has just arrived.
    pub(crate) fn hold_expiry(&mut self, id: u64, now: Time) {
        self.renewals.push_back((now, id));
    }

    /// Moves the waiting renewals past a pause of this member, together with the leases' clocks.
    pub(crate) fn skip_pause(&mut self, pause: Duration) {
        self.renewals.iter_mut().for_each(|(arrived, _)| *arrived = *arrived + pause);
    }

    /// Advances the expiry time past the renewals that have finished.
    pub(crate) fn release_expiry(&mut self, requests: &Requests) {
        while self.renewals.pop_front_if(|(_, id)| requests.get(*id).is_none()).is_some() {}
    }
}
