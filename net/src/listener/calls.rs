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

use super::running::{Call, RunningCalls};
use super::throttle::{self, Cooldown};
use crate::api::Api;
use crate::fair::Source;
use crate::fair::thresholds::{FINISHED_MAX, STARTED_MAX};
use crate::wake_flag::WakeFlag;

/// hyper's executor for one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Executor(Arc<ArrivedCall>);

#[derive(Default)]
struct ArrivedCall {
    inline: AtomicBool,
    calls: Mutex<Vec<Call>>,
}

impl std::fmt::Debug for ArrivedCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ArrivedCall").field("inline", &self.inline).finish_non_exhaustive()
    }
}

impl Executor {
    /// Sets whether the next future runs inline in the connection's task. hyper executes a call's future as
    /// soon as the service has created it, so the service calls this method.
    pub(super) fn run_next_inline(&self, inline: bool) {
        self.0.inline.store(inline, Ordering::Relaxed);
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        if self.0.inline.swap(false, Ordering::Relaxed) {
            self.0.calls.lock().unwrap_or_else(PoisonError::into_inner).push(Box::pin(future));
        } else {
            tokio::spawn(Source::inherited(future));
        }
    }
}

/// The calls that an [`Executor`] runs inline.
pub(super) struct Calls {
    executor: Executor,
    api: Option<Api>,
    /// The calls that have not started yet.
    waiting: VecDeque<Call>,
    running: RunningCalls,
    /// Absorbs the wake-up that each response sends to the connection, which is polled later in the same turn
    /// anyway.
    connection_ready: WakeFlag,
    source: Source,
    cooldown: Arc<Cooldown>,
}

impl Calls {
    pub(super) fn new(executor: Executor, api: Option<Api>, source: Source) -> Self {
        let (waiting, running) = (VecDeque::new(), RunningCalls::new());
        Self {
            executor,
            api,
            waiting,
            running,
            connection_ready: WakeFlag::new(),
            source,
            cooldown: Cooldown::new(),
        }
    }

    /// Runs one turn: polls the calls and `connection`, which writes their responses and delivers new calls.
    pub(super) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut connection: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if !self.cooldown.is_over(cx) {
            return Poll::Pending;
        }
        self.connection_ready.unregister();
        let source = self.source.clone();
        let (mut left, mut may_start) = (FINISHED_MAX, STARTED_MAX);
        let turn = || loop {
            self.run(&mut left);
            // No new calls start while ready calls are still waiting to be polled.
            let started = if left > 0 { may_start.min(self.waiting.len()) } else { 0 };
            if started > 0 {
                may_start -= started;
                self.running.extend(self.waiting.drain(..started));
                self.run(&mut left);
            }
            throttle::set_waiting(self.waiting.len());
            let ended = connection(&mut self.connection_ready.clear());
            if ended.is_ready() || !self.queue_arrivals() || left == 0 || may_start == 0 {
                return ended;
            }
        };
        let (ended, used_up) = source.run(|| throttle::run_turn(turn));
        if ended.is_pending() && (used_up || left == 0 || !self.waiting.is_empty()) {
            self.cooldown.start(cx);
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
            match &self.api {
                _ if !self.running.is_ready() => return,
                Some(api) => api.batch(&mut || self.running.poll(left)),
                None => self.running.poll(left),
            }
        }
    }

    /// Queues the calls that the connection has delivered. Returns whether any call is waiting to start.
    fn queue_arrivals(&mut self) -> bool {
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
    async fn inline_calls_are_polled_with_their_connection_and_others_are_tasks() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let note = |what: &'static str| {
            let seen = seen.clone();
            async move { seen.lock().unwrap().push(what) }
        };
        let executor = Executor::default();
        let mut calls = Calls::new(executor.clone(), None, Source::new(None));
        executor.run_next_inline(true);
        executor.execute(note("kept"));
        executor.execute(note("task"));
        executor.run_next_inline(true);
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
    async fn continuously_arriving_calls_do_not_pile_up() {
        let executor = Executor::default();
        let mut calls = Calls::new(executor.clone(), None, Source::new(None));
        let (mut delivered, mut most) = (0, 0);
        poll_fn(|cx| {
            let ended = calls.poll(cx, |_| {
                for _ in 0..if throttle::is_over() { 0 } else { 2 * FINISHED_MAX } {
                    executor.run_next_inline(true);
                    executor.execute(std::future::ready(()));
                    delivered += 1;
                }
                if delivered < 100 * FINISHED_MAX { Poll::Pending } else { Poll::Ready(()) }
            });
            most = most.max(calls.waiting.len() + calls.running.len());
            ended
        })
        .await;
        assert!(most <= 4 * FINISHED_MAX, "{most} calls were there at once");
    }

    #[tokio::test]
    async fn a_response_wakes_the_connection() {
        let executor = Executor::default();
        let mut calls = Calls::new(executor.clone(), None, Source::new(None));
        let (respond, call) = tokio::sync::oneshot::channel::<()>();
        let done = Arc::new(AtomicBool::new(false));
        let sets = done.clone();
        executor.run_next_inline(true);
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
        respond.send(()).unwrap();
        connection.await.unwrap();
    }
}
