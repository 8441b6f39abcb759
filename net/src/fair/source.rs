//! The connection that a call comes from.
//!
//! A connection's tasks run within [`Source::run`], so every request that they submit is attributed to the
//! connection implicitly. A call holds an [`InFlight`] guard while it counts as in flight, and the
//! connection's reader can wait until few calls are in flight. A panic in one of these tasks closes the
//! connection (see [`panics`]).
//!
//! Invariant: dropping a guard decrements the count, wherever and for whatever reason it is dropped.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use cairn_usage::{Client, Overhead};
use futures::task::AtomicWaker;

use super::thresholds::HEAVY_MIN;
use crate::panics;

/// The number of heavy connections.
static HEAVY_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The connection whose task is running on this thread.
    static CURRENT: RefCell<Option<Source>> = const { RefCell::new(None) };
}

/// A client's connection. Clones refer to the same connection.
#[derive(Clone, Debug)]
pub struct Source(Arc<Connection>);

#[derive(Debug)]
struct Connection {
    number: u64,
    /// The earliest time at which [`Source::drain_current_soon`] takes effect.
    drains_from: Instant,
    address: Option<IpAddr>,
    /// The client's port and the name in its certificate, once the handshake is complete.
    client: OnceLock<(u16, Option<String>)>,
    /// The CPU time that the next counted request is charged with, in microseconds.
    overhead: AtomicU32,
    has_counted_request: AtomicBool,
    /// The number of calls in flight.
    in_flight: AtomicUsize,
    /// The number of calls in flight that the reader is waiting for; `usize::MAX` if it is not waiting.
    awaited: AtomicUsize,
    waiting: AtomicWaker,
    closed: AtomicBool,
    draining: AtomicBool,
    /// The task that owns the socket.
    owner: AtomicWaker,
    /// The number of [`Unsent`] chunks, and when they last made progress.
    unsent: Mutex<(usize, Instant)>,
}

impl Source {
    /// The age of a connection at which [`Self::drain_current_soon`] takes effect.
    const DRAIN_AFTER: Duration = Duration::from_secs(1);

    /// Registers a new connection from `address`.
    pub fn new(address: Option<IpAddr>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let now = Instant::now();
        Self(Arc::new(Connection {
            number: NEXT.fetch_add(1, Ordering::Relaxed),
            drains_from: now + Self::DRAIN_AFTER,
            address,
            client: OnceLock::new(),
            overhead: AtomicU32::new(0),
            has_counted_request: AtomicBool::new(false),
            in_flight: AtomicUsize::new(0),
            awaited: AtomicUsize::new(usize::MAX),
            waiting: AtomicWaker::new(),
            closed: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            owner: AtomicWaker::new(),
            unsent: Mutex::new((0, now)),
        }))
    }

    /// Returns the connection whose task is running on this thread.
    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Returns whether a connection's task is running on this thread.
    pub fn is_any_current() -> bool {
        CURRENT.with_borrow(Option::is_some)
    }

    /// Returns whether any connection of this process has far more calls in flight than ordinary clients
    /// need.
    pub fn any_is_heavy() -> bool {
        HEAVY_CONNECTIONS.load(Ordering::Relaxed) > 0
    }

    /// Returns the connection's unique number.
    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// Returns whether another clone exists.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Returns the client's address.
    pub fn address(&self) -> Option<IpAddr> {
        self.0.address
    }

    /// Records the client's port and the name in its certificate. They only describe the client, and grant nothing.
    pub(crate) fn describe(&self, port: u16, certificate: Option<String>) {
        self.0.client.get_or_init(|| (port, certificate));
    }

    /// Returns the client's port, or zero.
    pub(crate) fn port(&self) -> u16 {
        self.0.client.get().map_or(0, |(port, _)| *port)
    }

    /// Returns the common name of the client's certificate.
    pub(crate) fn certificate_name(&self) -> Option<&str> {
        let (_, certificate) = self.0.client.get()?;
        certificate.as_deref()
    }

