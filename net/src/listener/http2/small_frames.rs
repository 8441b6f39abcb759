//! Joins a client's small DATA frames and drops its empty ones, before the HTTP/2 library counts them.
//!
//! h2 closes a connection after 100 empty frames in its lifetime, or when too many small frames are unread. Go has
//! neither limit, and its client sends one frame for each lease renewal.
//!
//! Invariant: each stream keeps its bytes and their order, and no data moves past a frame of another kind.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use cairn_client::prefixed::PREFACE;
use tokio::io::{AsyncRead, ReadBuf};

use super::frame::{DATA, Frame, HEADER};

/// h2 counts a frame with a smaller payload against the connection.
const SMALL_BYTES: usize = 256;
/// The frame size that every receiver accepts.
const JOINED_BYTES_MAX: usize = 16 << 10;

/// Wraps the server's end of a connection.
pub(crate) struct JoinedStream<S> {
    stream: S,
    /// The bytes until the next frame's header.
    left: u64,
    /// A frame header that two reads have split. It is complete once `left` is positive.
    held: Vec<u8>,
}

fn is_small(frame: &Frame) -> bool {
    frame.kind == DATA && frame.flags == 0 && frame.length < SMALL_BYTES
}

impl<S> JoinedStream<S> {
    /// Wraps a connection that has not been read yet. Other protocols than HTTP/2 pass through unchanged.
    pub(crate) fn new(stream: S, is_http2: bool) -> Self {
        Self { stream, left: if is_http2 { PREFACE.len() as u64 } else { u64::MAX }, held: Vec::new() }
    }

    /// Rewrites the bytes of one read in place, and returns their new length.
    fn rewrite(&mut self, bytes: &mut [u8]) -> usize {
        let (mut from, mut to) = (0, 0);
        loop {
            let kept = self.left.min((bytes.len() - from) as u64) as usize;
            if from != to {
                bytes.copy_within(from..from + kept, to);
            }
            (from, to, self.left) = (from + kept, to + kept, self.left - kept as u64);
            let Some(first) = Frame::read(&bytes[from..]) else {
                self.held.extend_from_slice(&bytes[from..]);
                return to;
            };
            let run = || small_frames(bytes, from);
            match run().enumerate().last() {
                Some((index, (_, last))) if index > 0 || first.length == 0 => {
                    let joined = join(bytes, run().collect());
                    bytes[to..][..joined.len()].copy_from_slice(&joined);
                    (from, to) = (last.end, to + joined.len());
                }
                _ => self.left = (HEADER + first.length) as u64,
            }
        }
    }
}

/// Returns the stream and the payload of each complete small frame that follows `start` directly.
fn small_frames(bytes: &[u8], start: usize) -> impl Iterator<Item = (u32, Range<usize>)> {
    let (mut at, end) = (start, bytes.len().min(start + JOINED_BYTES_MAX));
    std::iter::from_fn(move || {
        let frame = Frame::read(bytes.get(at..end)?).filter(is_small)?;
        at += HEADER + frame.length;
        (at <= end).then(|| (frame.stream, at - frame.length..at))
    })
}

/// Returns one frame for each stream that has data.
fn join(bytes: &[u8], mut frames: Vec<(u32, Range<usize>)>) -> Vec<u8> {
    frames.retain(|(_, payload)| !payload.is_empty());
    frames.sort_by_key(|(stream, _)| *stream);
    let mut joined = Vec::new();
    for frames in frames.chunk_by(|a, b| a.0 == b.0) {
        let length = frames.iter().map(|(_, payload)| payload.len()).sum();
        Frame { length, kind: DATA, flags: 0, stream: frames[0].0 }.write(&mut joined);
        frames.iter().for_each(|(_, payload)| joined.extend_from_slice(&bytes[payload.clone()]));
    }
    joined
}

impl<S: AsyncRead + Unpin> AsyncRead for JoinedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buf.filled().len());
        while buf.filled().len() == start && buf.remaining() > 0 {
            if this.held.is_empty() {
                ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
                if buf.filled().len() == start {
                    break;
                }
                let len = this.rewrite(&mut buf.filled_mut()[start..]);
                buf.set_filled(start + len);
            } else if this.left > 0 {
                let count = this.held.len().min(buf.remaining());
                buf.put_slice(this.held.drain(..count).as_slice());
                this.left -= count as u64;
            } else {
                let mut rest = [0; HEADER];
                let mut rest = ReadBuf::new(&mut rest[this.held.len()..]);
                ready!(Pin::new(&mut this.stream).poll_read(cx, &mut rest))?;
                if rest.filled().is_empty() {
                    break;
                }
                this.held.extend_from_slice(rest.filled());
                match Frame::read(&this.held) {
                    Some(frame) if is_small(&frame) && frame.length == 0 => this.held.clear(),
                    Some(frame) => this.left = (HEADER + frame.length) as u64,
                    None => {}
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

cairn_client::forward_async_write!(JoinedStream);

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::super::frame::{END_STREAM, HEADERS};
    use super::*;

    fn encode(frames: &[(u8, u8, u32, &str)]) -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        for &(kind, flags, stream, payload) in frames {
            Frame { length: payload.len(), kind, flags, stream }.write(&mut bytes);
            bytes.extend(payload.bytes());
        }
        bytes
    }

    async fn read(input: &[u8], size: usize) -> Vec<u8> {
        let (mut stream, mut part, mut output) = (JoinedStream::new(input, true), vec![0; size], Vec::new());
        while let count @ 1.. = stream.read(&mut part).await.unwrap() {
            output.extend_from_slice(&part[..count]);
        }
        output
    }

    #[tokio::test]
    async fn streams_keep_their_bytes_at_every_size_of_read() {
        let data = |stream, payload| (DATA, 0, stream, payload);
        let (other, end) = ((HEADERS, 0, 3, "H"), (DATA, END_STREAM, 1, ""));
        let input = encode(&[
            data(3, "ab"),
            data(1, "c"),
            data(3, ""),
            data(3, "d"),
            other,
            data(1, ""),
            end,
            data(3, "e"),
        ]);
        assert_eq!(
            read(&input, 999).await,
            encode(&[data(1, "c"), data(3, "abd"), other, end, data(3, "e")])
        );
        for size in 1..input.len() {
            let output = read(&input, size).await;
            let (mut rest, mut streams) = (&output[PREFACE.len()..], [vec![], vec![]]);
            while let Some(frame) = Frame::read(rest) {
                let payload = if frame.length == 0 { b"." } else { &rest[HEADER..][..frame.length] };
                streams[frame.stream as usize / 2].extend_from_slice(payload);
                rest = &rest[HEADER + frame.length..];
            }
            assert_eq!(streams, [&b"c."[..], b"abdHe"], "reads of {size} bytes");
        }
    }
}
