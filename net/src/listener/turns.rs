//! How much of a connection is read before others have their turn.
//!
//! All connections of a thread share its time. One that sends without a pause gives way after some requests, and is not
//! read on while very many of its calls are unanswered: the rest waits in its own socket, not in the server's memory.
//!
//! Invariant: a connection is read on after [`PAUSE_MAX`] whatever the member does, so that a client's pings and what
//! it says of its windows arrive.

use std::cell::Cell;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::connection_threads::{self, Kind};
use crate::fair::{Counts, Source};

/// The requests that a connection's task takes in before others have their turn.
const REQUESTS_MAX: usize = 32;
/// What is read of a connection before others have their turn. The HTTP/2 library hands out no request until it has
/// read all that is there, and of a client that sends without a pause there is always more.
const READ_BYTES_MAX: usize = 16 << 10;
/// What is read at once of a connection whose turns end before it has nothing more: few small requests.
const BUSY_READ_BYTES: usize = 2 << 10;
/// Unanswered calls of one connection that stop its reading. It goes on with half of them.
const UNANSWERED_MAX: usize = 1000;
/// How long a connection always has more before it moves to the thread of such ones, and how long it then has to be without
/// before it moves back.
const BUSY_MIN: Duration = Duration::from_millis(20);
const RESTED_MIN: Duration = Duration::from_secs(1);
/// The longest time that a connection is not read because of them.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The same two limits for a connection that never rests: the writes of other clients wait in the log behind its calls.
/// The pause is short, so that such a client still gets many writes into each sync of a slow disk.
const BUSY_UNANSWERED_MAX: usize = 96;
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(2);
/// How long after their last request other clients count as active.
const ACTIVE_FOR: Duration = Duration::from_millis(50);

thread_local! {
    /// The requests that the connection whose task runs here may still take in.
    static LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
    /// Whether calls of it wait to begin.
    static WAITING: Cell<bool> = const { Cell::new(false) };
    /// The bytes that it may still read.
    static UNREAD: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Runs a connection's task for one turn; also whether it has taken in all that it may.
pub(super) fn take<T>(work: impl FnOnce() -> T) -> (T, bool) {
    LEFT.set(REQUESTS_MAX);
    UNREAD.set(READ_BYTES_MAX);
    let (done, left) = crate::panics::finally(work, || {
        WAITING.set(false);
        LEFT.replace(usize::MAX).min(UNREAD.replace(usize::MAX))
    });
    (done, left == 0)
}

/// Counts a request of the connection whose turn it is.
pub(super) fn count_request() {
    LEFT.set(LEFT.get().saturating_sub(1));
}

/// Notes how many calls of the connection whose turn it is wait to begin. While any does, nothing more is read.
pub(super) fn set_waiting(calls: usize) {
    WAITING.set(calls > 0);
}

/// Whether the connection whose turn it is has to wait for the next one before it reads on.
pub(super) fn is_over() -> bool {
    LEFT.get() == 0 || UNREAD.get() == 0 || WAITING.get()
}

fn count_read(bytes: usize) {
    UNREAD.set(UNREAD.get().saturating_sub(bytes));
}

/// The time between two turns of a busy connection, in which all others that are ready have theirs, those included whose
/// sockets are.
///
/// Answers wake its task all the time. Were it polled for each, the runtime would never run out of tasks, and would look
/// at the sockets only after dozens of turns.
#[derive(Debug)]
pub(super) struct Rest {
    over: AtomicBool,
    task: AtomicWaker,
}

impl Rest {
    /// One that is over.
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { over: AtomicBool::new(true), task: AtomicWaker::new() })
    }

    /// Begins one for the task of `cx`, which is woken at its end.
    pub(super) fn begin(self: &Arc<Self>, cx: &Context<'_>) {
        self.over.store(false, Ordering::Relaxed);
        self.task.register(cx.waker());
        let end = Waker::from(self.clone());
        // The runtime keeps the waker until it has looked at the sockets.
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&end));
    }

    /// Whether it is over; if not, its end wakes the task of `cx`.
    pub(super) fn is_over(&self, cx: &Context<'_>) -> bool {
        if self.over.load(Ordering::Acquire) {
            return true;
        }
        // The connection may have moved to another thread meanwhile.
        self.task.register(cx.waker());
        self.over.load(Ordering::Acquire)
    }
}

