//! Lets hyper serve two kinds of HTTP/1 client that Go's server accepts.
//!
//! - A client may close its sending side after the request, as `nc -N` does. hyper would drop the request, or with
//!   its option `half_close` never notice that the client of a watch has left. Here hyper sees the end a little later,
//!   if the request only reads.
//! - A header may continue on an indented line, as certificates from nginx do. Its line ends become spaces.
//!
//! Invariant: a request's body and the bytes of an upgraded connection pass unchanged.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Method;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::slots::{Busy, Slot};

/// How long a response may make no progress after the client has closed its sending side.
const LINGER: Duration = Duration::from_secs(1);

/// Wraps the server's end of a connection.
pub(super) struct LenientStream<S> {
    stream: S,
    /// `None` for HTTP/2, which passes unchanged.
    slot: Option<Arc<Slot>>,
    line: Line,
    /// The end of a header line, whose next byte has not arrived.
    held: Vec<u8>,
    /// Whether a response has not reached the socket completely.
    is_unanswered: bool,
    linger: Option<Pin<Box<Sleep>>>,
}

/// The position in the head of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Line {
    Start,
    Name,
    Value,
}

impl<S> LenientStream<S> {
    pub(super) fn new(stream: S, slot: Option<Arc<Slot>>) -> Self {
        Self { stream, slot, line: Line::Start, held: Vec::new(), is_unanswered: false, linger: None }
    }

    fn wrote<T>(&mut self, _: &[io::IoSlice<'_>], written: &Poll<T>) {
        if let (Some(linger), true) = (&mut self.linger, written.is_ready()) {
            linger.as_mut().reset(tokio::time::Instant::now() + LINGER);
        }
    }
}

/// Marks the start of a request. A client that has left must not write or acquire a lock.
pub(super) fn start_request(slot: Arc<Slot>, method: &Method) -> Busy {
    slot.ends_with_client.store(!method.is_safe(), Ordering::Relaxed);
    slot.busy()
}

/// Joins the folded lines in a part of a head. Returns the number of bytes that are final.
fn unfold(line: &mut Line, bytes: &mut [u8]) -> usize {
    for at in 0..bytes.len() {
        match (*line, &bytes[at..]) {
            (Line::Value, b"\r" | b"\r\n" | b"\n") => return at,
            (Line::Value, [b'\r', b'\n', b' ' | b'\t', ..] | [b'\n', b' ' | b'\t', ..]) => bytes[at] = b' ',
            // The body follows the empty line.
            (Line::Start, [b'\n', ..]) => break,
            (_, [b'\n', ..]) => *line = Line::Start,
            (Line::Name, [b':', ..]) => *line = Line::Value,
            (Line::Start, [byte, ..]) if *byte != b'\r' => *line = Line::Name,
            _ => {}
        }
    }
    bytes.len()
}

impl<S: AsyncRead + Unpin> AsyncRead for LenientStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(slot) = this.slot.as_ref().filter(|slot| !slot.is_upgraded()) else {
            return Pin::new(&mut this.stream).poll_read(cx, buf);
        };
        let start = buf.filled().len();
        while buf.filled().len() == start {
            if buf.remaining() <= this.held.len() {
                this.line = Line::Start;
                buf.put_slice(this.held.drain(..buf.remaining()).as_slice());
                break;
            }
            buf.put_slice(&this.held);
            let read = Pin::new(&mut this.stream).poll_read(cx, buf);
            if buf.filled().len() == start + this.held.len() {
                buf.set_filled(start);
                ready!(read)?;
                if (this.is_unanswered || slot.is_busy()) && !slot.ends_with_client.load(Ordering::Relaxed) {
                    ready!(this.linger.get_or_insert_with(|| Box::pin(sleep(LINGER))).as_mut().poll(cx));
                }
                break;
            }
            this.held.clear();
            this.is_unanswered = true;
            // hyper starts a request as soon as it has the head, so only an idle connection is within a head.
            if slot.is_busy() {
                this.line = Line::Start;
            } else {
                let end = start + unfold(&mut this.line, &mut buf.filled_mut()[start..]);
                this.held.extend_from_slice(&buf.filled()[end..]);
                buf.set_filled(end);
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> LenientStream<S> {
    fn flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        if self.slot.as_ref().is_some_and(|slot| !slot.is_busy()) {
            self.is_unanswered = false;
            if self.linger.take().is_some() {
                cx.waker().wake_by_ref();
            }
        }
        Poll::Ready(Ok(()))
    }
}

cairn_client::forward_async_write!(LenientStream, Self::wrote, Self::flush);

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::AsyncReadExt as _;

    use super::super::slots::{Slots, WhenFull};
    use super::*;
    use crate::fair::Source;

    #[tokio::test]
    async fn only_a_write_ends_at_once_when_its_client_leaves() {
        for (method, ends) in [(Method::GET, false), (Method::POST, true), (Method::PUT, true)] {
            let slot = Slots::new(1, WhenFull::Wait).take(Source::new(None)).await;
            let _busy = start_request(slot.clone(), &method);
            assert_eq!(
                LenientStream::new(&b""[..], Some(slot)).read(&mut [0; 9]).now_or_never().is_some(),
                ends
            );
        }
    }

    #[test]
    fn only_the_head_is_unfolded_wherever_a_read_ends() {
        let (head, body) = ("PUT / HTTP/1.1\r\nA: a\r\n\tb\n c\r\nB: d\r\n\r\n", "x: y\r\n z\r\n");
        for cut in 0..head.len() {
            let (mut line, mut bytes) = (Line::Start, [head, body].concat().into_bytes());
            let done = unfold(&mut line, &mut bytes[..cut]);
            assert_eq!(done + unfold(&mut line, &mut bytes[done..]), bytes.len());
            assert_eq!(bytes, format!("PUT / HTTP/1.1\r\nA: a  \tb  c\r\nB: d\r\n\r\n{body}").as_bytes());
        }
    }
}
