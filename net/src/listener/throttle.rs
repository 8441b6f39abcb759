//! Limits how much is read from a connection before other connections get their turn.
//!
//! The connections of a thread share its time. A connection that sends continuously yields after a few
//! requests. Reading also pauses while very many of its calls are in flight, so that the backlog stays in its
//! socket rather than in the server's memory.
//!
//! Invariant: reading resumes after at most [`PAUSE_MAX`] whatever the member does, so that the client's
//! pings and window updates arrive.

use std::cell::Cell;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::fair::thresholds::{
    ACTIVE_FOR, BUSY_IN_FLIGHT_MAX, BUSY_MIN, BUSY_PAUSE_MAX, BUSY_READ_BYTES, IN_FLIGHT_MAX, NOT_BUSY_MIN,
    PAUSE_MAX, READ_BYTES_MAX, REQUESTS_MAX,
};
use crate::fair::{Counts, Source};
use crate::listener::threads::{self, Kind};

thread_local! {
    /// The number of requests that the current connection may still accept in this turn.
    static REQUESTS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
    /// Whether calls of the current connection are waiting to start.
    static CALLS_WAITING: Cell<bool> = const { Cell::new(false) };
    /// The number of bytes that the current connection may still read in this turn.
    static BYTES_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Runs `work` as one turn. Also returns whether the turn's quota of requests or bytes was used up.
pub(super) fn run_turn<T>(work: impl FnOnce() -> T) -> (T, bool) {
    REQUESTS_LEFT.set(REQUESTS_MAX);
    BYTES_LEFT.set(READ_BYTES_MAX);
    let (done, left) = crate::panics::finally(work, || {
        CALLS_WAITING.set(false);
        REQUESTS_LEFT.replace(usize::MAX).min(BYTES_LEFT.replace(usize::MAX))
    });
    (done, left == 0)
}

/// Counts a request against the current turn.
pub(super) fn count_request() {
    REQUESTS_LEFT.set(REQUESTS_LEFT.get().saturating_sub(1));
}

/// Records how many calls of the current connection are waiting to start. Nothing more is read while any call
/// is waiting.
pub(super) fn set_waiting(calls: usize) {
    CALLS_WAITING.set(calls > 0);
}

/// Returns whether the current connection must wait for its next turn before it reads again.
pub(super) fn is_over() -> bool {
    REQUESTS_LEFT.get() == 0 || BYTES_LEFT.get() == 0 || CALLS_WAITING.get()
}

fn count_read(bytes: usize) {
    BYTES_LEFT.set(BYTES_LEFT.get().saturating_sub(bytes));
}

/// The gap between two turns of a busy connection, during which the runtime polls the sockets and runs all
/// other ready connections.
///
/// Responses wake a busy connection's task constantly. If it ran on every wake-up, the runtime would never
/// run out of tasks, and would poll the sockets only after dozens of turns.
#[derive(Debug)]
pub(super) struct Cooldown {
    over: AtomicBool,
    task: AtomicWaker,
}

impl Cooldown {
    /// Creates a cooldown that is already over.
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { over: AtomicBool::new(true), task: AtomicWaker::new() })
    }

    /// Starts the cooldown. The task of `cx` is woken when it ends.
    pub(super) fn start(self: &Arc<Self>, cx: &Context<'_>) {
        self.over.store(false, Ordering::Relaxed);
        self.task.register(cx.waker());
        let end = Waker::from(self.clone());
        // `yield_now` defers the wake-up until the runtime has polled the sockets.
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&end));
    }

    /// Returns whether the cooldown is over. If it is not, the task of `cx` is woken when it ends.
    pub(super) fn is_over(&self, cx: &Context<'_>) -> bool {
        if self.over.load(Ordering::Acquire) {
            return true;
        }
        // The connection may have moved to another thread in the meantime.
        self.task.register(cx.waker());
        self.over.load(Ordering::Acquire)
    }
}

