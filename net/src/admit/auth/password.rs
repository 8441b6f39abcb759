//! Password hashing with bcrypt. It runs on blocking threads, because a hash takes tens of milliseconds or more. Half of
//! the cores are left to other requests, unless there are hardly any.
//!
//! Invariant: the numbers of running and of queued operations are bounded. Further operations are rejected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bcrypt::Version;
use cairn_core::api::Secret;
use cairn_core::error::Error;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::checks::{Check, WAITING_MAX, cores};
use crate::fair::Source;

/// bcrypt ignores bytes beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;
/// A member is idle if it has had fewer than [`BUSY_REQUESTS`] other requests in the last window of this length.
const WINDOW: Duration = Duration::from_millis(100);
const BUSY_REQUESTS: u64 = 4;

/// Hashes and verifies passwords with bounded concurrency.
#[derive(Debug)]
pub(crate) struct Passwords {
    cost: u32,
    threads: Arc<Semaphore>,
    /// The other half of the cores.
    idle_threads: Arc<Semaphore>,
    queue_slots: Arc<Semaphore>,
    /// The other requests in the current window.
    requests: AtomicU64,
    /// The start of the current window, and whether the last window was idle. The first waiting operation holds the lock.
    window: Mutex<(Instant, bool)>,
}

impl Passwords {
    /// Uses half of the cores.
    pub(crate) fn new(cost: u32) -> Self {
        Self::with_threads(cost, cores().div_ceil(2), 0)
    }

    /// Uses all cores while [`Self::count_request`] is hardly called.
    pub(crate) fn with_idle_cores(cost: u32) -> Self {
        Self::with_threads(cost, cores().div_ceil(2), cores() / 2)
    }

    fn with_threads(cost: u32, threads: usize, idle_threads: usize) -> Self {
        Self {
            cost,
            threads: Arc::new(Semaphore::new(threads)),
            idle_threads: Arc::new(Semaphore::new(idle_threads)),
            queue_slots: Arc::new(Semaphore::new(threads + WAITING_MAX)),
            requests: AtomicU64::new(0),
            window: Mutex::new((Instant::now(), false)),
        }
    }

    /// Records a request that needs no hash.
    pub(crate) fn count_request(&self) {
        // Further writes would only move the cache line between the cores.
        if self.requests.load(Ordering::Relaxed) < BUSY_REQUESTS {
            self.requests.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) async fn hash(&self, password: String) -> Result<Secret, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::Other("bcrypt: password length exceeds 72 bytes".to_owned()));
        }
        let cost = self.cost;
        // In a static program, the salt needs /dev/random and /dev/urandom, so a bare chroot must provide both.
        let hash = self.run(false, move || bcrypt::hash_with_result(&password, cost)).await?;
        let hash = hash.map_err(|error| Error::Other(error.to_string()))?;
        // Use Go's version tag, so that etcd can read the hash.
        Ok(Secret(hash.format_for_version(Version::TwoA)))
    }

    pub(crate) async fn matches(&self, password: String, hash: Secret) -> Result<bool, Error> {
        // A malformed hash matches no password.
        self.run(true, move || bcrypt::verify(&password, &hash.0).unwrap_or(false)).await
    }

    /// Takes as long as verifying a password, and discards the result.
    pub(crate) async fn simulate_check(&self, password: String) -> Result<(), Error> {
        let cost = self.cost;
        self.run(true, move || drop(bcrypt::hash(&password, cost))).await
    }

    /// Only a login may use the idle cores, because requests are not counted while authentication is off.
    async fn run<T: Send + 'static>(
        &self,
        is_login: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let _slot = self.queue_slots.clone().try_acquire_owned().map_err(|_| Error::TooManyRequests)?;
        let source = Source::current().unwrap_or_else(|| Source::new(None));
        let check = Check::queue(source.clone());
        let thread = self.acquire_thread(is_login).await?;
        let done = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            source.run(|| check.run(work))
        });
        done.await.map_err(|_| Error::Stopped)
    }

    async fn acquire_thread(&self, is_login: bool) -> Result<OwnedSemaphorePermit, Error> {
        let (started, is_idle) = &mut *self.window.lock().await;
        if started.elapsed() >= WINDOW {
            (*started, *is_idle) = (Instant::now(), self.requests.swap(0, Ordering::Relaxed) < BUSY_REQUESTS);
        }
        let thread = tokio::select! {
            biased;
            thread = self.threads.clone().acquire_owned() => thread,
            thread = self.idle_threads.clone().acquire_owned(), if *is_idle && is_login => thread,
        };
        thread.map_err(|_| Error::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_second_core_is_used_only_while_the_member_is_idle() {
        let passwords = Passwords::with_threads(4, 1, 1);
        for (requests, expected) in [(0, 2), (100, 1), (BUSY_REQUESTS, 1), (BUSY_REQUESTS - 1, 2)] {
            (0..requests).for_each(|_| passwords.count_request());
            tokio::time::advance(WINDOW).await;
            let threads: Vec<_> =
                std::iter::from_fn(|| passwords.acquire_thread(true).now_or_never()).collect();
            assert_eq!(threads.len(), expected, "{requests} requests");
        }
        let _first = passwords.acquire_thread(false).await.unwrap();
        assert!(passwords.acquire_thread(false).now_or_never().is_none(), "a new password waits");
    }
}
