//! Paces sliced responses on the connection threads.
//!
//! With hundreds of such responses in progress, a put would otherwise wait until each of them had filled its
//! socket. Here only a few responses are runnable at a time, and each sends one slice per turn.
//!
//! Invariant: a response holds a permit only while it waits for its own thread.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::Semaphore;

use crate::wake_flag::WakeFlag;

/// The number of responses that may be runnable at once: enough for each core to continue with the next
/// response immediately.
const AT_ONCE: usize = 4;

/// The permits that all sliced responses share.
#[derive(Clone, Debug)]
pub(super) struct Turns(Arc<Semaphore>);

type Waiting = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Makes one response wait for its turn before each slice.
pub(super) struct Turn {
    turns: Turns,
    waiting: Option<Waiting>,
    /// Filters out unrelated polls, any of which would end the yield early.
    woken: WakeFlag,
}

impl fmt::Debug for Turn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn").field("waits", &self.waiting.is_some()).finish_non_exhaustive()
    }
}

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

impl Turn {
    pub(super) fn new(turns: Turns) -> Self {
        Self { turns, waiting: None, woken: WakeFlag::new() }
    }

    /// Acquires a permit, and yields until the thread has served all other ready connections. The permit is
    /// released when this returns, so the next response runs after the caller, or on another thread.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        let waiting = self.waiting.get_or_insert_with(|| {
            let turns = self.turns.0.clone();
            Box::pin(async move {
                let _turn = turns.acquire().await;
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
    async fn another_task_waits_for_few_slices_however_many_answers_are_ready() {
        let (turns, sent) = (Turns::default(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..50 {
            let (mut turn, sent) = (Turn::new(turns.clone()), sent.clone());
            tokio::spawn(async move {
                for _ in 0..10 {
                    // A connection also polls its response for unrelated reasons.
                    poll_fn(|cx| if turn.poll(cx).is_ready() { Poll::Ready(()) } else { turn.poll(cx) })
                        .await;
                    sent.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let mut seen = 0;
        while seen < 500 {
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut seen, sent.load(Ordering::Relaxed));
            assert!(seen - before <= 2 * AT_ONCE, "{} slices in a row", seen - before);
        }
    }
}