impl Wake for Cooldown {
    fn wake(self: Arc<Self>) {
        self.over.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// Wraps the server's end of a connection, and throttles reading from it.
pub(super) struct ThrottledStream<S> {
    stream: S,
    source: Source,
    counts: Option<Arc<Counts>>,
    limit: Limit,
    /// Applies in addition to `limit` while the connection is on the busy thread and other clients are
    /// active.
    busy_limit: Limit,
    /// The number of reads by other clients, and when it was last seen to grow.
    others: (u64, Option<Instant>),
    /// Whether input remained at the end of the last turn.
    busy: bool,
    /// Since when the connection has been due to move to another thread.
    since: Option<Instant>,
    /// Whether the connection is on the busy thread.
    moved: bool,
}

impl<S> ThrottledStream<S> {
    pub(super) fn new(stream: S, source: Source, counts: Option<Arc<Counts>>) -> Self {
        Self {
            stream,
            source,
            counts,
            limit: Limit::new(IN_FLIGHT_MAX, PAUSE_MAX),
            busy_limit: Limit::new(BUSY_IN_FLIGHT_MAX, BUSY_PAUSE_MAX),
            others: (0, None),
            busy: false,
            since: None,
            moved: false,
        }
    }

    /// Records whether the connection is busy, and moves it to the matching thread once that state has
    /// persisted.
    fn set_busy(&mut self, busy: bool) {
        self.busy = busy;
        if busy == self.moved {
            self.since = None;
            return;
        }
        let (limit, kind) = if busy { (BUSY_MIN, Kind::Busy) } else { (NOT_BUSY_MIN, Kind::Ordinary) };
        if self.since.get_or_insert_with(Instant::now).elapsed() >= limit {
            (self.moved, self.since) = (busy, None);
            threads::move_to(kind);
        }
    }

    fn others_are_active(&mut self) -> bool {
        let reads = self.counts.as_ref().map_or(0, |counts| counts.ordinary_reads.load(Ordering::Relaxed));
        if reads != self.others.0 {
            self.others = (reads, Some(Instant::now()));
            return true;
        }
        self.others.1.is_some_and(|at| at.elapsed() < ACTIVE_FOR)
    }

    /// Becomes ready when few enough calls are in flight, or when the pause has timed out.
    fn poll_below_limit(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.limit.poll(cx, &self.source, self.counts.as_deref()));
        if self.moved && self.others_are_active() {
            self.busy_limit.poll(cx, &self.source, self.counts.as_deref())
        } else {
            Poll::Ready(())
        }
    }
}

/// Pauses reading at a number of calls in flight, until half of them remain. If the pause times out first,
/// the connection may add half as many calls again.
struct Limit {
    usual: usize,
    pause_max: Duration,
    /// The number of calls in flight at which reading pauses next.
    current: usize,
    /// The timeout of the current pause.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Limit {
    fn new(usual: usize, pause_max: Duration) -> Self {
        Self { usual, pause_max, current: usual, pause: None }
    }

    fn poll(&mut self, cx: &mut Context<'_>, source: &Source, counts: Option<&Counts>) -> Poll<()> {
        let half = self.usual / 2;
        if self.pause.is_none() {
            let in_flight = source.in_flight();
            if in_flight <= half {
                self.current = self.usual;
            }
            if in_flight < self.current {
                return Poll::Ready(());
            }
            if let Some(counts) = counts {
                Counts::add(&counts.paused, 1);
            }
        }
        let pause = self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.pause_max)));
        if source.poll_in_flight_at_most(cx, half).is_pending() {
            ready!(pause.as_mut().poll(cx));
        }
        (self.current, self.pause) = (self.usual.max(source.in_flight() + half), None);
        Poll::Ready(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ThrottledStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if is_over() {
            // No waker is needed: the code that runs the turn schedules the next turn.
            this.set_busy(true);
            return Poll::Pending;
        }
        if this.poll_below_limit(cx).is_pending() {
            return Poll::Pending;
        }
        if !this.busy {
            this.set_busy(false);
            let before = buf.filled().len();
            let read = Pin::new(&mut this.stream).poll_read(cx, buf);
            count_read(buf.filled().len() - before);
            if let Some(counts) = this.counts.as_ref().filter(|_| read.is_ready() && !this.moved) {
                Counts::add(&counts.ordinary_reads, 1);
            }
            return read;
        }
        // Read little at a time, because all requests in one read are accepted, however many they are.
        let len = buf.remaining().min(BUSY_READ_BYTES);
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(len));
        let read = Pin::new(&mut this.stream).poll_read(cx, &mut part);
        let count = part.filled().len();
        buf.advance(count);
        count_read(count);
        if read.is_pending() {
            this.set_busy(false);
        }
        read
    }
}

