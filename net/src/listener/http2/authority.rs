//! Repairs an invalid `:authority` header before the HTTP/2 library sees it.
//!
//! For commands that address one endpoint (`endpoint status`, `snapshot save`), Debian's etcdctl 3.4.23 sends
//! the endpoint as given, `http://host:port`, as the authority. Go servers accept that, but h2 resets the
//! stream. The first request of a connection decides what happens: if its authority is valid, all bytes pass
//! through unchanged; otherwise every header block is decoded and re-encoded.
//!
//! Other frames and the order of frames never change. Until a block has been rewritten, protocol violations
//! are passed on for h2 to reject.
//!
//! Invariant: once one block is rewritten, all are, so h2's dynamic table stays empty and our table mirrors
//! the client's.

#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use cairn_client::prefixed::PREFACE;
use http::uri::Authority;
use tokio::io::{AsyncRead, ReadBuf};

use super::frame::{self, END_STREAM, Frame, HEADERS};
use super::hpack::{self, DecodeError, Field};

/// The maximum size of a header block, both encoded (with its frame headers) and decoded. This is grpc-go's
/// limit, and just below the largest possible frame. Tests use a smaller limit, because they split such
/// blocks at every byte.
const BLOCK_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { (16 << 20) - 64 };
/// The frame size that every receiver accepts. No larger frame is written.
const FRAME_BYTES_MAX: usize = 16 << 10;
const READ_BYTES: usize = 8 << 10;

const CONTINUATION: u8 = 0x9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Replaces an authority that cannot be repaired.
const UNKNOWN: &str = "localhost";

