//! Spaces the writes of the prefixes that have a rate.
//!
//! Each prefix has a time until which it has used its rate, and a write waits until the rate has paid for it. A write of this member moves that time when it arrives, and a write of
//! another member when it is applied. The members therefore share one rate without messages of their own.
//!
//! Invariant: the writes of a prefix leave in the order of their arrival, whatever their connections, and each waits for at most
//! half the request timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::replica::Replica;
use crate::api::PutRequest;
use crate::error::Fatal;
use crate::mvcc::{Change, version_cost};
use crate::time::Time;
use crate::types::EventKind;

/// A prefix that has been idle may write this much of its rate at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Rates {
    /// For each prefix, its rate, and the time until which its writes have used that rate.
    used: BTreeMap<Bytes, (u64, Time)>,
    waiting: BTreeSet<(Time, u64)>,
    /// Since when this member has had a leader. The entries with which it then catches up are not recent writes.
    led_since: Option<Time>,
}

/// The rate of each prefix that a request writes to, and the time that the request takes at that rate.
pub(crate) type Charges = BTreeMap<Bytes, (u64, Duration)>;

/// When a write may proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Now,
    /// [`Rates::release`] returns the write later.
    Later,
    /// The wait would be too long.
    Never,
}

/// Returns the charges of puts.
pub(crate) fn charges_of_puts(replica: &Replica, puts: &[&PutRequest]) -> Result<Charges, Fatal> {
    let version = |put: &&'_ PutRequest| Ok((put.key.clone(), replica.state.store().written_len(put)?));
    let versions = puts.iter().map(version).collect::<Result<Vec<_>, Fatal>>()?;
    Ok(charges(replica, versions.iter().map(|(key, len)| (key, *len))))
}

fn charges<'a>(replica: &Replica, versions: impl Iterator<Item = (&'a Bytes, usize)>) -> Charges {
    let mut charges = Charges::new();
    for (key, value_len) in versions {
        if let Some((prefix, limits)) = replica.state.store().limits_of(key)
            && let rate @ 1.. = limits.write_bytes_per_second
        {
            let nanos = version_cost(key, value_len).saturating_mul(1_000_000_000) / rate;
            charges.entry(prefix.clone()).or_insert((rate, Duration::ZERO)).1 += Duration::from_nanos(nanos);
        }
    }
    charges
}

impl Rates {
    /// Runs once per tick.
    pub(crate) fn tick(&mut self, replica: &Replica) {
        self.led_since = (!replica.leader.is_none()).then(|| self.led_since.unwrap_or(replica.now));
        self.used.retain(|_, (_, until)| *until > replica.now);
    }

    /// Gives a new write its turn. Unless `may_wait`, that turn is now or never.
    pub(crate) fn admit(&mut self, replica: &Replica, id: u64, charges: Charges, may_wait: bool) -> Turn {
        let used = charges
            .iter()
            .map(|(prefix, (rate, time))| self.used_until(replica, prefix, *rate) + *time)
            .max();
        let wait = used.map_or(Duration::ZERO, |until| until.since(replica.now + BURST));
        if wait > if may_wait { replica.config.request_timeout() / 2 } else { Duration::ZERO } {
            return Turn::Never;
        }
        for (prefix, (rate, time)) in charges {
            let until = self.used_until(replica, &prefix, rate) + time;
            self.used.insert(prefix, (rate, until));
        }
        // The writes that are due leave in the next drain, and this one must not overtake them.
        if wait.is_zero() && self.next_deadline().is_none_or(|due| due > replica.now) {
            return Turn::Now;
        }
        self.waiting.insert((replica.now + wait, id));
        Turn::Later
    }

    /// Enters the applied changes of another member's write.
    pub(crate) fn record_foreign(&mut self, replica: &Replica, changes: &[Change]) {
        let timeout = replica.config.request_timeout();
        if self.led_since.is_none_or(|since| replica.now.since(since) < timeout) {
            return;
        }
        let puts = changes.iter().filter(|change| change.kind == EventKind::Put);
        for (prefix, (rate, time)) in charges(replica, puts.map(|put| (&put.kv.key, put.kv.value.len()))) {
            // Every member may have admitted its longest queue at the same time. Any further debt is that of a member that lags.
            let members = u32::try_from(replica.state.cluster().members().count()).unwrap_or(u32::MAX);
            let (used, bound) =
                (self.used_until(replica, &prefix, rate), replica.now + (BURST + timeout / 2) * members);
            self.used.insert(prefix, (rate, (used + time).min(bound).max(used)));
        }
    }

    /// Returns the next write whose turn has come. It may have ended meanwhile.
    pub(crate) fn release(&mut self, now: Time) -> Option<u64> {
        self.next_deadline()
            .filter(|due| *due <= now)
            .and_then(|_| self.waiting.pop_first())
            .map(|(_, id)| id)
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.waiting.first().map(|(due, _)| *due)
    }

    /// A new rate starts without a debt.
    fn used_until(&self, replica: &Replica, prefix: &Bytes, rate: u64) -> Time {
        self.used
            .get(prefix)
            .filter(|(old, _)| *old == rate)
            .map_or(replica.now, |(_, until)| replica.now.max(*until))
    }
}
