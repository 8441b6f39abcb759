//! The paths between this member and one peer, and the choice among them.
//!
//! Only the receiver knows whether messages arrive. Each member therefore reports the paths on which it hears a peer,
//! and the peer sends on one of those paths. The two directions of a link are independent.
//!
//! Times are counted in ticks, so a pause of this process does not look like a silent peer.
//!
//! Invariant: a relay is chosen only if the peer has recently received a probe through it.

use std::collections::BTreeMap;

use crate::node::Config;
use crate::node::peer_message::Probe;
use crate::types::MemberId;

/// The durations that govern a link, in ticks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    /// A path without a message for this long is down. A relay must take over before the election timeout.
    pub(super) timeout: usize,
    /// An idle link carries a probe this often.
    keepalive: usize,
    /// A direct link must work for this long before it replaces a working relay.
    recovery: usize,
}

impl Timing {
    pub(super) fn of(config: &Config) -> Self {
        let timeout = (config.election_ticks / 2).max(4);
        Self { timeout, keepalive: timeout / 2, recovery: config.election_ticks }
    }
}

/// One peer's paths. A new link counts as working.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The member through which messages to the peer go, or `None` for the direct link.
    pub(super) relay: Option<MemberId>,
    age: usize,
    /// The time since this member sent a message on the direct link.
    idle: usize,
    /// The time since the peer was heard on the direct link.
    silence: usize,
    /// The time since the peer was heard through each relay, up to the timeout.
    relayed: BTreeMap<MemberId, usize>,
    /// The boot and the number of the peer's latest probe.
    latest: (u64, u64),
    /// The peer does not hear this member on the direct link.
    unheard: bool,
    /// The time for which `unheard` has been false.
    heard_for: usize,
    /// The peer is searching for a path, and waits for a report.
    report_due: bool,
}

impl Link {
    pub(super) fn tick(&mut self, timing: Timing) {
        self.age += 1;
        self.idle += 1;
        self.silence += 1;
        self.heard_for = if self.unheard { 0 } else { self.heard_for + 1 };
        self.relayed.retain(|_, silence| {
            *silence += 1;
            *silence < timing.timeout
        });
    }

    pub(super) fn record_direct_send(&mut self) {
        self.idle = 0;
    }

    pub(super) fn record_direct_message(&mut self) {
        self.silence = 0;
    }

    /// Records a message through a relay. Returns false if no probe has opened that path.
    pub(super) fn record_relayed_message(&mut self, via: MemberId) -> bool {
        self.relayed.get_mut(&via).map(|silence| *silence = 0).is_some()
    }

    /// Gives up the direct link without waiting for the timeout.
    pub(super) fn record_loss(&mut self, timing: Timing) {
        self.silence = self.silence.max(timing.timeout);
    }

    /// Records a probe, and returns whether it changed anything that the peer must learn at once.
    pub(super) fn record_probe(&mut self, via: Option<MemberId>, probe: &Probe) -> bool {
        let new_path = via.is_some_and(|via| self.relayed.insert(via, 0).is_none());
        let was_unheard = self.unheard;
        if probe.boot != self.latest.0 || probe.number > self.latest.1 {
            self.latest = (probe.boot, probe.number);
            self.unheard = !probe.hears_directly;
            self.report_due |= probe.searching;
        }
        new_path || self.unheard && !was_unheard
    }

    /// Returns the relay to use after a recorded probe. `is_usable` tells whether a member can relay.
    pub(super) fn choose(
        &self,
        probe: &Probe,
        timing: Timing,
        is_usable: impl Fn(MemberId) -> bool,
    ) -> Option<MemberId> {
        if (probe.boot, probe.number) != self.latest {
            return self.relay;
        }
        let works = |relay: &MemberId| probe.hears_through.contains(relay) && is_usable(*relay);
        let current = self.relay.filter(works);
        if self.unheard {
            current.or_else(|| probe.hears_through.iter().copied().find(works))
        } else {
            current.filter(|_| self.heard_for < timing.recovery)
        }
    }

    /// Returns whether the peer is heard on no path.
    pub(super) fn is_silent(&self, timing: Timing) -> bool {
        self.silence >= timing.timeout && self.relayed.is_empty()
    }

    /// Returns whether the peer was heard directly in the last `ticks` ticks.
    pub(super) fn was_heard_within(&self, ticks: usize) -> bool {
        self.silence < ticks
    }

    /// Returns whether messages arrive in both directions.
    pub(super) fn works(&self, timing: Timing) -> bool {
        !self.is_silent(timing) && (!self.unheard || self.relay.is_some())
    }

    /// Returns whether probes must try every path. A member that has just started is still connecting.
    pub(super) fn is_searching(&self, timing: Timing) -> bool {
        self.age >= timing.timeout && (self.silence >= timing.timeout || self.unheard || self.relay.is_some())
    }

    pub(super) fn is_probe_due(&self, timing: Timing) -> bool {
        self.idle >= timing.keepalive || self.report_due || self.is_searching(timing)
    }

    /// Returns the next probe for the peer.
    pub(super) fn probe(&mut self, boot: u64, number: u64, timing: Timing) -> Probe {
        self.report_due = false;
        let mut hears_through: Vec<MemberId> = self.relayed.keys().copied().collect();
        hears_through.sort_by_key(|relay| self.relayed[relay]);
        Probe {
            boot,
            number,
            searching: self.is_searching(timing),
            hears_directly: self.silence < timing.timeout,
            hears_through,
            introduction: None,
        }
    }
}