impl Wake for Rest {
    fn wake(self: Arc<Self>) {
        self.over.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// The server's end of a connection.
pub(super) struct InTurn<S> {
    stream: S,
    source: Source,
    counts: Option<Arc<Counts>>,
    limit: Limit,
    /// Applies as well while it is on the thread of busy ones and other clients are active.
    busy_limit: Limit,
    /// The count of their reads, and when it was last seen to grow.
    others: (u64, Option<Instant>),
    /// More was there when its last turn ended.
    busy: bool,
    /// Since when this is as it is; kept while it may move to another thread.
    since: Option<Instant>,
    /// It has moved to the thread of busy ones.
    moved: bool,
}

impl<S> InTurn<S> {
    pub(super) fn new(stream: S, source: Source, counts: Option<Arc<Counts>>) -> Self {
        Self {
            stream,
            source,
            counts,
            limit: Limit::new(UNANSWERED_MAX, PAUSE_MAX),
            busy_limit: Limit::new(BUSY_UNANSWERED_MAX, BUSY_PAUSE_MAX),
            others: (0, None),
            busy: false,
            since: None,
            moved: false,
        }
    }

    /// Notes whether more is there than a turn takes in. A connection that stays as it is belongs among its like.
    fn note(&mut self, busy: bool) {
        if self.busy != busy {
            (self.busy, self.since) = (busy, None);
        }
        if busy != self.moved {
            let limit = if busy { BUSY_MIN } else { RESTED_MIN };
            if self.since.get_or_insert_with(Instant::now).elapsed() >= limit {
                (self.moved, self.since) = (busy, None);
                connection_threads::belongs(if busy { Kind::Busy } else { Kind::Ordinary });
            }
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

    /// Ready when the member has answered enough, or has been waited for long enough.
    fn poll_answered(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.limit.poll(cx, &self.source, self.counts.as_deref()));
        if self.moved && self.others_are_active() {
            self.busy_limit.poll(cx, &self.source, self.counts.as_deref())
        } else {
            Poll::Ready(())
        }
    }
}

/// Stops the reading of a connection at a number of unanswered calls, until half of them are left. If that takes too
/// long, the connection may add half as many again.
struct Limit {
    usual: usize,
    pause_max: Duration,
    /// Unanswered calls at which reading stops.
    current: usize,
    /// Reading has stopped, until then at the latest.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Limit {
    fn new(usual: usize, pause_max: Duration) -> Self {
        Self { usual, pause_max, current: usual, pause: None }
    }

    fn poll(&mut self, cx: &mut Context<'_>, source: &Source, counts: Option<&Counts>) -> Poll<()> {
        let half = self.usual / 2;
        if self.pause.is_none() {
            let taken = source.taken();
            if taken <= half {
                self.current = self.usual;
            }
            if taken < self.current {
                return Poll::Ready(());
            }
            if let Some(counts) = counts {
                Counts::add(&counts.paused, 1);
            }
        }
        let pause = self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.pause_max)));
        if source.poll_taken(cx, half).is_pending() {
            ready!(pause.as_mut().poll(cx));
        }
        (self.current, self.pause) = (self.usual.max(source.taken() + half), None);
        Poll::Ready(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InTurn<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if is_over() {
            // Whoever runs the turn has it followed by another one.
            this.note(true);
            return Poll::Pending;
        }
        if this.poll_answered(cx).is_pending() {
            return Poll::Pending;
        }
        if !this.busy {
            if this.moved {
                this.note(false);
            }
            let before = buf.filled().len();
            let read = Pin::new(&mut this.stream).poll_read(cx, buf);
            count_read(buf.filled().len() - before);
            if let Some(counts) = this.counts.as_ref().filter(|_| read.is_ready() && !this.moved) {
                Counts::add(&counts.ordinary_reads, 1);
            }
            return read;
        }
        // All requests that are read at once are taken in, however many they are.
        let len = buf.remaining().min(BUSY_READ_BYTES);
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(len));
        let read = Pin::new(&mut this.stream).poll_read(cx, &mut part);
        let count = part.filled().len();
        buf.advance(count);
        count_read(count);
        if read.is_pending() {
            this.note(false);
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InTurn<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::fair::Place;

    fn places(source: &Source, count: usize) -> Vec<Place> {
        (0..count).map(|_| source.run(Place::take)).collect()
    }

    #[tokio::test]
    async fn a_connection_with_many_unanswered_calls_is_read_when_half_are_answered() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (source, counts) = (Source::new(None), Arc::new(Counts::default()));
        let mut server = InTurn::new(server, source.clone(), Some(counts.clone()));
        client.write_all(b"one").await.unwrap();
        let mut unanswered = places(&source, UNANSWERED_MAX - 1);
        assert_eq!(server.read(&mut [0; 8]).await.unwrap(), 3);
        unanswered.extend(places(&source, 1));
        client.write_all(b"more").await.unwrap();
        let begin = Instant::now();
        assert!(server.read(&mut [0; 8]).now_or_never().is_none(), "too many are unanswered");
        assert_eq!(counts.paused.load(Ordering::Relaxed), 1);
        let reading = tokio::spawn(async move {
            let count = server.read(&mut [0; 8]).await.unwrap();
            (server, count)
        });
        tokio::task::yield_now().await;
        unanswered.truncate(UNANSWERED_MAX / 2);
        let (mut server, count) = reading.await.unwrap();
        assert_eq!(count, 4);
        // Whatever the member does, the connection is not left alone for long.
        unanswered.extend(places(&source, UNANSWERED_MAX));
        client.write_all(b"ping").await.unwrap();
        assert_eq!(server.read(&mut [0; 8]).await.unwrap(), 4);
        assert!(begin.elapsed() >= PAUSE_MAX && counts.paused.load(Ordering::Relaxed) == 2);
    }

    #[tokio::test]
    async fn a_turn_ends_after_some_requests() {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let mut server = InTurn::new(server, Source::new(None), None);
        client.write_all(b"12").await.unwrap();
        let mut turn = |requests| {
            take(|| {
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
    async fn a_turn_ends_after_some_bytes_though_no_request_was_handed_out() {
        let (mut client, server) = tokio::io::duplex(3 * READ_BYTES_MAX);
        let mut server = InTurn::new(server, Source::new(None), None);
        client.write_all(&vec![0; 2 * READ_BYTES_MAX + 1]).await.unwrap();
        let mut turn = || {
            take(|| {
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
    async fn others_have_their_turn_while_one_rests() {
        let rest = Rest::new();
        let (mut client, mut other) = tokio::io::duplex(1 << 10);
        let served = tokio::spawn(async move { other.read(&mut [0; 8]).await.unwrap() });
        let mut began = false;
        client.write_all(b"hello").await.unwrap();
        poll_fn(|cx| {
            if !std::mem::replace(&mut began, true) {
                assert!(rest.is_over(cx));
                rest.begin(cx);
            }
            if rest.is_over(cx) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        assert!(served.is_finished());
    }

    #[tokio::test]
    async fn a_busy_connection_pauses_sooner_and_may_ask_more_of_a_slow_member() {
        let (source, counts) = (Source::new(None), Arc::new(Counts::default()));
        let mut server = InTurn::new((), source.clone(), Some(counts.clone()));
        server.moved = true;
        let mut unanswered = places(&source, BUSY_UNANSWERED_MAX);
        assert!(poll_fn(|cx| server.poll_answered(cx)).now_or_never().is_some(), "it is the only client");
        let mut other = InTurn::new(tokio::io::repeat(0), Source::new(None), Some(counts.clone()));
        let mut poll = |server: &mut InTurn<()>, cx: &mut Context<'_>| {
            assert!(other.read_u8().now_or_never().is_some());
            server.poll_answered(cx)
        };
        let idle = &mut Context::from_waker(Waker::noop());
        let paused = || counts.paused.load(Ordering::Relaxed);
        poll_fn(|cx| poll(&mut server, cx)).await;
        assert_eq!(paused(), 1);
        unanswered.extend(places(&source, BUSY_UNANSWERED_MAX / 2 - 1));
        assert!(poll(&mut server, idle).is_ready(), "the limit has grown");
        unanswered.clear();
        assert!(poll(&mut server, idle).is_ready());
        unanswered.extend(places(&source, BUSY_UNANSWERED_MAX));
        poll_fn(|cx| poll(&mut server, cx)).await;
        assert_eq!(paused(), 2, "the member has caught up, so the usual limit applies");
    }
}
