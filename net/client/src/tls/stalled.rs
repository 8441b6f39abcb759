//! Gives up a stalled handshake early when other clients need its place.
//!
//! Silent connections would otherwise lock out all clients until their timeout. The age of a handshake proves nothing,
//! because a burst of clients makes all handshakes slow. Only the client's silence counts.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A handshake is stalled after this many intervals in a row without progress.
const SILENT_INTERVALS_MAX: u32 = 2;

/// Runs `handshake`. Returns `None` once it is stalled while `is_crowded` returns true.
pub(super) async fn unless_stalled<F: Future>(
    handshake: F,
    is_crowded: impl Fn() -> bool,
) -> Option<F::Output> {
    let mut handshake = pin!(handshake);
    let has_progressed = AtomicBool::new(false);
    let observed = poll_fn(|cx| {
        has_progressed.store(true, Ordering::Relaxed);
        handshake.as_mut().poll(cx)
    });
    // `FuturesUnordered` polls the handshake only when its own socket has woken it, and not for the timer.
    let mut running: FuturesUnordered<_> = std::iter::once(observed).collect();
    let mut silent_intervals = 0;
    loop {
        // `timeout` polls the handshake before the timer, so input that a busy server has not read yet counts as progress.
        if let Ok(output) = timeout(CHECK_INTERVAL, running.next()).await {
            return output;
        }
        silent_intervals =
            if has_progressed.swap(false, Ordering::Relaxed) { 0 } else { silent_intervals + 1 };
        if silent_intervals >= SILENT_INTERVALS_MAX && is_crowded() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// A handshake whose client sends a message after each of these pauses.
    async fn handshake(pause: Duration) {
        for _ in 0..10 {
            sleep(pause).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_silent_handshake_gives_way_and_only_in_a_crowd() {
        let slow = Duration::from_millis(1900);
        let silent = Duration::from_secs(4);
        assert_eq!(unless_stalled(handshake(slow), || true).await, Some(()));
        assert_eq!(unless_stalled(handshake(silent), || false).await, Some(()));
        assert_eq!(unless_stalled(handshake(silent), || true).await, None);
    }
}
