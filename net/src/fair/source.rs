//! The connection that a call comes from.
//!
//! The tasks of a connection run within [`Source::run`], so that whatever they ask of the member knows its source
//! without being told. A call holds a [`Place`] while it counts as unanswered, and who reads the connection can wait
//! until few places are taken. A panic in one of these tasks closes the connection ([`panics`]).
//!
//! Invariant: a place that is dropped, by whomever and for whatever reason, is free again.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;

use crate::panics;

/// Unanswered calls with which a connection counts as one that asks much.
const MUCH: usize = 64;
/// The connections that have more.
static ASKING_MUCH: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The connection whose task runs on this thread.
    static CURRENT: RefCell<Option<Source>> = const { RefCell::new(None) };
}

/// Unanswered calls with which a connection has enough to do.
const MANY: usize = 200;

/// Whether the connection whose task runs here has so many unanswered calls that its thread, which others share, should
/// leave the member's work to another one.
pub fn has_many_unanswered() -> bool {
    CURRENT.with_borrow(|source| source.as_ref().is_some_and(|source| source.taken() >= MANY))
}

/// A client's connection; clones are the same one.
#[derive(Clone, Debug)]
pub struct Source(Arc<Connection>);

#[derive(Debug)]
struct Connection {
    number: u64,
    address: Option<IpAddr>,
    /// The places that are taken.
    taken: AtomicUsize,
    /// Somebody waits until no more than this many are taken; `usize::MAX` when nobody does.
    awaited: AtomicUsize,
    waiting: AtomicWaker,
    closed: AtomicBool,
    /// The task that owns the socket.
    owner: AtomicWaker,
    /// The number of [`Unsent`] chunks, and since when they have made no progress.
    unsent: Mutex<(usize, Instant)>,
}

impl Source {
    /// A new connection from `address`.
    pub fn new(address: Option<IpAddr>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self(Arc::new(Connection {
            number: NEXT.fetch_add(1, Ordering::Relaxed),
            address,
            taken: AtomicUsize::new(0),
            awaited: AtomicUsize::new(usize::MAX),
            waiting: AtomicWaker::new(),
            closed: AtomicBool::new(false),
            owner: AtomicWaker::new(),
            unsent: Mutex::new((0, Instant::now())),
        }))
    }

    /// The connection whose task runs here.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Whether some connection of this process has many more unanswered calls than others need.
    pub fn any_asks_much() -> bool {
        ASKING_MUCH.load(Ordering::Relaxed) > 0
    }

    /// A number that no other connection has had.
    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// Where the client is.
    pub fn address(&self) -> Option<IpAddr> {
        self.0.address
    }

