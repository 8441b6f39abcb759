//! Polling at a pace that leaves the CPU to the control plane.

use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The API server's reconnection backoff and a controller's election each take up to half a minute.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Calls `attempt` until it succeeds. Panics with its last error after the timeout.
pub(super) fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timed out waiting for {what}: {error}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
