//! Recognizes the calls that return to a connection after a referral.
//!
//! A client does not say how many endpoints it has. etcd's Go client uses them in turn, and repeats a call with the same
//! deadline, so a call that keeps returning has found no other member.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A call has no other member once it has arrived this often, over at least [`RETURNS_FOR`]. With three endpoints, the
/// client makes 16 attempts in that time.
const RETURNS_MIN: u32 = 8;
const RETURNS_FOR: Duration = Duration::from_millis(200);
/// A later call is a new call. The client's longest pause, before it reopens a stream of renewals, is 500 ms.
const PAUSE_MAX: Duration = Duration::from_millis(750);
/// Without a deadline, only the pace tells a retry, which follows after 25 ms, from an application that polls.
const UNTIMED_PAUSE_MAX: Duration = Duration::from_millis(150);
const UNTIMED_RETURNS_MIN: u32 = 16;
/// The precision of a deadline, which is computed from the time of arrival. A call may count towards two intervals.
const DEADLINE_MILLIS: u128 = 64;
/// The number of calls that a connection remembers. Further calls count as new.
const CALLS_MAX: usize = 1024;
/// A connection without another member is served until it has made no call that could be referred for this long.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// What the attempts of one call have in common, besides their contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) deadline: Option<Instant>,
    pub(crate) is_stream: bool,
}

impl Attempt {
    pub(crate) fn ends_before(self, time: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline < time)
    }
}

/// A call's fingerprint, whether it is a stream, and the interval of its deadline.
type Key = (u32, bool, Option<u128>);

/// The recently referred calls of a connection, or of all connections.
#[derive(Debug)]
pub(crate) struct Retries {
    started: Instant,
    /// The arrivals of each fingerprint and deadline.
    calls: HashMap<Key, Arrivals>,
    kept_at: Option<Instant>,
}

#[derive(Debug)]
struct Arrivals {
    count: u32,
    first: Instant,
    expires: Instant,
}

impl Retries {
    pub(crate) fn new(started: Instant) -> Self {
        Self { started, calls: HashMap::new(), kept_at: None }
    }

    /// Records the arrival of a call, and returns whether that call keeps returning.
    pub(crate) fn record(&mut self, now: Instant, fingerprint: u32, attempt: Attempt) -> bool {
        let (pause_max, returns_min) = match attempt {
            Attempt { deadline: None, is_stream: false } => (UNTIMED_PAUSE_MAX, UNTIMED_RETURNS_MIN),
            _ => (PAUSE_MAX, RETURNS_MIN),
        };
        let arrivals = self.arrive(now, self.key(fingerprint, attempt), pause_max);
        arrivals.is_some_and(|it| it.count >= returns_min && now - it.first >= RETURNS_FOR)
    }

    /// Like [`Self::record`], but one returning call also decides for the connection's next calls.
    pub(crate) fn keeps(&mut self, now: Instant, fingerprint: u32, attempt: Attempt) -> bool {
        let is_kept =
            self.kept_at.is_some_and(|at| now - at < KEPT_FOR) || self.record(now, fingerprint, attempt);
        self.kept_at = is_kept.then_some(now);
        is_kept
    }

    fn key(&self, fingerprint: u32, attempt: Attempt) -> Key {
        let interval = attempt.deadline.map(|at| (at - self.started).as_millis() / DEADLINE_MILLIS);
        (fingerprint, attempt.is_stream, interval)
    }

    fn arrive(&mut self, now: Instant, key: Key, pause_max: Duration) -> Option<&Arrivals> {
        self.calls.retain(|_, arrivals| now <= arrivals.expires);
        if self.calls.len() >= CALLS_MAX && !self.calls.contains_key(&key) {
            return None;
        }
        let arrivals = self.calls.entry(key).or_insert(Arrivals { count: 0, first: now, expires: now });
        arrivals.count = arrivals.count.saturating_add(1);
        arrivals.expires = now + pause_max;
        Some(arrivals)
    }
}

/// Follows calls across the connections of each address, because a referral can end a connection before it has
/// recognized its other calls.
#[derive(Debug)]
pub(crate) struct Returns {
    arrivals: Retries,
    reconnects: Retries,
}

