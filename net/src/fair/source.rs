//! The connection that a call comes from.
//!
//! The tasks of a connection run within [`Source::run`], so that whatever they ask of the member knows its source
//! without being told. A call holds a [`Place`] while it counts as unanswered, and who reads the connection can wait
//! until few places are taken.
//!
//! Invariant: a place that is dropped, by whomever and for whatever reason, is free again.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;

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
                CURRENT.set(self.0.take());
            }
        }
        let _before = Before(CURRENT.replace(Some(self.clone())));
        work()
    }

    /// Makes a task the doing of the connection that starts it.
    pub(crate) fn inherited<F: Future>(task: F) -> impl Future<Output = F::Output> {
        Self::within(Self::current(), task)
    }

    /// Runs a task on behalf of a connection.
    pub(crate) fn within<F: Future>(source: Option<Self>, task: F) -> impl Future<Output = F::Output> {
        let mut task = Box::pin(task);
        poll_fn(move |cx| match &source {
            Some(source) => source.run(|| task.as_mut().poll(cx)),
            None => task.as_mut().poll(cx),
        })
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
