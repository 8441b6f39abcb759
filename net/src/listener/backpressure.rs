//! Stops reading from a client that does not read its responses.
//!
//! The HTTP/2 library responds to each invalid frame, and queues those responses without a bound. Its own
//! remedy is to close a connection after a total number of errors, which also hits well-behaved, long-lived
//! clients. Here the connection stays open, and the client's frames wait in its socket.
//!
//! Invariant: a client that reads is never delayed for longer than its own reading takes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, ReadBuf};

use super::slots::Slot;

/// How much is read from a client while writes to it are blocked.
const READ_BYTES_MAX: usize = 4 << 20;

/// Wraps the server's end of a connection, and stops reading while writes are blocked.
pub(super) struct Backpressure<S> {
    stream: S,
    /// The bytes read since a write first blocked; `None` while writes succeed.
    blocked: Option<usize>,
    /// The reader to wake when a write succeeds.
    reader: Option<Waker>,
    /// Counts the connection for as long as the socket is open, also after an upgrade to a WebSocket.
    _slot: Option<Arc<Slot>>,
}

impl<S> Backpressure<S> {
    pub(super) fn new(stream: S, slot: Option<Arc<Slot>>) -> Self {
        Self { stream, blocked: None, reader: None, _slot: slot }
    }

    fn wrote<T>(&mut self, _: &[io::IoSlice<'_>], written: &Poll<T>) {
        match written {
            Poll::Pending => self.blocked = Some(self.blocked.unwrap_or(0)),
            Poll::Ready(_) => {
                self.blocked = None;
                if let Some(reader) = self.reader.take() {
                    reader.wake();
                }
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Backpressure<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(count) = &mut this.blocked else { return Pin::new(&mut this.stream).poll_read(cx, buf) };
        if *count >= READ_BYTES_MAX {
            this.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        *count += buf.filled().len() - before;
        read
    }
}

cairn_client::forward_async_write!(Backpressure, Self::wrote, |this: &mut Self, cx| Pin::new(
    &mut this.stream
)
.poll_flush(cx));

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn reading_stops_while_the_client_does_not_read() {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let mut server = Backpressure::new(server, None);
        server.write_all(&vec![1; 1 << 20]).await.unwrap();
        assert!(server.write_all(b"more").now_or_never().is_none(), "the client has not read");
        let mut buffer = vec![0; 1 << 20];
        for _ in 0..4 {
            client.write_all(&buffer).await.unwrap();
            server.read_exact(&mut buffer).await.unwrap();
        }
        client.write_all(b"too much").await.unwrap();
        let (mut reader, mut writer) = tokio::io::split(server);
        let mut reading = tokio::spawn(async move { reader.read(&mut [0; 100]).await.unwrap() });
        tokio::task::yield_now().await;
        assert!((&mut reading).now_or_never().is_none());
        client.read_exact(&mut buffer).await.unwrap();
        writer.write_all(b"more").await.unwrap();
        assert_eq!(reading.await.unwrap(), 8);
    }
}
