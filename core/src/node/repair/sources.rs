//! Chooses the peer whose state a repair fetches.
//!
//! One peer at a time is the source. It loses that role if its offers stop, if it does not start the requested
//! transfer, or if the transfer ends without repairing this member. The peers that were not tried yet then come first.
//!
//! Invariant: the pause after a failed transfer doubles up to a bound, because each transfer loads the source and may
//! fill this member's disk.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::time::Time;
use crate::types::MemberId;

/// How long an offer stays valid without being repeated, and how long a source may take to start its transfer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The bounds of the pause after a failed transfer.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The peers that offer their state.
#[derive(Debug, Default)]
pub(super) struct Sources {
    current: Option<Source>,
    /// The peers that have failed as the source in this round.
    tried: BTreeSet<MemberId>,
    /// The peers among them that have offered again since the pause.
    waiting: BTreeSet<MemberId>,
    pause: Duration,
    paused_until: Time,
}

#[derive(Debug)]
struct Source {
    peer: MemberId,
    offered_at: Time,
    /// The time of the first request for the state.
    asked_at: Option<Time>,
    is_sending: bool,
}

impl Sources {
    /// Records an offer, and returns whether that peer is the source.
    pub(super) fn offer(&mut self, peer: MemberId, now: Time) -> bool {
        self.expire(now);
        if self.current.is_none() && now >= self.paused_until {
            // The peers are asked in turn. Between two offers of one peer, every other peer has had its chance.
            if self.tried.contains(&peer) && self.waiting.insert(peer) {
                return false;
            }
            if self.tried.contains(&peer) {
                self.tried.clear();
            }
            self.current = Some(Source { peer, offered_at: now, asked_at: None, is_sending: false });
        }
        let source = self.current.as_mut().filter(|source| source.peer == peer);
        source.map(|source| source.offered_at = now).is_some()
    }

    /// Returns whether there is a source, or a pause after which the last source may be tried again.
    pub(super) fn is_available(&mut self, now: Time) -> bool {
        self.expire(now);
        self.current.is_some() || !self.tried.is_empty() && now < self.paused_until + TIMEOUT
    }

    /// Returns the source if it must be asked for its state.
    pub(super) fn take_request(&mut self, now: Time) -> Option<MemberId> {
        self.expire(now);
        let source = self.current.as_mut().filter(|source| !source.is_sending)?;
        source.asked_at.get_or_insert(now);
        Some(source.peer)
    }

    /// Records the start of a transfer, which replaces any other transfer.
    pub(super) fn transfer_started(&mut self, peer: MemberId, now: Time) {
        self.current = Some(Source { peer, offered_at: now, asked_at: None, is_sending: true });
    }

    /// Records the end of a transfer. It counts as a failure, because an installed state resets this choice.
    pub(super) fn transfer_ended(&mut self, peer: MemberId, now: Time) {
        if self.current.as_ref().is_some_and(|source| source.peer == peer && source.is_sending) {
            self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
            self.give_up(now + self.pause);
        }
    }

    fn expire(&mut self, now: Time) {
        let is_overdue = |source: &Source| source.asked_at.unwrap_or(source.offered_at) + TIMEOUT <= now;
        if self.current.as_ref().is_some_and(is_overdue) {
            self.give_up(now);
        }
    }

    fn give_up(&mut self, paused_until: Time) {
        self.tried.extend(self.current.take().map(|source| source.peer));
        self.waiting.clear();
        self.paused_until = paused_until;
    }
}
