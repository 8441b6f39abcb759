//! The framed protocol, which carries one lane on a connection of its own, at a fraction of the cost of a gRPC stream.
//!
//! The connection starts as an HTTP/1.1 upgrade request with the route. The sender then writes each message as a
//! big-endian 32-bit length and the payload; two lengths stand alone, for a ping and for the end. While input
//! arrives, the receiver regularly responds with one byte, which shows that the connection works.
//!
//! The thread that queues a small batch also writes it, without blocking. This saves a thread switch per message. The
//! peer's task writes large batches, and whatever the socket does not accept at once.
//!
//! Invariant: every write is polled with the waker of the peer's task, so that task resumes a blocked write.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use cairn_client::dial::Stream;
use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::{Instant, timeout};

use super::queue::Lane;
use super::{MESSAGE_BYTES_MAX, PeerConfig};

/// The path of the upgrade request.
pub const PATH: &str = "/cairn/messages";
/// The protocol's name in the `Upgrade` header.
pub(super) const PROTOCOL: &str = "cairn-messages/1";

const HEADER_BYTES: usize = 4;
const PING: u32 = u32::MAX;
/// Distinguishes an orderly end from a crash of the sender.
const END: u32 = u32::MAX - 1;
/// The peer's task writes larger batches, so that they do not delay the node.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// The minimum size of a read.
const READ_BYTES: usize = 64 << 10;
/// A buffer that has held a larger message is freed afterwards.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// The sending end of a connection.
pub(super) struct Sender {
    lane: Arc<Lane>,
    writer: Arc<Writer>,
    acknowledgements: ReadHalf<Stream>,
}

/// The half of a connection that the peer's task shares with the threads that queue messages.
struct Writer {
    output: Mutex<Output>,
    task: AtomicWaker,
}

struct Output {
    stream: WriteHalf<Stream>,
    frames: Vec<u8>,
    /// How many bytes of `frames` are written.
    written: usize,
    task: Waker,
    /// The error of a write on another thread, which the peer's task reports.
    failure: Option<io::Error>,
}

impl Sender {
    /// Makes `stream` the consumer of `lane`, until the sender is dropped.
    pub(super) fn new(stream: Stream, lane: Arc<Lane>) -> Self {
        let (acknowledgements, stream) = tokio::io::split(stream);
        let output =
            Output { stream, frames: Vec::new(), written: 0, task: Waker::noop().clone(), failure: None };
        let writer = Arc::new(Writer { output: Mutex::new(output), task: AtomicWaker::new() });
        let shared = Arc::downgrade(&writer);
        lane.set_consumer(Arc::new(move |lane, bytes| {
            shared.upgrade().inspect(|writer| writer.flush(lane, bytes)).is_some()
        }));
        Self { lane, writer, acknowledgements }
    }

    /// Sends the lane's messages until the connection breaks, and returns the reason.
    pub(super) async fn run(&mut self, config: &PeerConfig) -> io::Error {
        let Self { lane, writer, acknowledgements } = self;
        let write = poll_fn(|cx| match writer.poll_drain(lane, cx) {
            Poll::Ready(Err(error)) => Poll::Ready(error),
            _ => Poll::Pending,
        });
        tokio::select! {
            error = write => error,
            error = keep_alive(writer, acknowledgements, config) => error,
        }
    }

    /// Sends the remaining messages, and waits until the receiver has read them.
    pub(super) async fn close(mut self) -> io::Result<()> {
        poll_fn(|cx| self.writer.poll_drain(&self.lane, cx)).await?;
        self.writer.output().frames.extend_from_slice(&END.to_be_bytes());
        poll_fn(|cx| self.writer.poll_drain(&self.lane, cx)).await?;
        poll_fn(|cx| Pin::new(&mut self.writer.output().stream).poll_shutdown(cx)).await?;
        // Closing a socket with unread input would reset the connection and could discard the messages.
        tokio::io::copy(&mut self.acknowledgements, &mut tokio::io::sink()).await.map(drop)
    }
}

/// Pings a silent receiver, and returns when the receiver has closed the connection or does not respond.
async fn keep_alive(writer: &Writer, input: &mut ReadHalf<Stream>, config: &PeerConfig) -> io::Error {
    let mut bytes = [0; 16];
    loop {
        let mut read = timeout(config.keepalive_interval, input.read(&mut bytes)).await;
        if read.is_err() {
            writer.output().frames.extend_from_slice(&PING.to_be_bytes());
            writer.task.wake();
            read = timeout(config.keepalive_timeout, input.read(&mut bytes)).await;
        }
        match read {
            Ok(Ok(0)) => return io::Error::other("the peer closed the stream"),
            Ok(Ok(_)) => {}
            // The TLS library reports the exit of the peer's process in this way.
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return io::Error::other("the peer closed the stream");
            }
            Ok(Err(error)) => return error,
            Err(_) => return io::Error::other("the peer did not acknowledge a ping"),
        }
    }
}

