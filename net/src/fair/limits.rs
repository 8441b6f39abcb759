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

use super::Counts;

/// The minimum number of buckets at which full buckets are evicted.
const ACCOUNTS_KEPT: usize = 1024;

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
    users: Accounts<String>,
    addresses: Accounts<IpAddr>,
    counts: Arc<Counts>,
}

impl RateLimits {
    /// Creates the limiter; `None` if no limit is configured.
    pub fn new(rates: Rates, counts: Arc<Counts>) -> Option<Self> {
        let (users, addresses) = (Accounts::new(rates.per_user), Accounts::new(rates.per_address));
        (rates != Rates::default()).then_some(Self { users, addresses, counts })
    }

    /// Counts a request from an address, or rejects it with [`Error::TooManyRequests`].
    pub(crate) fn admit_address(&self, address: IpAddr, now: Instant) -> Result<(), Error> {
        if !self.addresses.pay(&address, now) {
            Counts::add(&self.counts.address_limited, 1);
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }

    /// Counts a request of a user, or rejects it with [`Error::TooManyRequests`].
    pub(crate) fn admit_user(&self, name: &String, now: Instant) -> Result<(), Error> {
        if !self.users.pay(name, now) {
            Counts::add(&self.counts.user_limited, 1);
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Accounts<K> {
    rate: f64,
    open: Mutex<Open<K>>,
}

#[derive(Debug)]
struct Open<K> {
    /// The tokens in each bucket, and when they were counted.
    accounts: HashMap<K, (f64, Instant)>,
    /// The number of buckets at which full buckets are evicted next.
    kept: usize,
}

impl<K: Clone + Eq + std::hash::Hash> Accounts<K> {
    fn new(rate: u64) -> Self {
        Self { rate: rate as f64, open: Mutex::new(Open { accounts: HashMap::new(), kept: ACCOUNTS_KEPT }) }
    }

    /// Takes one token from the bucket of `key`. Returns false if the bucket is empty.
    fn pay(&self, key: &K, now: Instant) -> bool {
        if self.rate == 0.0 {
            return true;
        }
        let has = |(had, at): (f64, Instant)| {
            (had + now.saturating_duration_since(at).as_secs_f64() * self.rate).min(self.rate)
        };
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(account) = open.accounts.get_mut(key) {
            let left = has(*account);
            let pays = left >= 1.0;
            *account = (if pays { left - 1.0 } else { left }, now);
            return pays;
        }
        if open.accounts.len() >= open.kept {
            open.accounts.retain(|_, account| has(*account) < self.rate);
            open.kept = ACCOUNTS_KEPT.max(2 * open.accounts.len());
        }
        open.accounts.insert(key.clone(), (self.rate - 1.0, now));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_account_has_a_second_of_its_rate_and_gets_it_again() {
        let accounts = Accounts::new(5);
        let begin = Instant::now();
        let sent = |key: &str, at| (0..20).filter(|_| accounts.pay(&key.to_owned(), at)).count();
        assert_eq!((sent("one", begin), sent("other", begin), sent("one", begin)), (5, 5, 0));
        assert_eq!(sent("one", begin + Duration::from_millis(400)), 2);
        assert_eq!(sent("one", begin + Duration::from_secs(60)), 5);
    }

    #[test]
    fn accounts_of_those_who_rest_are_forgotten() {
        let accounts = Accounts::new(10);
        let begin = Instant::now();
        for number in 0..100 * ACCOUNTS_KEPT {
            assert!(accounts.pay(&number, begin + Duration::from_millis(number as u64)));
        }
        assert!(accounts.open.lock().unwrap().accounts.len() <= ACCOUNTS_KEPT);
    }

    #[test]
    fn users_and_addresses_are_limited_apart() {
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
