//! Splits a stream of bytes into gRPC's messages. The errors have grpc-go's codes and texts.
//!
//! Invariant: a message is within the limit both as it arrives and unpacked, and no byte of a larger one is kept.

use std::io::Read as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use cairn_client::method::Kind;
use cairn_core::error::Error;
use flate2::bufread::MultiGzDecoder;
use futures::{Stream, StreamExt as _};
use tonic::{Code, Status};

use crate::convert;
use crate::respond::framing::PREFIX_BYTES;

/// Why a message cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum MessageError {
    #[error("grpc: received message larger than max ({len} vs. {max})")]
    TooLarge { len: usize, max: usize },
    #[error("grpc: received message after decompression larger than max {max}")]
    TooLargeUnpacked { max: usize },
    #[error("grpc: Decompressor is not installed for grpc-encoding {0:?}")]
    UnknownEncoding(String),
    #[error("grpc: compressed flag set with identity or empty encoding")]
    NoEncoding,
    #[error("grpc: received unexpected payload format {0}")]
    UnknownFlag(u8),
    #[error("grpc: failed to read decompressed data: {0}")]
    Undecodable(std::io::Error),
    #[error("unexpected EOF")]
    CutOff(Code),
}

impl From<MessageError> for Status {
    fn from(error: MessageError) -> Self {
        let text = error.to_string();
        match error {
            MessageError::TooLarge { .. } | MessageError::TooLargeUnpacked { .. } => {
                convert::caused_by(Self::resource_exhausted(text), Error::RequestTooLarge)
            }
            MessageError::UnknownEncoding(_) => Self::unimplemented(text),
            MessageError::NoEncoding | MessageError::UnknownFlag(_) | MessageError::Undecodable(_) => {
                Self::internal(text)
            }
            MessageError::CutOff(code) => Self::new(code, text),
        }
    }
}

/// Checks the size of a message.
pub(super) fn check_len(len: usize, max: usize) -> Result<(), MessageError> {
    if len <= max { Ok(()) } else { Err(MessageError::TooLarge { len, max }) }
}

/// The messages in a stream of chunks, without their prefixes. The stream ends after its first error.
#[derive(Debug)]
pub(super) struct Messages<S> {
    /// `None` after the end.
    chunks: Option<S>,
    /// The rest of the last chunk.
    unread: Bytes,
    /// The start of a message that no single chunk contains, with its prefix.
    partial: Vec<u8>,
    bytes_max: usize,
    is_gzip: bool,
    /// The code for a message that is cut off.
    cut_off: Code,
}

impl<S: Stream<Item = Result<Bytes, Status>> + Unpin> Messages<S> {
    pub(super) fn new(chunks: S, bytes_max: usize, is_gzip: bool) -> Self {
        Self {
            chunks: Some(chunks),
            unread: Bytes::new(),
            partial: Vec::new(),
            bytes_max,
            is_gzip,
            cut_off: Code::Unknown,
        }
    }