impl Returns {
    pub(crate) fn new(started: Instant) -> Self {
        Self { arrivals: Retries::new(started), reconnects: Retries::new(started) }
    }

    /// Like [`Retries::record`].
    pub(crate) fn record(
        &mut self,
        now: Instant,
        address: Option<IpAddr>,
        fingerprint: u32,
        attempt: Attempt,
    ) -> bool {
        let Some(id) = identify(address, fingerprint, attempt) else { return false };
        let reconnects = self.reconnects.calls.get(&self.reconnects.key(id, attempt));
        reconnects.is_some_and(|it| now <= it.expires) || self.arrivals.record(now, id, attempt)
    }

    /// Counts a request to reconnect, after which the member may keep the call for `hold`. Returns the number of those
    /// requests, or 0 for a call that cannot be followed.
    pub(crate) fn count_reconnect(
        &mut self,
        now: Instant,
        address: Option<IpAddr>,
        fingerprint: u32,
        attempt: Attempt,
        hold: Duration,
    ) -> u32 {
        let Some(id) = identify(address, fingerprint, attempt) else { return 0 };
        let key = self.reconnects.key(id, attempt);
        self.reconnects.arrive(now, key, hold + PAUSE_MAX).map_or(0, |arrivals| arrivals.count)
    }
}

/// Combines an address with a fingerprint. Returns `None` for the calls that look the same for all clients of a host.
fn identify(address: Option<IpAddr>, fingerprint: u32, attempt: Attempt) -> Option<u32> {
    let is_distinct = !attempt.is_stream && (fingerprint != 0 || attempt.deadline.is_some());
    let mut hasher = crc32fast::Hasher::new_with_initial(fingerprint);
    std::hash::Hash::hash(&address, &mut hasher);
    is_distinct.then(|| hasher.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: Attempt = Attempt { deadline: None, is_stream: true };
    const TIMEOUT: Duration = Duration::from_secs(3);

    /// Returns the number of the first call that is kept, among calls that are 25 ms apart.
    fn first_kept(call: impl Fn(u32, Instant, Instant) -> (u32, Option<Instant>)) -> Option<u32> {
        let start = Instant::now();
        let mut retries = Retries::new(start);
        (0..100).find(|number| {
            let now = start + Duration::from_millis(25) * *number;
            let (fingerprint, deadline) = call(*number, start, now);
            retries.keeps(now, fingerprint, Attempt { deadline, is_stream: false })
        })
    }

    #[test]
    fn only_a_call_with_the_same_contents_and_deadline_is_a_retry() {
        assert_eq!(first_kept(|_, start, _| (1, Some(start + TIMEOUT))), Some(8));
        assert_eq!(first_kept(|_, _, _| (1, None)), Some(15));
        assert_eq!(first_kept(|number, _, _| (number % 7, None)), None, "the application polls");
        assert_eq!(first_kept(|_, _, now| (1, Some(now + TIMEOUT))), None);
        assert_eq!(first_kept(|number, _, _| (number, None)), None);
    }

    #[test]
    fn a_call_is_followed_across_the_connections_of_its_address_but_a_stream_is_not() {
        let start = Instant::now();
        let timed = Attempt { deadline: Some(start + TIMEOUT), is_stream: false };
        for (attempt, hosts, expected) in [(timed, 1, Some(8)), (timed, 20, None), (STREAM, 1, None)] {
            let mut returns = Returns::new(start);
            let first = (0..20_u8).find(|number| {
                let now = start + Duration::from_millis(25) * u32::from(*number);
                returns.record(now, Some([127, 0, 0, number % hosts].into()), 1, attempt)
            });
            assert_eq!(first, expected);
        }
    }

    #[test]
    fn a_kept_connection_is_served_until_it_is_idle() {
        let start = Instant::now();
        let mut retries = Retries::new(start);
        assert!((0..RETURNS_MIN).all(|_| !retries.keeps(start, 1, STREAM)));
        assert!(retries.keeps(start + RETURNS_FOR, 1, STREAM));
        assert!(retries.keeps(start + KEPT_FOR, 2, STREAM));
        assert!(!retries.keeps(start + 2 * KEPT_FOR, 3, STREAM));
    }
}
