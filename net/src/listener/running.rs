//! The started calls of a connection, which are polled until all of them are pending.
//!
//! `FuturesUnordered` returns early when two of its futures have woken themselves, and an HTTP/2 stream wakes
//! itself whenever it sends. The connection would then write only two responses at a time. To prevent that,
//! the set has its own waker, which distinguishes an early return from having no work.
//!
//! Invariant: a woken call is polled in this turn, or [`RunningCalls::wait`] wakes the connection's task.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::stream::{FuturesUnordered, StreamExt};

use crate::wake_flag::WakeFlag;

/// The maximum number of early returns in one poll, after which other work gets to run.
const RETURNS_MAX: usize = 32;

pub(super) type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A set of started calls.
pub(super) struct RunningCalls {
    calls: FuturesUnordered<Call>,
    ready: WakeFlag,
}

impl RunningCalls {
    pub(super) fn new() -> Self {
        Self { calls: FuturesUnordered::new(), ready: WakeFlag::new() }
    }

    pub(super) fn extend(&mut self, calls: impl Iterator<Item = Call>) {
        self.calls.extend(calls);
        self.ready.set();
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Returns whether any call may be ready.
    pub(super) fn is_ready(&self) -> bool {
        self.ready.is_set()
    }

    /// Polls the calls until all of them are pending, or until `left` more have finished.
    pub(super) fn poll(&mut self, left: &mut usize) {
        // The task is running and needs no wake-up.
        self.ready.unregister();
        for _ in 0..RETURNS_MAX {
            let Some(mut cx) = self.ready.take() else { return };
            while *left > 0 && self.calls.poll_next_unpin(&mut cx) == Poll::Ready(Some(())) {
                *left -= 1;
            }
            if *left == 0 {
                return self.ready.set();
            }
        }
    }

    /// Ends a turn: the task of `cx` is woken as soon as a call is ready.
    pub(super) fn wait(&self, cx: &Context<'_>) {
        self.ready.wait(cx);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::channel::oneshot;

    use super::*;

    /// Returns a call that wakes itself this many times before it finishes.
    fn self_waking(mut times: usize) -> Call {
        Box::pin(poll_fn(move |cx| {
            if times == 0 {
                return Poll::Ready(());
            }
            times -= 1;
            cx.waker().wake_by_ref();
            Poll::Pending
        }))
    }

    /// Runs one turn. Returns the number of finished calls, and a flag that records wake-ups of the task.
    fn turn(running: &mut RunningCalls, finished_max: usize) -> (usize, WakeFlag) {
        let (mut left, task) = (finished_max, WakeFlag::new());
        running.poll(&mut left);
        running.wait(&task.take().unwrap());
        (finished_max - left, task)
    }

    #[test]
    fn calls_that_wake_themselves_do_not_end_the_turn() {
        let mut running = RunningCalls::new();
        running.extend((0..10).map(|_| self_waking(1)));
        let (finished, task) = turn(&mut running, 64);
        assert_eq!((finished, task.is_set()), (10, false));
    }

    #[test]
    fn a_turn_is_bounded_and_the_task_is_woken_for_the_rest() {
        for (wakes, expected) in [(0, 3), (usize::MAX, 0)] {
            let mut running = RunningCalls::new();
            running.extend((0..10).map(|_| self_waking(wakes)));
            let (finished, task) = turn(&mut running, 3);
            assert_eq!((finished, task.is_set()), (expected, true));
        }
    }

    #[test]
    fn a_response_between_turns_wakes_the_task() {
        let (respond, response) = oneshot::channel::<()>();
        let mut running = RunningCalls::new();
        running.extend(std::iter::once(Box::pin(async { response.await.unwrap() }) as Call));
        let (_, task) = turn(&mut running, 64);
        assert!(!task.is_set());
        respond.send(()).unwrap();
        assert!(task.is_set());
        assert_eq!(turn(&mut running, 64).0, 1);
    }
}
