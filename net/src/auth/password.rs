//! Password hashing with bcrypt. It runs on a few blocking threads, because a hash takes tens of milliseconds
//! or more.
//!
//! Invariant: the numbers of running and of queued operations are bounded. Further operations are rejected.

use std::sync::Arc;

use bcrypt::Version;
use cairn_core::api::Secret;
use cairn_core::error::Error;
use tokio::sync::Semaphore;

use crate::fair::Source;

/// The maximum number of operations that wait for a thread.
const WAITING_MAX: usize = 1000;
/// bcrypt ignores bytes beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes and verifies passwords with bounded concurrency.
#[derive(Debug)]
pub(crate) struct Passwords {
    cost: u32,
    threads: Arc<Semaphore>,
    queue_slots: Arc<Semaphore>,
}

impl Passwords {
    pub(crate) fn new(cost: u32) -> Self {
        // Leave half of the cores for serving other clients.
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
        let queue_slots = Arc::new(Semaphore::new(cores + WAITING_MAX));
        Self { cost, threads: Arc::new(Semaphore::new(cores)), queue_slots }
    }

    pub(crate) async fn hash(&self, password: String) -> Result<Secret, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::Other("bcrypt: password length exceeds 72 bytes".to_owned()));
        }
        let cost = self.cost;
        let hash = self.run(move || bcrypt::hash_with_result(&password, cost)).await?;
        let hash = hash.map_err(|error| Error::Other(error.to_string()))?;
        // Use Go's version tag, so that etcd can read the hash.
        Ok(Secret(hash.format_for_version(Version::TwoA)))
    }

    pub(crate) async fn matches(&self, password: String, hash: Secret) -> Result<bool, Error> {
        // A malformed hash matches no password.
        self.run(move || bcrypt::verify(&password, &hash.0).unwrap_or(false)).await
    }

    /// Takes as long as verifying a password, and discards the result.
    pub(crate) async fn simulate_check(&self, password: String) -> Result<(), Error> {
        let cost = self.cost;
        self.run(move || drop(bcrypt::hash(&password, cost))).await
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let _slot = self.queue_slots.clone().try_acquire_owned().map_err(|_| Error::TooManyRequests)?;
        let thread = self.threads.clone().acquire_owned().await.map_err(|_| Error::Stopped)?;
        let source = Source::current().unwrap_or_else(|| Source::new(None));
        let done = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            source.run(work)
        });
        done.await.map_err(|_| Error::Stopped)
    }
}