    /// Reads the requests of a method of this kind.
    pub(super) fn of_kind(self, kind: Kind) -> Self {
        if kind == Kind::Bidirectional { Self { cut_off: Code::Internal, ..self } } else { self }
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(framed) = self.take_framed()? {
                return Poll::Ready(Ok(Some(self.unpack(framed)?)));
            }
            let Some(chunks) = &mut self.chunks else { return Poll::Ready(Ok(None)) };
            match ready!(chunks.poll_next_unpin(context)) {
                Some(chunk) => self.unread = chunk?,
                // grpc-go takes the start of a prefix for the end.
                None if self.partial.len() < PREFIX_BYTES => return Poll::Ready(Ok(None)),
                None => return Poll::Ready(Err(MessageError::CutOff(self.cut_off).into())),
            }
        }
    }

    /// Takes the next message with its prefix. It is copied only if it spans chunks.
    fn take_framed(&mut self) -> Result<Option<Bytes>, MessageError> {
        if self.partial.is_empty()
            && let Some(len) = self.framed_len(&self.unread)?.filter(|len| *len <= self.unread.len())
        {
            return Ok(Some(self.unread.split_to(len)));
        }
        while !self.unread.is_empty() {
            let missing = self.framed_len(&self.partial)?.unwrap_or(PREFIX_BYTES) - self.partial.len();
            self.partial.reserve_exact(missing);
            self.partial.extend_from_slice(&self.unread.split_to(missing.min(self.unread.len())));
            if self.framed_len(&self.partial)? == Some(self.partial.len()) {
                return Ok(Some(std::mem::take(&mut self.partial).into()));
            }
        }
        Ok(None)
    }

    /// Returns the length of the message that `bytes` start with, including its prefix, if that prefix is complete.
    fn framed_len(&self, bytes: &[u8]) -> Result<Option<usize>, MessageError> {
        let Some([_, len @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let len = u32::from_be_bytes(*len) as usize;
        check_len(len, self.bytes_max).map(|()| Some(PREFIX_BYTES + len))
    }

    fn unpack(&self, mut framed: Bytes) -> Result<Bytes, MessageError> {
        let flag = framed[0];
        framed.advance(PREFIX_BYTES);
        match flag {
            0 => Ok(framed),
            1 if self.is_gzip => {
                let (mut message, max) = (Vec::new(), self.bytes_max);
                let mut unpacked = MultiGzDecoder::new(&framed[..]).take((max as u64).saturating_add(1));
                let len = unpacked.read_to_end(&mut message).map_err(MessageError::Undecodable)?;
                if len <= max { Ok(message.into()) } else { Err(MessageError::TooLargeUnpacked { max }) }
            }
            1 => Err(MessageError::NoEncoding),
            _ => Err(MessageError::UnknownFlag(flag)),
        }
    }
}

impl<S: Stream<Item = Result<Bytes, Status>> + Unpin> Stream for Messages<S> {
    type Item = Result<Bytes, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let next = ready!(this.poll_message(context)).transpose();
        if !matches!(next, Some(Ok(_))) {
            (this.chunks, this.unread, this.partial) = Default::default();
        }
        Poll::Ready(next)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, stream};

    use super::*;
    use crate::wire::grpc::pack;

    /// Reads `input` in chunks of every size, which must all give the same messages.
    fn read(input: &[u8], is_gzip: bool) -> Vec<Result<Bytes, (Code, String)>> {
        let in_chunks = |size| {
            let chunks = stream::iter(input.chunks(size).map(|chunk| Ok(Bytes::copy_from_slice(chunk))));
            let messages = Messages::new(chunks, 50, is_gzip)
                .map(|message| message.map_err(|status| (status.code(), status.message().to_owned())));
            messages.collect::<Vec<_>>().now_or_never().unwrap()
        };
        let whole = in_chunks(input.len());
        (1..input.len()).for_each(|size| assert_eq!(in_chunks(size), whole, "chunks of {size}"));
        whole
    }

    #[test]
    fn messages_do_not_depend_on_the_chunks() {
        let input = [&b"\0\0\0\0\x03abc\0\0\0\0\0"[..], &pack(&[b'x'; 50]), b"\0\0\0\0\x01z\0\0"].concat();
        assert_eq!(
            read(&input, true),
            [&b"abc"[..], b"", &[b'x'; 50], b"z"].map(|it| Ok(it.to_vec().into()))
        );
    }

    #[test]
    fn an_error_ends_the_messages() {
        let (too_large, internal) = (Code::ResourceExhausted, Code::Internal);
        for (bad, is_gzip, code, text) in [
            (&b"\0\0\0\0\x33"[..], false, too_large, "grpc: received message larger than max (51 vs. 50)"),
            (
                &pack(&[0; 51]),
                true,
                too_large,
                "grpc: received message after decompression larger than max 50",
            ),
            (&pack(b"a"), false, internal, "grpc: compressed flag set with identity or empty encoding"),
            (b"\x07\0\0\0\0", true, internal, "grpc: received unexpected payload format 7"),
            (b"\0\0\0\0\x20ab", false, Code::Unknown, "unexpected EOF"),
        ] {
            let input = [b"\0\0\0\0\x01a", bad, b"\0\0\0\0\x01b"].concat();
            assert_eq!(read(&input, is_gzip), [Ok("a".into()), Err((code, text.to_owned()))]);
        }
    }
}