impl Writer {
    fn output(&self) -> MutexGuard<'_, Output> {
        self.output.lock().expect("no code panics while it holds the output")
    }

    /// Writes the lane's `bytes` of messages on this thread, or wakes the peer's task.
    fn flush(&self, lane: &Lane, bytes: usize) {
        if bytes <= INLINE_BYTES_MAX
            && let Ok(mut output) = self.output.try_lock()
        {
            let task = output.task.clone();
            let Poll::Ready(Err(error)) = output.poll_drain(lane, &mut Context::from_waker(&task)) else {
                return;
            };
            output.failure = Some(error);
        }
        self.task.wake();
    }

    fn poll_drain(&self, lane: &Lane, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.task.register(cx.waker());
        let mut output = self.output();
        output.task.clone_from(cx.waker());
        output.poll_drain(lane, cx)
    }
}

impl Output {
    /// Writes until the lane is empty.
    fn poll_drain(&mut self, lane: &Lane, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Err(error));
        }
        loop {
            while self.written < self.frames.len() {
                match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.frames[self.written..]))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    len => self.written += len,
                }
            }
            self.written = 0;
            self.frames.clear();
            self.frames.shrink_to(KEPT_BYTES_MAX);
            let Some(batch) = lane.take() else { return Pin::new(&mut self.stream).poll_flush(cx) };
            for message in batch {
                let len = u32::try_from(message.len()).expect("the transport limits the size of a message");
                self.frames.extend_from_slice(&len.to_be_bytes());
                self.frames.extend_from_slice(&message);
            }
        }
    }
}

/// The receiving end of a connection.
pub(super) struct Receiver<S> {
    stream: S,
    input: BytesMut,
    acknowledged_at: Instant,
    acknowledge_every: Duration,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Receiver<S> {
    pub(super) fn new(stream: S, config: &PeerConfig) -> Self {
        // The sender pings after a whole interval, so each ping is acknowledged.
        let acknowledge_every = config.keepalive_interval / 2;
        Self { stream, input: BytesMut::new(), acknowledged_at: Instant::now(), acknowledge_every }
    }

    /// Waits for at least one message, and returns all messages that have arrived. Returns `None` at the end.
    pub(super) async fn batch(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        while !self.input.starts_with(&END.to_be_bytes()) {
            if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
                self.input.reserve(READ_BYTES);
            }
            match self.stream.read_buf(&mut self.input).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                // More input is probably waiting, and must not delay the other streams of this thread.
                len if len >= READ_BYTES / 4 => tokio::task::yield_now().await,
                _ => {}
            }
            if self.acknowledged_at.elapsed() >= self.acknowledge_every {
                self.acknowledged_at = Instant::now();
                self.stream.write_all(&[0]).await?;
                self.stream.flush().await?;
            }
            let messages = split_frames(&mut self.input)?;
            if messages.iter().any(|message| message.len() > KEPT_BYTES_MAX) {
                self.input = BytesMut::from(&self.input[..]);
            }
            if !messages.is_empty() {
                return Ok(Some(messages));
            }
        }
        Ok(None)
    }
}

/// Removes the complete frames from `input`, and returns their messages.
fn split_frames(input: &mut BytesMut) -> io::Result<Vec<Bytes>> {
    let mut messages = Vec::new();
    while let Some(header) = input.first_chunk::<HEADER_BYTES>() {
        let len = u32::from_be_bytes(*header);
        if len == END {
            break;
        }
        if len == PING {
            input.advance(HEADER_BYTES);
            continue;
        }
        let len = len as usize;
        if len > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("a message of {len} bytes exceeds the size limit")));
        }
        if input.len() < HEADER_BYTES + len {
            input.reserve(HEADER_BYTES + len - input.len());
            break;
        }
        input.advance(HEADER_BYTES);
        messages.push(input.split_to(len).freeze());
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use cairn_core::types::MemberId;

    use super::*;

    #[test]
    fn frames_are_decoded_wherever_the_input_is_split() {
        let bytes = b"\0\0\0\x01a\xff\xff\xff\xff\0\0\0\0\0\0\0\x03xyz";
        for piece in 1..=bytes.len() {
            let (mut input, mut messages) = (BytesMut::new(), Vec::new());
            for part in bytes.chunks(piece) {
                input.extend_from_slice(part);
                messages.extend(split_frames(&mut input).unwrap());
            }
            assert_eq!(messages, ["a", "", "xyz"]);
            assert!(input.is_empty());
        }
    }

    #[tokio::test]
    async fn a_stream_without_its_end_marker_has_failed() {
        for (bytes, is_orderly) in [(&b"\0\0\0\x01a\xff\xff\xff\xfe"[..], true), (b"\0\0\0\x01a", false)] {
            let mut receiver =
                Receiver::new(tokio::io::join(bytes, tokio::io::sink()), &PeerConfig::new(7, MemberId(1)));
            assert_eq!(receiver.batch().await.unwrap(), Some(vec![Bytes::from("a")]));
            assert_eq!(receiver.batch().await.ok(), is_orderly.then_some(None));
        }
    }

    #[test]
    fn an_oversized_frame_is_rejected_before_its_payload() {
        let header = u32::try_from(MESSAGE_BYTES_MAX + 1).unwrap().to_be_bytes();
        assert!(split_frames(&mut BytesMut::from(&header[..])).is_err());
    }
}
