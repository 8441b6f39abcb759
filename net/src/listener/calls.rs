//! Polls calls within their connection's task, instead of spawning a task for each call.
//!
//! With one task per call, each response wakes the connection, which writes it before the next task runs: one
//! wake-up and one write per response. Here all ready responses are collected and written together, and the
//! requests from one read reach the member as one batch.
//!
//! Invariant: only calls that mostly wait run inline. A call that may compute for long gets its own task, so
//! that it does not delay other calls on its connection.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use super::running::{Call, Running};
use super::turns::{self, Rest};
use crate::fair::Source;
use crate::services::Direct;
use crate::wake_flag::WakeFlag;

/// The maximum number of calls that finish in one turn, before their responses are written and other
/// connections run.
const FINISHED_MAX: usize = 64;
/// The maximum number of calls that start in one turn. Nothing more is read until the remaining calls have
/// started.
const BEGUN_MAX: usize = 256;

/// hyper's executor for one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Executor(Arc<Arrived>);

#[derive(Default)]
struct Arrived {
    keep: AtomicBool,
    calls: Mutex<Vec<Call>>,
}

impl std::fmt::Debug for Arrived {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Arrived").field("keep", &self.keep).finish_non_exhaustive()
    }
}

impl Executor {
    /// Sets whether the next future runs inline in the connection's task. hyper executes a call's future as
    /// soon as the service has created it, so the service calls this method.
    pub(super) fn keep_next(&self, keep: bool) {
        self.0.keep.store(keep, Ordering::Relaxed);
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        if self.0.keep.swap(false, Ordering::Relaxed) {
            self.0.calls.lock().unwrap_or_else(PoisonError::into_inner).push(Box::pin(future));
        } else {
            tokio::spawn(Source::inherited(future));
        }
    }
}

/// The calls that an [`Executor`] runs inline.
pub(super) struct Calls {
    executor: Executor,
    direct: Option<Direct>,
    /// The calls that have not started yet.
    waiting: VecDeque<Call>,
    running: Running,
    /// Absorbs the wake-up that each response sends to the connection, which is polled later in the same turn
    /// anyway.
    connection_ready: WakeFlag,
    source: Source,
    rest: Arc<Rest>,
}

impl Calls {
    pub(super) fn new(executor: Executor, direct: Option<Direct>, source: Source) -> Self {
        let (waiting, running) = (VecDeque::new(), Running::new());
        Self {
            executor,
            direct,
            waiting,
            running,
            connection_ready: WakeFlag::new(),
            source,
            rest: Rest::new(),
        }
    }

    /// Runs one turn: polls the calls and `connection`, which writes their responses and delivers new calls.
    pub(super) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut connection: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if !self.rest.is_over(cx) {
            return Poll::Pending;
        }
        self.connection_ready.unregister();
        let source = self.source.clone();
        let (mut left, mut begin) = (FINISHED_MAX, BEGUN_MAX);
        let turn = || loop {
            self.run(&mut left);
            // No new calls start while ready calls are still waiting to be polled.
            let begun = if left > 0 { begin.min(self.waiting.len()) } else { 0 };
            if begun > 0 {
                begin -= begun;
                self.running.extend(self.waiting.drain(..begun));
                self.run(&mut left);
            }
            turns::set_waiting(self.waiting.len());
            let ended = connection(&mut self.connection_ready.clear());
            if ended.is_ready() || !self.take_in() || left == 0 || begin == 0 {
                return ended;
            }
        };
        let (ended, used_up) = source.run(|| turns::take(turn));
        if ended.is_pending() && (used_up || left == 0 || !self.waiting.is_empty()) {
            self.rest.begin(cx);
        } else {
            self.running.wait(cx);
            self.connection_ready.wait(cx);
        }
        ended
    }

    /// Polls the calls until all of them are pending, or until `left` more have finished.
    fn run(&mut self, left: &mut usize) {
        // The second pass finishes the calls to which the member responded immediately.
        for _ in 0..2 {
            match &self.direct {
                _ if !self.running.is_ready() => return,
                Some(direct) => direct.gather(&mut || self.running.poll(left)),
                None => self.running.poll(left),
            }
        }
    }

    /// Queues the calls that the connection has delivered. Returns whether any call is waiting to start.
    fn take_in(&mut self) -> bool {
        let mut arrived = self.executor.0.calls.lock().unwrap_or_else(PoisonError::into_inner);
        self.waiting.extend(arrived.drain(..));
        !self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use hyper::rt::Executor as _;

    use super::*;

    #[tokio::test]
    async fn kept_calls_are_polled_with_their_connection_and_others_are_tasks() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let note = |what: &'static str| {
            let seen = seen.clone();
            async move { seen.lock().unwrap().push(what) }
        };
        let executor = Executor::default();
        let mut calls = Calls::new(executor.clone(), None, Source::new(None));
        executor.keep_next(true);
        executor.execute(note("kept"));
        executor.execute(note("task"));
        executor.keep_next(true);
        executor.execute(note("kept too"));
        let mut polls = 0;
        poll_fn(|cx| {
            calls.poll(cx, |_| {
                polls += 1;
                seen.lock().unwrap().push("connection");
                if polls == 2 { Poll::Ready(()) } else { Poll::Pending }
            })
        })
        .await;
        assert_eq!(*seen.lock().unwrap(), ["connection", "kept", "kept too", "connection"]);
        tokio::task::yield_now().await;
        assert_eq!(seen.lock().unwrap().last(), Some(&"task"));
    }

    #[tokio::test]
    async fn calls_that_come_without_a_pause_do_not_pile_up() {
        let executor = Executor::default();
        let mut calls = Calls::new(executor.clone(), None, Source::new(None));
        let (mut brought, mut most) = (0, 0);
        poll_fn(|cx| {
            let ended = calls.poll(cx, |_| {
                for _ in 0..if turns::is_over() { 0 } else { 2 * FINISHED_MAX } {
                    executor.keep_next(true);
                    executor.execute(std::future::ready(()));
                    brought += 1;
                }
                if brought < 100 * FINISHED_MAX { Poll::Pending } else { Poll::Ready(()) }
            });
            most = most.max(calls.waiting.len() + calls.running.len());
            ended
        })
        .await;
        assert!(most <= 4 * FINISHED_MAX, "{most} calls were there at once");
    }

    #[tokio::test]
    async fn an_answer_wakes_the_connection() {
        let executor = Executor::default();
        let mut calls = Calls::new(executor.clone(), None, Source::new(None));
        let (answer, call) = tokio::sync::oneshot::channel::<()>();
        let done = Arc::new(AtomicBool::new(false));
        let sets = done.clone();
        executor.keep_next(true);
        executor.execute(async move {
            call.await.unwrap();
            sets.store(true, Ordering::Relaxed);
        });
        let connection = tokio::spawn(async move {
            poll_fn(|cx| {
                calls.poll(cx, |_| if done.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending })
            })
            .await;
        });
        tokio::task::yield_now().await;
        answer.send(()).unwrap();
        connection.await.unwrap();
    }
}
