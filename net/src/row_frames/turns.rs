//! Turns of long answers at the threads that serve connections.
//!
//! With hundreds of them under way, a put would otherwise wait on its thread until each of them has sent what its socket
//! takes. Here few of them are ready at a time, and each sends one slice in its turn.
//!
//! Invariant: nobody has a turn while it waits for anything but its own thread.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::Semaphore;

use crate::wake_flag::WakeFlag;

/// Answers that have a turn: enough for each core to go on with the next one at once.
const AT_ONCE: usize = 4;

/// Clones share the turns.
#[derive(Clone, Debug)]
pub(super) struct Turns(Arc<Semaphore>);

type Waiting = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Where one answer waits for its turns.
pub(super) struct Turn {
    turns: Turns,
    waiting: Option<Waiting>,
    /// Any second poll would end the yield.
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

    /// Waits for a turn. It lasts until the thread has served all other connections that are ready, and ends when this
    /// returns: the next answer runs after the caller, or on another thread.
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
                    // A connection polls its answer for other reasons too.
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
