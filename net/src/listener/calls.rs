//! The calls of a connection that its own task polls, instead of a task for each.
//!
//! With tasks, each answer wakes the connection, which writes it before the next task has its turn: a
//! write and a wake-up for each answer. Here all answers that have come are taken first and written
//! together, and what the requests of one read ask of the member reaches it as one batch.
//!
//! Invariant: only calls that mostly wait are kept here; what may work for long is a task of its own, so
//! that it delays nothing else on its connection.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use super::running::{Call, Running};
use super::turns::{self, Rest};
use crate::fair::Source;
use crate::services::Direct;
use crate::wake_flag::WakeFlag;

/// Answered calls that are finished before their answers are written and other connections have their turn.
const FINISHED_MAX: usize = 64;
/// Calls that begin in one turn. Until the others have begun, nothing more is read.
const BEGUN_MAX: usize = 256;

/// hyper's executor of one connection.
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
    /// Whether the next future is kept for the connection's task. hyper executes a call's future as soon
    /// as its service has made it, so this is said from within the service.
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

/// The calls that an [`Executor`] keeps.
pub(super) struct Calls {
    executor: Executor,
    direct: Option<Direct>,
    /// Those that have not begun.
    waiting: VecDeque<Call>,
    running: Running,
    /// Each answer wakes the connection, which is polled later in the same turn and needs no further one.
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

    /// Polls the calls and `connection`, which writes what they answer and brings new ones, for one turn.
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
            // While some of those that are ready had no turn, no more begin.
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

    /// Runs the calls until all of them wait, or until `left` more have finished.
    fn run(&mut self, left: &mut usize) {
        // The second pass finishes the calls that the member has answered at once.
        for _ in 0..2 {
            match &self.direct {
                _ if !self.running.is_ready() => return,
                Some(direct) => direct.gather(&mut || self.running.poll(left)),
                None => self.running.poll(left),
            }
        }
    }

    /// Takes over what the connection has brought; whether any call waits to begin.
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
