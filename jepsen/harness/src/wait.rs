//! Polling with a timeout, and running async code from blocking tests.

use std::fmt::Display;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

use crate::{Error, Result};

/// The default timeout for anything that must eventually happen. It is generous because CI machines are slow.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout and the pacing of a polling loop.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    start: Instant,
    timeout: Duration,
}

impl Deadline {
    /// Creates a deadline that expires `timeout` from now.
    pub fn after(timeout: Duration) -> Self {
        Self { start: Instant::now(), timeout }
    }

    /// Returns the time since the deadline was created.
    pub fn elapsed(self) -> Duration {
        self.start.elapsed()
    }

    /// Sleeps until the next attempt is due.
    ///
    /// # Errors
    /// The deadline has passed. The message is "timed out waiting for `what`".
    pub fn pause(self, what: impl Display) -> Result<()> {
        std::thread::sleep(self.next_interval(what)?);
        Ok(())
    }

    /// The async form of [`Self::pause`].
    ///
    /// # Errors
    /// The deadline has passed.
    pub async fn pause_async(self, what: impl Display) -> Result<()> {
        tokio::time::sleep(self.next_interval(what)?).await;
        Ok(())
    }

    /// Calls `attempt` until it returns a value.
    ///
    /// # Errors
    /// The deadline has passed.
    pub fn poll<T>(self, what: &str, mut attempt: impl FnMut() -> Option<T>) -> Result<T> {
        loop {
            match attempt() {
                Some(value) => return Ok(value),
                None => self.pause(what)?,
            }
        }
    }

    /// The interval grows with the wait, so that short waits are measured precisely and long ones cost little CPU time.
    fn next_interval(self, what: impl Display) -> Result<Duration> {
        let elapsed = self.elapsed();
        if elapsed > self.timeout {
            return Err(Error::new(format!("timed out after {:?} waiting for {what}", self.timeout)));
        }
        Ok((elapsed / 50).clamp(Duration::from_millis(2), Duration::from_millis(20)))
    }
}

/// Calls `attempt` until it returns a value.
///
/// # Errors
/// [`TIMEOUT`] has passed. The message is "timed out waiting for `what`".
pub fn poll<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> Result<T> {
    Deadline::after(TIMEOUT).poll(what, attempt)
}

/// Runs a future to completion on the harness's own runtime. Tasks that the future spawns, such as connections, keep
/// running afterwards.
///
/// Unlike [`Runtime::block_on`], this may be called from within another runtime.
pub fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime can be created")
    });
    let result = std::thread::scope(|scope| scope.spawn(|| RUNTIME.block_on(future)).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
