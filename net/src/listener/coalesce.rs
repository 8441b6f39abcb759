//! Coalesces everything that a connection sends in one turn into a single write.
//!
//! The HTTP/2 library flushes after each response of 256 bytes or more. Ten small reads on one connection
//! would take ten system calls, a quarter of their CPU time. Here writes and flushes only buffer bytes, and
//! [`CoalescedStream::flush`] sends them.
//!
//! Invariant: the connection's task calls `flush` before it waits. At most [`BUFFERED_BYTES_MAX`] are
//! buffered; a write beyond that is sent immediately, together with the buffered bytes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Room for three HTTP/2 frames of the usual 16 KiB, so that a large response takes one system call per four
/// frames.
const BUFFERED_BYTES_MAX: usize = 56 << 10;
/// A buffer above this capacity is freed when it is empty at the end of a turn, because most connections are
/// idle.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// A stream that coalesces writes. Clones share the stream.
pub(super) struct CoalescedStream<S>(Arc<Mutex<BufferedStream<S>>>);

struct BufferedStream<S> {
    stream: S,
    /// If false, writes pass through unbuffered.
    coalesces: bool,
    bytes: Vec<u8>,
    /// How many of `bytes` have been sent.
    sent: usize,
    /// Whether the stream has accepted bytes since its last flush. A TLS stream buffers them.
    unflushed: bool,
    /// The error of a failed flush, which the next read or write returns.
    failed: Option<io::Error>,
}

impl<S> Clone for CoalescedStream<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncWrite + Unpin> CoalescedStream<S> {
    /// Wraps a stream. Only HTTP/2 is coalesced: an HTTP/1.1 connection writes once per response anyway, and
    /// may leave its task when it is upgraded to a WebSocket.
    pub(super) fn new(stream: S, is_http2: bool) -> Self {
        Self(Arc::new(Mutex::new(BufferedStream {
            stream,
            coalesces: is_http2,
            bytes: Vec::new(),
            sent: 0,
            unflushed: false,
            failed: None,
        })))
    }

    /// Sends the buffered bytes.
    pub(super) fn flush(&self, context: &mut Context<'_>) {
        let mut buffered = self.buffered();
        if buffered.failed.is_none()
            && let Poll::Ready(Err(error)) = buffered.flush(context)
        {
            buffered.failed = Some(error);
            context.waker().wake_by_ref();
        }
    }

    /// Poisoning is ignored: only the connection's task locks the mutex, and a panic ends that task.
    fn buffered(&self) -> MutexGuard<'_, BufferedStream<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S> BufferedStream<S> {
    fn check(&self) -> io::Result<()> {
        self.failed.as_ref().map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error.to_string())))
    }
}

