//! Enforces the minimum interval between a client's pings, as grpc-go's server does. An early ping is a
//! strike, and more than two strikes close the connection with GOAWAY (ENHANCE_YOUR_CALM).
//!
//! hyper's HTTP/2 server has no hook for this, so this wrapper follows the frame headers in both directions
//! and skips the payloads. It changes and delays nothing, except that it appends the GOAWAY frame to hyper's
//! output.
//!
//! Invariant: a response between two pings resets the strikes, so a client that is being served is never
//! disconnected for its keepalive pings.

use std::collections::HashSet;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use cairn_client::prefixed::PREFACE;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frame::{self, Frame, Frames};

/// The number of strikes that are tolerated.
const STRIKES_MAX: u32 = 2;
/// The minimum ping interval of a client without open streams.
const MIN_TIME_WITHOUT_STREAMS: Duration = Duration::from_secs(2 * 60 * 60);

const ENHANCE_YOUR_CALM: u32 = 0xb;
const DEBUG_DATA: &[u8] = b"too_many_pings";

/// The strike counter, independent of sockets and clocks.
#[derive(Debug)]
struct Strikes {
    min_time: Duration,
    count: u32,
    /// The server has sent headers or data since the last ping.
    served: bool,
    last_ping: Option<Instant>,
    open: HashSet<u32>,
    last_stream: u32,
}

impl Strikes {
    fn new(min_time: Duration) -> Self {
        let open = HashSet::new();
        Self { min_time, count: 0, served: false, last_ping: None, open, last_stream: 0 }
    }

    /// Records a frame from the client. Returns true if it is a ping that exceeds the limit.
    fn record_received(&mut self, frame: Frame, now: impl FnOnce() -> Instant) -> bool {
        match frame.kind {
            frame::PING if frame.flags & frame::ACK == 0 => return self.ping(now()),
            frame::HEADERS if frame.stream > self.last_stream => {
                self.last_stream = frame.stream;
                self.open.insert(frame.stream);
            }
            frame::RST_STREAM => {
                self.open.remove(&frame.stream);
            }
            _ => {}
        }
        false
    }

    /// Records a frame from the server.
    fn record_sent(&mut self, frame: Frame) {
        let serves = matches!(frame.kind, frame::HEADERS | frame::DATA);
        self.served |= serves;
        if frame.kind == frame::RST_STREAM || serves && frame.flags & frame::END_STREAM != 0 {
            self.open.remove(&frame.stream);
        }
    }

    fn ping(&mut self, now: Instant) -> bool {
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.served) {
            self.count = 0;
            return false;
        }
        let min_time = if self.open.is_empty() { MIN_TIME_WITHOUT_STREAMS } else { self.min_time };
        self.count += u32::from(last.is_some_and(|last| now < last + min_time));
        self.count > STRIKES_MAX
    }

    fn goaway(&self) -> Vec<u8> {
        let mut payload = self.last_stream.to_be_bytes().to_vec();
        payload.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
        payload.extend_from_slice(DEBUG_DATA);
        let header = Frame { length: payload.len(), kind: frame::GOAWAY, flags: 0, stream: 0 };
        let mut bytes = Vec::new();
        header.write(&mut bytes);
        bytes.append(&mut payload);
        bytes
    }
}

#[derive(Debug)]
struct Tracker {
    strikes: Strikes,
    received: Frames,
    sent: Frames,
    /// The GOAWAY frame once the limit is exceeded, and how many of its bytes have been written.
    goaway: Option<(Vec<u8>, usize)>,
}

impl Tracker {
    fn record_received(&mut self, bytes: &[u8]) {
        let (strikes, goaway) = (&mut self.strikes, &mut self.goaway);
        self.received.walk(bytes, |frame| {
            if strikes.record_received(frame, Instant::now) && goaway.is_none() {
                crate::refusals::connection("client", "too many pings", crate::refusals::current_client());
                tracing::warn!(target: cairn_client::observed::OMITTED, "got too many pings from the client, closing the connection");
                *goaway = Some((strikes.goaway(), 0));
            }
        });
    }

    fn record_sent(&mut self, bytes: &[u8]) {
        let strikes = &mut self.strikes;
        self.sent.walk(bytes, |frame| strikes.record_sent(frame));
    }
}

/// Wraps the server's end of a connection, and closes it if the client pings too often.
pub(crate) struct PingLimited<S> {
    stream: S,
    tracker: Option<Box<Tracker>>,
}

impl<S> PingLimited<S> {
    /// Wraps a connection that has not been read yet. Without a `min_time`, pings are not limited.
    pub(crate) fn new(stream: S, min_time: Option<Duration>) -> Self {
        let tracker = min_time.map(|min_time| {
            let (strikes, received) = (Strikes::new(min_time), Frames::after(PREFACE.len()));
            Box::new(Tracker { strikes, received, sent: Frames::after(0), goaway: None })
        });
        Self { stream, tracker }
    }
}

