//! Request rate limits per user and per address.
//!
//! Each user or address has a token bucket that refills at the configured rate and holds one second's worth
//! of tokens. A request costs one token. A route's policy decides whether its requests count.
//!
//! Invariant: a full bucket is equivalent to a new bucket and may be evicted, so memory is proportional to
//! the number of active clients.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use cairn_core::error::Error;

use crate::fair::Counts;

/// The minimum number of buckets at which full buckets are evicted.
const EVICTION_MIN: usize = 1024;

/// Requests per second; 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// The limit for one user, over all connections.
    pub per_user: u64,
    /// The limit for one address, over all connections.
    pub per_address: u64,
}

/// Enforces the rate limits of users and addresses.
#[derive(Debug)]
pub struct RateLimits {
    users: TokenBuckets<String>,
    addresses: TokenBuckets<IpAddr>,
    counts: Arc<Counts>,
}

impl RateLimits {
    /// Creates the limiter; `None` if no limit is configured.
    pub fn new(rates: Rates, counts: Arc<Counts>) -> Option<Self> {
        let (users, addresses) = (TokenBuckets::new(rates.per_user), TokenBuckets::new(rates.per_address));
        (rates != Rates::default()).then_some(Self { users, addresses, counts })
    }

    /// Counts a request from an address, or rejects it with [`Error::TooManyRequests`].
    pub(crate) fn admit_address(&self, address: IpAddr, now: Instant) -> Result<(), Error> {
        if !self.addresses.try_take(&address, now) {
            Counts::add(&self.counts.address_limited, 1);
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }

    /// Counts a request of a user, or rejects it with [`Error::TooManyRequests`].
    pub(crate) fn admit_user(&self, name: &String, now: Instant) -> Result<(), Error> {
        if !self.users.try_take(name, now) {
            Counts::add(&self.counts.user_limited, 1);
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }
}

#[derive(Debug)]
struct TokenBuckets<K> {
    rate: f64,
    state: Mutex<State<K>>,
}

#[derive(Debug)]
struct State<K> {
    /// The tokens in each bucket, and when they were counted.
    buckets: HashMap<K, (f64, Instant)>,
    /// The number of buckets at which full buckets are evicted next.
    evict_at: usize,
}

impl<K: Clone + Eq + std::hash::Hash> TokenBuckets<K> {
    fn new(rate: u64) -> Self {
        Self {
            rate: rate as f64,
            state: Mutex::new(State { buckets: HashMap::new(), evict_at: EVICTION_MIN }),
        }
    }

    /// Takes one token from the bucket of `key`. Returns false if the bucket is empty.
    fn try_take(&self, key: &K, now: Instant) -> bool {
        if self.rate == 0.0 {
            return true;
        }
        let refilled = |(tokens, at): (f64, Instant)| {
            (tokens + now.saturating_duration_since(at).as_secs_f64() * self.rate).min(self.rate)
        };
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(bucket) = state.buckets.get_mut(key) {
            let left = refilled(*bucket);
            let allowed = left >= 1.0;
            *bucket = (if allowed { left - 1.0 } else { left }, now);
            return allowed;
        }
        if state.buckets.len() >= state.evict_at {
            state.buckets.retain(|_, bucket| refilled(*bucket) < self.rate);
            state.evict_at = EVICTION_MIN.max(2 * state.buckets.len());
        }
        state.buckets.insert(key.clone(), (self.rate - 1.0, now));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_bucket_holds_one_second_of_tokens_and_refills() {
        let buckets = TokenBuckets::new(5);
        let start = Instant::now();
        let sent = |key: &str, at| (0..20).filter(|_| buckets.try_take(&key.to_owned(), at)).count();
        assert_eq!((sent("one", start), sent("other", start), sent("one", start)), (5, 5, 0));
        assert_eq!(sent("one", start + Duration::from_millis(400)), 2);
        assert_eq!(sent("one", start + Duration::from_secs(60)), 5);
    }

    #[test]
    fn buckets_of_idle_clients_are_evicted() {
        let buckets = TokenBuckets::new(10);
        let start = Instant::now();
        for number in 0..100 * EVICTION_MIN {
            assert!(buckets.try_take(&number, start + Duration::from_millis(number as u64)));
        }
        assert!(buckets.state.lock().unwrap().buckets.len() <= EVICTION_MIN);
    }

    #[test]
    fn users_and_addresses_are_limited_separately() {
        let counts = Arc::new(Counts::default());
        assert!(RateLimits::new(Rates::default(), counts.clone()).is_none());
        let limits = RateLimits::new(Rates { per_user: 2, per_address: 3 }, counts.clone()).unwrap();
        let now = Instant::now();
        let from =
            |last| (0..5).filter(|_| limits.admit_address([127, 0, 0, last].into(), now).is_ok()).count();
        let of = |name: &str| (0..5).filter(|_| limits.admit_user(&name.to_owned(), now).is_ok()).count();
        assert_eq!((from(1), from(2), from(1)), (3, 3, 0));
        assert_eq!((of("one"), of("other"), of("one")), (2, 2, 0));
        let limited = (&counts.user_limited, &counts.address_limited);
        let limited = (limited.0.load(Relaxed), limited.1.load(Relaxed));
        assert_eq!(limited, (11, 9));
    }
}