    /// Describes the client, without a user.
    #[inline]
    pub(crate) fn client(&self) -> Client<'_> {
        let certificate = self.certificate_name().unwrap_or_default().as_bytes();
        Client { user: &[], certificate, address: self.address(), port: self.port() }
    }

    /// Charges the next counted request of the connection with CPU time.
    pub(crate) fn charge(&self, cpu_time: Duration) {
        self.0.overhead.fetch_add(u32::try_from(cpu_time.as_micros()).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Returns the charges since the last call. The listener charges each new connection.
    #[inline]
    pub fn take_overhead(&self) -> Overhead {
        // Nearly all requests only read the counter.
        if self.0.overhead.load(Ordering::Relaxed) == 0 {
            return Overhead::default();
        }
        Overhead {
            cpu_micros: self.0.overhead.swap(0, Ordering::Relaxed),
            is_new_connection: !self.0.has_counted_request.swap(true, Ordering::Relaxed),
        }
    }

    /// Runs `work` with this connection as the current connection.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Restores the previous connection, even if `work` panics.
        struct Restore(Option<Source>);
        impl Drop for Restore {
            fn drop(&mut self) {
                if let Some(source) = CURRENT.replace(self.0.take())
                    && std::thread::panicking()
                    && panics::report(source.address())
                {
                    source.close();
                }
            }
        }
        let _restore = Restore(CURRENT.replace(Some(self.clone())));
        work()
    }

    /// Runs `work` for a request that has no task of its own, such as a datagram. Returns `None` if it
    /// panics.
    pub fn catch_panic<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        catch_unwind(AssertUnwindSafe(|| self.run(work))).ok()
    }

    /// Attributes a task to the current connection. Use this for every task that is spawned for a request.
    pub fn inherited<F: Future>(task: F) -> impl Future<Output = F::Output> {
        let (source, mut task) = (Self::current(), Box::pin(task));
        poll_fn(move |cx| match &source {
            Some(source) => source.run(|| task.as_mut().poll(cx)),
            None => task.as_mut().poll(cx),
        })
    }

    /// Runs the task that owns the connection's socket, and drops the task when the connection is closed.
    pub fn serve(self, task: impl Future<Output = ()>) -> impl Future<Output = ()> {
        let mut task = Box::pin(task);
        poll_fn(move |cx| {
            self.0.owner.register(cx.waker());
            if self.is_closed() { Poll::Ready(()) } else { self.run(|| task.as_mut().poll(cx)) }
        })
    }

    /// Closes the connection. May be called from any thread.
    pub(crate) fn close(&self) {
        self.0.closed.store(true, Ordering::SeqCst);
        self.0.owner.wake();
    }

    /// Asks the current connection's client to use a new connection for further calls. Open calls continue.
    pub(crate) fn drain_current() {
        if let Some(source) = Self::current() {
            source.0.draining.store(true, Ordering::SeqCst);
            source.0.owner.wake();
        }
    }

    /// Like [`Self::drain_current`], but a new connection is kept for a moment. A client whose calls wait would otherwise
    /// hold one connection for each call.
    pub(crate) fn drain_current_soon() {
        let Some(source) = Self::current() else { return };
        let Some(left) = source.0.drains_from.checked_duration_since(Instant::now()) else {
            return Self::drain_current();
        };
        tokio::spawn(async move {
            tokio::time::sleep(left).await;
            source.run(Self::drain_current);
        });
    }

    /// Completes after [`Self::drain_current`]. Only the task in [`Self::serve`] is woken for that.
    pub(crate) fn draining(&self) -> impl Future<Output = ()> {
        poll_fn(|_| if self.is_draining() { Poll::Ready(()) } else { Poll::Pending })
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.0.draining.load(Ordering::SeqCst)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::SeqCst)
    }

    /// Records that a chunk of a large response is waiting for the current connection's client.
    pub(crate) fn unsent() -> Option<Unsent> {
        Self::current().as_ref().map(Self::mark_unsent)
    }

    /// Like [`Self::unsent`], for this connection.
    pub(crate) fn mark_unsent(&self) -> Unsent {
        match &mut *panics::lock(&self.0.unsent) {
            none @ (0, _) => *none = (1, Instant::now()),
            (chunks, _) => *chunks += 1,
        }
        Unsent(self.clone())
    }

    /// Returns how long the client has not read from its large responses; `None` if no chunk is waiting.
    pub(crate) fn stalled_for(&self) -> Option<Duration> {
        let (chunks, since) = *panics::lock(&self.0.unsent);
        (chunks > 0).then(|| since.elapsed())
    }

    /// Returns the number of calls in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.0.in_flight.load(Ordering::SeqCst)
    }

    /// Becomes ready when at most `count` calls are in flight.
    pub(crate) fn poll_in_flight_at_most(&self, cx: &Context<'_>, count: usize) -> Poll<()> {
        if self.in_flight() > count {
            self.0.waiting.register(cx.waker());
            self.0.awaited.store(count, Ordering::SeqCst);
            // Check again: a guard may have been dropped before it could see `awaited`.
            if self.in_flight() > count {
                return Poll::Pending;
            }
        }
        self.0.awaited.store(usize::MAX, Ordering::SeqCst);
        Poll::Ready(())
    }
}