/// Why a connection whose headers are rewritten must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum RewriteError {
    #[error("a header block exceeds {BLOCK_BYTES_MAX} bytes")]
    TooLarge,
    #[error("a header block is interrupted by another frame")]
    Interrupted,
    #[error("padding or priority is larger than its frame")]
    Padding,
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// Returns the repaired authority, or `None` if it is already valid.
fn repair(authority: &[u8]) -> Option<Bytes> {
    if Authority::try_from(authority).is_ok() {
        return None;
    }
    let text = std::str::from_utf8(authority).unwrap_or_default();
    let text = text.split_once("://").map_or(text, |(_, rest)| rest);
    let text = text.split(['/', '?', '#']).next().unwrap_or_default();
    let repaired = if Authority::try_from(text).is_ok() { text } else { UNKNOWN };
    Some(Bytes::copy_from_slice(repaired.as_bytes()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// No header block has been seen yet.
    Undecided,
    Passing,
    Rewriting,
}

#[derive(Debug)]
enum Position {
    /// Within the preface or a frame that passes through, with this many bytes left.
    Opaque(usize),
    /// Within a frame header, which starts at this offset in `held`.
    FrameHeader(usize),
    /// Within a frame of a header block, which ends at this offset in `held`.
    BlockFrame(Frame, usize),
}

/// Transforms the client's bytes into the bytes for h2, without doing any I/O.
#[derive(Debug)]
struct Rewriter {
    mode: Mode,
    at: Position,
    decoder: hpack::Decoder,
    /// The incomplete frame header, or the original frames of the incomplete block.
    held: Vec<u8>,
    /// The stream whose block is in `held`.
    stream: Option<u32>,
}

impl Rewriter {
    fn new() -> Self {
        Self {
            mode: Mode::Undecided,
            at: Position::Opaque(PREFACE.len()),
            decoder: hpack::Decoder::default(),
            held: Vec::new(),
            stream: None,
        }
    }

    /// Consumes `input` and appends to `output`. Returns the number of bytes consumed. It stops after each
    /// rewritten block, which bounds the size of `output`.
    fn take(&mut self, input: &[u8], output: &mut Vec<u8>) -> Result<usize, RewriteError> {
        let mut rest = input;
        let mut written = false;
        while !rest.is_empty() && !written {
            if self.mode == Mode::Passing {
                output.extend_from_slice(rest);
                return Ok(input.len());
            }
            match self.step(&mut rest, output) {
                Ok(block) => written = block,
                Err(_) if self.mode == Mode::Undecided => self.pass(output),
                Err(error) => return Err(error),
            }
        }
        Ok(input.len() - rest.len())
    }

    fn pass(&mut self, output: &mut Vec<u8>) {
        output.append(&mut self.held);
        self.mode = Mode::Passing;
    }

    /// Advances to the end of `rest` or of the current part of a frame. Returns whether it wrote a header
    /// block.
    fn step(&mut self, rest: &mut &[u8], output: &mut Vec<u8>) -> Result<bool, RewriteError> {
        match self.at {
            Position::Opaque(left) => {
                let count = left.min(rest.len());
                output.extend_from_slice(split(rest, count));
                self.at =
                    if count == left { Position::FrameHeader(0) } else { Position::Opaque(left - count) };
            }
            Position::FrameHeader(start) => {
                let count = (start + frame::HEADER - self.held.len()).min(rest.len());
                self.held.extend_from_slice(split(rest, count));
                if self.held.len() == start + frame::HEADER {
                    return self.frame(start, output);
                }
            }
            Position::BlockFrame(frame, end) => {
                let count = (end - self.held.len()).min(rest.len());
                self.held.extend_from_slice(split(rest, count));
                if self.held.len() == end {
                    return self.block_frame(frame, output);
                }
            }
        }
        Ok(false)
    }

    /// Handles the complete frame header at offset `start` of `held`.
    fn frame(&mut self, start: usize, output: &mut Vec<u8>) -> Result<bool, RewriteError> {
        let frame = Frame::read(&self.held[start..]).expect("the caller saw a whole frame header");
        match self.stream {
            Some(stream) if frame.kind != CONTINUATION || frame.stream != stream => {
                return Err(RewriteError::Interrupted);
            }
            None if frame.kind != HEADERS => {
                output.append(&mut self.held);
                self.at = Position::Opaque(frame.length);
                return Ok(false);
            }
            _ => self.stream = Some(frame.stream),
        }
        let end = start + frame::HEADER + frame.length;
        // Frame headers count too, which also bounds a sequence of empty frames.
        if end > BLOCK_BYTES_MAX {
            return Err(RewriteError::TooLarge);
        }
        self.at = Position::BlockFrame(frame, end);
        // A frame without a payload is already complete.
        if frame.length == 0 { self.block_frame(frame, output) } else { Ok(false) }
    }

    /// Handles `last`, a complete frame of a header block at the end of `held`.
    fn block_frame(&mut self, last: Frame, output: &mut Vec<u8>) -> Result<bool, RewriteError> {
        if last.flags & END_HEADERS == 0 {
            self.at = Position::FrameHeader(self.held.len());
            return Ok(false);
        }
        self.at = Position::FrameHeader(0);
        let mut block = Vec::with_capacity(self.held.len());
        let (mut frames, mut flags) = (self.held.as_slice(), 0);
        while let Some(frame) = Frame::read(frames) {
            let (whole, rest) = frames.split_at(frame::HEADER + frame.length);
            block.extend_from_slice(fragment(frame, &whole[frame::HEADER..])?);
            if frame.kind == HEADERS {
                flags = frame.flags;
            }
            frames = rest;
        }
        let mut fields = self.decoder.decode(&block, BLOCK_BYTES_MAX)?;
        let mut repaired = false;
        for field in fields.iter_mut().filter(|field| field.name == ":authority") {
            if let Some(authority) = repair(&field.value) {
                field.value = authority;
                repaired = true;
            }
        }
        if self.mode == Mode::Undecided && !repaired {
            self.pass(output);
            return Ok(false);
        }
        self.mode = Mode::Rewriting;
        self.held.clear();
        self.stream = None;
        write_block(&fields, flags & END_STREAM, last.stream, output);
        Ok(true)
    }
}

/// Splits the first `count` bytes off `rest`.
fn split<'a>(rest: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, left) = rest.split_at(count);
    *rest = left;
    taken
}

fn write_block(fields: &[Field], flags: u8, stream: u32, output: &mut Vec<u8>) {
    let mut block = Vec::new();
    fields.iter().for_each(|field| hpack::encode(field, &mut block));
    let (mut kind, mut flags, mut rest) = (HEADERS, flags, block.as_slice());
    loop {
        let length = rest.len().min(FRAME_BYTES_MAX);
        let fragment = split(&mut rest, length);
        if rest.is_empty() {
            flags |= END_HEADERS;
        }
        Frame { length: fragment.len(), kind, flags, stream }.write(output);
        output.extend_from_slice(fragment);
        if rest.is_empty() {
            return;
        }
        (kind, flags) = (CONTINUATION, 0);
    }
}

/// Returns the header block fragment in the payload of `frame`.
fn fragment(frame: Frame, payload: &[u8]) -> Result<&[u8], RewriteError> {
    if frame.kind != HEADERS {
        return Ok(payload);
    }
    let (mut start, mut end) = (0, payload.len());
    if frame.flags & PADDED != 0 {
        let padding = usize::from(*payload.first().ok_or(RewriteError::Padding)?);
        start = 1;
        end = end.checked_sub(padding).ok_or(RewriteError::Padding)?;
    }
    if frame.flags & PRIORITY != 0 {
        start += 5;
    }
    payload.get(start..end).ok_or(RewriteError::Padding)
}

/// Wraps the server's end of an HTTP/2 connection, and repairs the authorities that are read from it.
pub(crate) struct RepairedStream<S> {
    stream: S,
    /// `None` once the bytes pass through unchanged.
    rewrite: Option<Box<Rewrite>>,
}

struct Rewrite {
    rewriter: Rewriter,
    /// Bytes read from the stream. The rewriter has consumed `taken` of them.
    input: Vec<u8>,
    taken: usize,
    /// The rewriter's output. The reader has received `given` bytes of it.
    output: Vec<u8>,
    given: usize,
}

impl<S> RepairedStream<S> {
    /// Wraps a connection that has not been read yet. Other protocols than HTTP/2 pass through unchanged.
    pub(crate) fn new(stream: S, is_http2: bool) -> Self {
        let rewrite = || {
            let (input, output) = (Vec::new(), Vec::new());
            Box::new(Rewrite { rewriter: Rewriter::new(), input, taken: 0, output, given: 0 })
        };
        Self { stream, rewrite: is_http2.then(rewrite) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RepairedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while let Some(rewrite) = &mut this.rewrite {
            let ready = &rewrite.output[rewrite.given..];
            if !ready.is_empty() {
                let count = ready.len().min(buf.remaining());
                buf.put_slice(&ready[..count]);
                rewrite.given += count;
                return Poll::Ready(Ok(()));
            }
            rewrite.output.clear();
            rewrite.given = 0;
            if rewrite.taken == rewrite.input.len() {
                if rewrite.rewriter.mode == Mode::Passing {
                    this.rewrite = None;
                    break;
                }
                rewrite.input.resize(READ_BYTES, 0);
                rewrite.taken = READ_BYTES;
                let mut read = ReadBuf::new(&mut rewrite.input);
                ready!(Pin::new(&mut this.stream).poll_read(cx, &mut read))?;
                let count = read.filled().len();
                rewrite.input.truncate(count);
                rewrite.taken = 0;
                if count == 0 {
                    return Poll::Ready(Ok(()));
                }
            }
            let Rewrite { rewriter, input, taken, output, .. } = rewrite.as_mut();
            let broken = |error| io::Error::new(io::ErrorKind::InvalidData, error);
            *taken += rewriter.take(&input[*taken..], output).map_err(broken)?;
        }
        Pin::new(&mut this.stream).poll_read(cx, buf)
    }
}

cairn_client::forward_async_write!(RepairedStream);
