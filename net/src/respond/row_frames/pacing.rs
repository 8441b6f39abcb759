//! Paces sliced responses on the connection threads.
//!
//! With hundreds of such responses in progress, a put would otherwise wait until each of them had filled its
//! socket. Here only a few responses are runnable at a time, and each sends one slice per turn.
//!
//! Invariant: a response holds a permit only during its yield, never while it waits for the client.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::Semaphore;

use crate::fair::thresholds::RUNNABLE_MAX;
use crate::wake_flag::WakeFlag;

/// The permits that all sliced responses share.
#[derive(Clone, Debug)]
pub(super) struct Permits(Arc<Semaphore>);

type Waiting = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Makes one response wait for its turn before each slice.
pub(super) struct Pacer {
    permits: Permits,
    waiting: Option<Waiting>,
    /// Lets `waiting` be polled only after its own waker fired; another poll would end `yield_now` early.
    woken: WakeFlag,
}

impl fmt::Debug for Pacer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pacer").field("waits", &self.waiting.is_some()).finish_non_exhaustive()
    }
}

impl Default for Permits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(RUNNABLE_MAX)))
    }
}

impl Pacer {
    pub(super) fn new(permits: Permits) -> Self {
        Self { permits, waiting: None, woken: WakeFlag::new() }
    }

    /// Acquires a permit, and yields until the thread has served all other ready connections. The permit is
    /// released when this returns, so the next response runs after the caller, or on another thread.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        let waiting = self.waiting.get_or_insert_with(|| {
            let permits = self.permits.0.clone();
            Box::pin(async move {
                let _permit = permits.acquire().await;
                tokio::task::yield_now().await;
            })
        });
        ready!(self.woken.poll(context, |context| waiting.as_mut().poll(context)));
        self.waiting = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn other_tasks_wait_for_few_slices_however_many_responses_are_ready() {
        let (permits, sent) = (Permits::default(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..50 {
            let (mut pacer, sent) = (Pacer::new(permits.clone()), sent.clone());
            tokio::spawn(async move {
                for _ in 0..10 {
                    // A connection also polls its response for unrelated reasons.
                    poll_fn(|cx| if pacer.poll(cx).is_ready() { Poll::Ready(()) } else { pacer.poll(cx) })
                        .await;
                    sent.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let mut seen = 0;
        while seen < 500 {
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut seen, sent.load(Ordering::Relaxed));
            assert!(seen - before <= 2 * RUNNABLE_MAX, "{} slices in a row", seen - before);
        }
    }
}