impl<S: AsyncWrite + Unpin> PingLimited<S> {
    fn wrote(&mut self, parts: &[io::IoSlice<'_>], written: &Poll<io::Result<usize>>) {
        let (Some(tracker), &Poll::Ready(Ok(mut left))) = (&mut self.tracker, written) else { return };
        for part in parts {
            let written = left.min(part.len());
            tracker.record_sent(&part[..written]);
            left -= written;
        }
    }

    /// hyper flushes after it has written all its frames, including the acknowledgement of the last ping.
    fn flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_goaway(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Writes a pending GOAWAY at the next frame boundary, and then fails the connection.
    fn poll_goaway(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(tracker) = &mut self.tracker else { return Poll::Ready(Ok(())) };
        if !tracker.sent.is_between_frames() {
            return Poll::Ready(Ok(()));
        }
        let Some((bytes, written)) = &mut tracker.goaway else { return Poll::Ready(Ok(())) };
        while *written < bytes.len() {
            *written += ready!(Pin::new(&mut self.stream).poll_write(cx, &bytes[*written..]))?;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client pinged too often")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PingLimited<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        if let Some(tracker) = &mut this.tracker {
            tracker.record_received(&buf.filled()[before..]);
        }
        read
    }
}

cairn_client::forward_async_write!(PingLimited, Self::wrote, Self::flush);

#[cfg(test)]
mod tests {
    use super::*;

    const PING: Frame = Frame { length: 8, kind: frame::PING, flags: 0, stream: 0 };
    const MIN_TIME: Duration = Duration::from_secs(5);

    fn headers(stream: u32, flags: u8) -> Frame {
        Frame { length: 1, kind: frame::HEADERS, flags, stream }
    }

    /// Returns how many pings at this interval it takes to exceed the limit.
    fn pings_until_goaway(strikes: &mut Strikes, interval: Duration) -> Option<u32> {
        let mut now = Instant::now();
        (1..=20).find(|_| {
            now += interval;
            strikes.record_received(PING, || now)
        })
    }

    #[test]
    fn the_fourth_early_ping_is_too_many() {
        let mut idle = Strikes::new(MIN_TIME);
        assert_eq!(pings_until_goaway(&mut idle, Duration::from_secs(60)), Some(4), "without streams");
        let mut idle = Strikes::new(MIN_TIME);
        assert_eq!(pings_until_goaway(&mut idle, MIN_TIME_WITHOUT_STREAMS), None);
        let mut busy = Strikes::new(MIN_TIME);
        busy.record_received(headers(1, frame::END_STREAM), Instant::now);
        assert_eq!(pings_until_goaway(&mut busy, MIN_TIME), None, "a stream is open");
        let mut busy = Strikes::new(MIN_TIME);
        busy.record_received(headers(1, 0), Instant::now);
        assert_eq!(pings_until_goaway(&mut busy, MIN_TIME - Duration::from_millis(1)), Some(4));
    }

    #[test]
    fn responses_and_acknowledgements_are_not_strikes() {
        let mut strikes = Strikes::new(MIN_TIME);
        let now = Instant::now();
        for stream in (1..40).step_by(2) {
            strikes.record_received(headers(stream, 0), || now);
            strikes.record_sent(headers(stream, frame::END_STREAM));
            assert!(!strikes.record_received(PING, || now), "a client that is served");
        }
        let acknowledged = Frame { flags: frame::ACK, ..PING };
        assert!((0..20).all(|_| !strikes.record_received(acknowledged, || now)));
        assert!(strikes.open.is_empty());
    }

    #[test]
    fn resets_of_either_side_close_a_stream() {
        let reset = |stream| Frame { length: 4, kind: frame::RST_STREAM, flags: 0, stream };
        let mut strikes = Strikes::new(MIN_TIME);
        for stream in [1, 3] {
            strikes.record_received(headers(stream, 0), Instant::now);
        }
        // The client's trailers do not open a stream.
        strikes.record_received(headers(1, frame::END_STREAM), Instant::now);
        strikes.record_received(reset(1), Instant::now);
        strikes.record_sent(reset(3));
        strikes.record_sent(reset(3));
        assert!(strikes.open.is_empty());
        assert_eq!(pings_until_goaway(&mut strikes, MIN_TIME), Some(4));
        assert_eq!(strikes.goaway(), b"\0\0\x16\x07\0\0\0\0\0\0\0\0\x03\0\0\0\x0btoo_many_pings");
    }
}