cairn_client::forward_async_write!(ThrottledStream);

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::fair::InFlight;

    fn guards(source: &Source, count: usize) -> Vec<InFlight> {
        (0..count).map(|_| source.run(InFlight::start)).collect()
    }

    #[tokio::test]
    async fn reading_pauses_at_the_in_flight_limit_and_resumes_at_half() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (source, counts) = (Source::new(None), Arc::new(Counts::default()));
        let mut server = ThrottledStream::new(server, source.clone(), Some(counts.clone()));
        client.write_all(b"one").await.unwrap();
        let mut calls = guards(&source, IN_FLIGHT_MAX - 1);
        assert_eq!(server.read(&mut [0; 8]).await.unwrap(), 3);
        calls.extend(guards(&source, 1));
        client.write_all(b"more").await.unwrap();
        let start = Instant::now();
        assert!(server.read(&mut [0; 8]).now_or_never().is_none(), "too many calls are in flight");
        assert_eq!(counts.paused.load(Ordering::Relaxed), 1);
        let reading = tokio::spawn(async move {
            let count = server.read(&mut [0; 8]).await.unwrap();
            (server, count)
        });
        tokio::task::yield_now().await;
        calls.truncate(IN_FLIGHT_MAX / 2);
        let (mut server, count) = reading.await.unwrap();
        assert_eq!(count, 4);
        // Reading resumes after the maximum pause even if the member never responds.
        calls.extend(guards(&source, IN_FLIGHT_MAX));
        client.write_all(b"ping").await.unwrap();
        assert_eq!(server.read(&mut [0; 8]).await.unwrap(), 4);
        assert!(start.elapsed() >= PAUSE_MAX && counts.paused.load(Ordering::Relaxed) == 2);
    }

    #[tokio::test]
    async fn a_turn_ends_after_some_requests() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let mut server = ThrottledStream::new(server, Source::new(None), None);
        client.write_all(b"12").await.unwrap();
        let mut turn = |requests| {
            run_turn(|| {
                let mut byte = [0];
                assert!(server.read(&mut byte).now_or_never().is_some());
                (0..requests).for_each(|_| count_request());
                (byte, server.read(&mut [0]).now_or_never().is_some())
            })
        };
        assert_eq!(turn(REQUESTS_MAX), ((*b"1", false), true));
        assert_eq!(turn(1), ((*b"2", false), false));
    }

    #[tokio::test]
    async fn a_turn_ends_at_the_byte_limit_without_any_request() {
        let (mut client, server) = tokio::io::duplex(3 * READ_BYTES_MAX);
        let mut server = ThrottledStream::new(server, Source::new(None), None);
        client.write_all(&vec![0; 2 * READ_BYTES_MAX + 1]).await.unwrap();
        let mut turn = || {
            run_turn(|| {
                let mut buffer = [0; 1 << 10];
                std::iter::from_fn(|| server.read(&mut buffer).now_or_never())
                    .map(Result::unwrap)
                    .sum::<usize>()
            })
        };
        let whole = (READ_BYTES_MAX, true);
        assert_eq!([turn(), turn(), turn()], [whole, whole, (1, false)]);
    }

    #[tokio::test]
    async fn other_tasks_run_during_a_cooldown() {
        let cooldown = Cooldown::new();
        let (mut client, mut other) = tokio::io::duplex(1 << 10);
        let served = tokio::spawn(async move { other.read(&mut [0; 8]).await.unwrap() });
        let mut started = false;
        client.write_all(b"hello").await.unwrap();
        poll_fn(|cx| {
            if !std::mem::replace(&mut started, true) {
                assert!(cooldown.is_over(cx));
                cooldown.start(cx);
            }
            if cooldown.is_over(cx) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        assert!(served.is_finished());
    }

    #[tokio::test]
    async fn a_busy_connection_has_a_lower_limit_that_grows_if_the_member_is_slow() {
        let (source, counts) = (Source::new(None), Arc::new(Counts::default()));
        let mut server = ThrottledStream::new((), source.clone(), Some(counts.clone()));
        server.moved = true;
        let mut calls = guards(&source, BUSY_IN_FLIGHT_MAX);
        assert!(
            poll_fn(|cx| server.poll_below_limit(cx)).now_or_never().is_some(),
            "no other client is active"
        );
        let mut other = ThrottledStream::new(tokio::io::repeat(0), Source::new(None), Some(counts.clone()));
        let mut poll = |server: &mut ThrottledStream<()>, cx: &mut Context<'_>| {
            assert!(other.read_u8().now_or_never().is_some());
            server.poll_below_limit(cx)
        };
        let idle = &mut Context::from_waker(Waker::noop());
        let paused = || counts.paused.load(Ordering::Relaxed);
        poll_fn(|cx| poll(&mut server, cx)).await;
        assert_eq!(paused(), 1);
        calls.extend(guards(&source, BUSY_IN_FLIGHT_MAX / 2 - 1));
        assert!(poll(&mut server, idle).is_ready(), "the limit has grown");
        calls.clear();
        assert!(poll(&mut server, idle).is_ready());
        calls.extend(guards(&source, BUSY_IN_FLIGHT_MAX));
        poll_fn(|cx| poll(&mut server, cx)).await;
        assert_eq!(paused(), 2, "the member has caught up, so the usual limit applies");
    }
}