    /// Runs `work` as this connection's doing.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Brings back the one before, also when the work panics.
        struct Before(Option<Source>);
        impl Drop for Before {
            fn drop(&mut self) {
                if let Some(source) = CURRENT.replace(self.0.take())
                    && std::thread::panicking()
                {
                    panics::report(&source);
                }
            }
        }
        let _before = Before(CURRENT.replace(Some(self.clone())));
        work()
    }

    /// Makes a task the doing of the connection that starts it.
    pub(crate) fn inherited<F: Future>(task: F) -> impl Future<Output = F::Output> {
        let (source, mut task) = (Self::current(), Box::pin(task));
        poll_fn(move |cx| match &source {
            Some(source) => source.run(|| task.as_mut().poll(cx)),
            None => task.as_mut().poll(cx),
        })
    }

    /// Runs the task that owns the connection's socket, and drops it when the connection is closed.
    pub fn serve(self, task: impl Future<Output = ()>) -> impl Future<Output = ()> {
        let mut task = Box::pin(task);
        poll_fn(move |cx| {
            self.0.owner.register(cx.waker());
            if self.is_closed() { Poll::Ready(()) } else { self.run(|| task.as_mut().poll(cx)) }
        })
    }

    /// Closes the connection, from any thread.
    pub(crate) fn close(&self) {
        self.0.closed.store(true, Ordering::SeqCst);
        self.0.owner.wake();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::SeqCst)
    }

    /// Notes that a chunk of a large response waits for the client of the current connection.
    pub(crate) fn unsent() -> Option<Unsent> {
        let source = Self::current()?;
        match &mut *panics::lock(&source.0.unsent) {
            none @ (0, _) => *none = (1, Instant::now()),
            (chunks, _) => *chunks += 1,
        }
        Some(Unsent(source))
    }

    /// How long the client has taken nothing of its large responses; `None` if no chunk waits for it.
    pub(crate) fn stalled_for(&self) -> Option<Duration> {
        let (chunks, since) = *panics::lock(&self.0.unsent);
        (chunks > 0).then(|| since.elapsed())
    }

    /// How many places are taken.
    pub(crate) fn taken(&self) -> usize {
        self.0.taken.load(Ordering::SeqCst)
    }

    /// Ready when no more than `count` places are taken.
    pub(crate) fn poll_taken(&self, cx: &Context<'_>, count: usize) -> Poll<()> {
        if self.taken() > count {
            self.0.waiting.register(cx.waker());
            self.0.awaited.store(count, Ordering::SeqCst);
            // The last one may have gone before it could see that somebody waits.
            if self.taken() > count {
                return Poll::Pending;
            }
        }
        self.0.awaited.store(usize::MAX, Ordering::SeqCst);
        Poll::Ready(())
    }
}

/// A chunk of a large response that the client has not taken, until it is dropped.
pub(crate) struct Unsent(Source);

impl Unsent {
    /// The client has taken some of the chunk.
    pub(crate) fn note_progress(&self) {
        panics::lock(&self.0.0.unsent).1 = Instant::now();
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        panics::lock(&self.0.0.unsent).0 -= 1;
    }
}

/// Says that a call of a connection is not answered.
#[derive(Debug, Default)]
pub struct Place(Option<Source>);

impl Place {
    /// A place for a call of the connection whose task runs here.
    pub(crate) fn take() -> Self {
        let source = Source::current();
        if let Some(source) = &source
            && source.0.taken.fetch_add(1, Ordering::SeqCst) == MUCH
        {
            ASKING_MUCH.fetch_add(1, Ordering::Relaxed);
        }
        Self(source)
    }

    /// Whose place it is; `None` for what comes from no client's connection.
    pub fn source(&self) -> Option<&Source> {
        self.0.as_ref()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Some(Source(connection)) = &self.0 else { return };
        let left = connection.taken.fetch_sub(1, Ordering::SeqCst) - 1;
        if left == MUCH {
            ASKING_MUCH.fetch_sub(1, Ordering::Relaxed);
        }
        if left == connection.awaited.load(Ordering::SeqCst) {
            connection.waiting.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn calls_and_tasks_belong_to_the_connection_that_runs() {
        assert!(Place::take().source().is_none());
        let (outer, inner) = (Source::new(None), Source::new(None));
        let numbers = outer.run(|| {
            let task = Source::inherited(async { Place::take().source().map(Source::number) });
            let inside =
                inner.run(|| (task.now_or_never().flatten(), Place::take().source().map(Source::number)));
            (inside, Place::take().source().map(Source::number))
        });
        assert_eq!(numbers, ((Some(outer.number()), Some(inner.number())), Some(outer.number())));
        assert!(Source::current().is_none());
        assert_eq!((outer.taken(), inner.taken()), (0, 0));
    }

    #[tokio::test]
    async fn who_waits_hears_when_few_places_are_taken() {
        let source = Source::new(None);
        let mut places: Vec<Place> = (0..10).map(|_| source.run(Place::take)).collect();
        let waiting = {
            let source = source.clone();
            tokio::spawn(poll_fn(move |cx| source.poll_taken(cx, 4)))
        };
        for _ in 0..5 {
            tokio::task::yield_now().await;
            places.pop();
        }
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished(), "five are taken");
        places.pop();
        waiting.await.unwrap();
    }
}