impl<S: AsyncWrite + Unpin> BufferedStream<S> {
    /// Sends the buffered bytes, and flushes the underlying stream.
    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.bytes.is_empty() {
            ready!(self.send(context, &[]))?;
        }
        if self.bytes.capacity() > KEPT_BYTES_MAX {
            self.bytes = Vec::new();
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the buffered bytes, followed by as much of `more` as the stream accepts. Returns how much of
    /// `more` was sent.
    fn send(&mut self, context: &mut Context<'_>, more: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        loop {
            let buffered = &self.bytes[self.sent..];
            let stream = Pin::new(&mut self.stream);
            // A plain write uses `send`, which skips the kernel's checks for files.
            let len = ready!(match more {
                [] => stream.poll_write(context, buffered),
                _ => stream.poll_write_vectored(context, &[&[IoSlice::new(buffered)], more].concat()),
            })?;
            if len == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unflushed = true;
            if let Some(sent) = len.checked_sub(buffered.len()) {
                self.bytes.clear();
                self.sent = 0;
                return Poll::Ready(Ok(sent));
            }
            self.sent += len;
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        buffered.check()?;
        Pin::new(&mut buffered.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.buffered();
        if !buffered.coalesces {
            return Pin::new(&mut buffered.stream).poll_write_vectored(context, slices);
        }
        buffered.check()?;
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        while buffered.bytes.len() + len > BUFFERED_BYTES_MAX {
            let sent = ready!(buffered.send(context, slices))?;
            // The write may have ended exactly at the end of the buffered bytes.
            if sent > 0 || len == 0 {
                return Poll::Ready(Ok(sent));
            }
        }
        if buffered.bytes.len() + len > KEPT_BYTES_MAX {
            let room = BUFFERED_BYTES_MAX - buffered.bytes.len();
            buffered.bytes.reserve_exact(room);
        }
        slices.iter().for_each(|slice| buffered.bytes.extend_from_slice(slice));
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing while coalescing, because [`CoalescedStream::flush`] sends the bytes.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.buffered();
        if buffered.coalesces {
            Poll::Ready(Ok(()))
        } else {
            Pin::new(&mut buffered.stream).poll_flush(context)
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.buffered();
        if !buffered.bytes.is_empty() {
            ready!(buffered.send(context, &[]))?;
        }
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, duplex};

    use super::*;

    async fn flush(stream: &CoalescedStream<impl AsyncWrite + Unpin>) {
        poll_fn(|context| {
            stream.flush(context);
            if stream.buffered().bytes.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    #[tokio::test]
    async fn small_writes_are_sent_by_a_flush_or_with_a_large_write() {
        let (near, mut far) = duplex(1 << 20);
        let mut stream = CoalescedStream::new(near, true);
        stream.write_all(b"one ").await.unwrap();
        AsyncWriteExt::flush(&mut stream).await.unwrap();
        stream.write_all(b"two ").await.unwrap();
        let mut got = vec![0; 8];
        assert!(tokio::time::timeout(std::time::Duration::ZERO, far.read_exact(&mut got)).await.is_err());
        flush(&stream.clone()).await;
        far.read_exact(&mut got).await.unwrap();
        assert_eq!(got, b"one two ");
        stream.write_all(b"short").await.unwrap();
        stream.write_all(&[7; 2 * BUFFERED_BYTES_MAX]).await.unwrap();
        flush(&stream.clone()).await;
        let mut got = vec![0; 5 + 2 * BUFFERED_BYTES_MAX];
        far.read_exact(&mut got).await.unwrap();
        assert!(got.starts_with(b"short") && got[5..].iter().all(|byte| *byte == 7));
    }

    #[tokio::test]
    async fn short_writes_lose_and_duplicate_nothing() {
        let (near, mut far) = duplex(100);
        let stream = CoalescedStream::new(near, true);
        let bytes: Vec<u8> = (0..200_000_u32).map(|number| (number % 251) as u8).collect();
        let sent = bytes.clone();
        let writer = tokio::spawn(async move {
            let mut stream = stream;
            for (number, part) in sent.chunks(777).enumerate() {
                stream.write_all(part).await.unwrap();
                if number % 5 == 0 {
                    flush(&stream.clone()).await;
                }
            }
            stream.shutdown().await.unwrap();
        });
        let mut got = Vec::new();
        far.read_to_end(&mut got).await.unwrap();
        writer.await.unwrap();
        assert!(got == bytes, "{} of {} bytes", got.len(), bytes.len());
    }

    #[tokio::test]
    async fn other_protocols_are_not_buffered() {
        let (near, mut far) = duplex(100);
        CoalescedStream::new(near, false).write_all(b"at once").await.unwrap();
        let mut got = [0; 7];
        far.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"at once");
    }

    /// TLS accepts bytes that the socket has no room for, and sends them when it is flushed.
    #[tokio::test]
    async fn a_stream_with_its_own_buffer_is_flushed_until_the_socket_has_everything() {
        for len in [1000, 2 * BUFFERED_BYTES_MAX] {
            let (near, mut far) = duplex(100);
            let mut stream = CoalescedStream::new(BufWriter::with_capacity(2 * len, near), true);
            stream.write_all(&vec![7; len]).await.unwrap();
            let mut received = 0;
            while received < len {
                flush(&stream).await;
                let read = far.read(&mut [0; 100]).now_or_never();
                received += read.expect("the rest of the response is sent").unwrap();
                tokio::task::yield_now().await;
            }
        }
    }
}