/// Marks a chunk of a large response as unsent until it is dropped.
#[derive(Debug)]
pub(crate) struct Unsent(Source);

impl Unsent {
    /// Records that the client has read part of the chunk.
    pub(crate) fn note_progress(&self) {
        panics::lock(&self.0.0.unsent).1 = Instant::now();
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        panics::lock(&self.0.0.unsent).0 -= 1;
    }
}

/// Counts a call as in flight on its connection until it is dropped.
#[derive(Debug, Default)]
pub struct InFlight(Option<Source>);

impl InFlight {
    /// Counts a call of the current connection.
    pub(crate) fn start() -> Self {
        let source = Source::current();
        if let Some(source) = &source
            && source.0.in_flight.fetch_add(1, Ordering::SeqCst) == HEAVY_MIN
        {
            HEAVY_CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        }
        Self(source)
    }

    /// Returns the call's connection; `None` if the call does not come from a client.
    pub fn source(&self) -> Option<&Source> {
        self.0.as_ref()
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let Some(Source(connection)) = &self.0 else { return };
        let left = connection.in_flight.fetch_sub(1, Ordering::SeqCst) - 1;
        if left == HEAVY_MIN {
            HEAVY_CONNECTIONS.fetch_sub(1, Ordering::Relaxed);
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
    fn calls_and_tasks_belong_to_the_current_connection() {
        assert!(InFlight::start().source().is_none());
        let (outer, inner) = (Source::new(None), Source::new(None));
        let numbers = outer.run(|| {
            let task = Source::inherited(async { InFlight::start().source().map(Source::number) });
            let inside =
                inner.run(|| (task.now_or_never().flatten(), InFlight::start().source().map(Source::number)));
            (inside, InFlight::start().source().map(Source::number))
        });
        assert_eq!(numbers, ((Some(outer.number()), Some(inner.number())), Some(outer.number())));
        assert!(Source::current().is_none());
        assert_eq!((outer.in_flight(), inner.in_flight()), (0, 0));
    }

    #[tokio::test]
    async fn a_waiter_is_woken_when_few_calls_are_in_flight() {
        let source = Source::new(None);
        let mut guards: Vec<InFlight> = (0..10).map(|_| source.run(InFlight::start)).collect();
        let waiting = {
            let source = source.clone();
            tokio::spawn(poll_fn(move |cx| source.poll_in_flight_at_most(cx, 4)))
        };
        for _ in 0..5 {
            tokio::task::yield_now().await;
            guards.pop();
        }
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished(), "five calls are in flight");
        guards.pop();
        waiting.await.unwrap();
    }
}
