//! Peeks at a connection's first bytes to distinguish HTTP/1.1 from HTTP/2, or TLS from plain text.
//!
//! hyper can detect the protocol too, but it waits without a timeout. Here the caller sets the timeout.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

/// The start of every HTTP/2 connection with prior knowledge.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A stream that replays the bytes that were read ahead.
#[derive(Debug)]
pub struct Prefixed<S> {
    ahead: Vec<u8>,
    given: usize,
    stream: S,
}

/// Reads until the bytes either differ from the HTTP/2 preface or match it completely.
pub async fn read<S: AsyncRead + Unpin>(mut stream: S) -> io::Result<Prefixed<S>> {
    let mut ahead = Vec::with_capacity(PREFACE.len());
    while PREFACE.starts_with(&ahead) && ahead.len() < PREFACE.len() {
        let mut bytes = [0; PREFACE.len()];
        let room = PREFACE.len() - ahead.len();
        match stream.read(&mut bytes[..room]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => ahead.extend_from_slice(&bytes[..count]),
        }
    }
    Ok(Prefixed { ahead, given: 0, stream })
}

impl<S: AsyncRead + Unpin> Prefixed<S> {
    /// Reads one byte ahead.
    pub(crate) async fn first_byte(mut stream: S) -> io::Result<Self> {
        let ahead = vec![stream.read_u8().await?];
        Ok(Self { ahead, given: 0, stream })
    }
}

impl<S> Prefixed<S> {
    /// Puts bytes back that were read from `stream`.
    pub fn new(ahead: Vec<u8>, stream: S) -> Self {
        Self { ahead, given: 0, stream }
    }

    /// Returns the bytes that were read ahead.
    pub fn ahead(&self) -> &[u8] {
        &self.ahead
    }

    /// Returns whether the stream starts with the HTTP/2 preface.
    pub fn is_http2(&self) -> bool {
        self.ahead == PREFACE
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Prefixed<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let rest = &this.ahead[this.given..];
        if rest.is_empty() {
            return Pin::new(&mut this.stream).poll_read(cx, buf);
        }
        let count = rest.len().min(buf.remaining());
        buf.put_slice(&rest[..count]);
        this.given += count;
        Poll::Ready(Ok(()))
    }
}

crate::forward_async_write!(Prefixed);
