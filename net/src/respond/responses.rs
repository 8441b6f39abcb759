//! The encoded responses of a call: protobuf messages with gRPC's prefix, in chunks of any size.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, stream};
use prost::Message;
use tonic::Status;

use super::budget::{Claim, UNCLAIMED_BYTES_MAX};
use super::framing::{PREFIX_BYTES, put_prefix};
use super::row_frames::RowFrames;

/// etcd's limit on the size of a response.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;
/// The ready messages of a stream share a chunk until it has this size.
const CHUNK_BYTES: usize = 32 << 10;

/// The responses of a call, as a stream of bytes.
pub(crate) struct Responses {
    pub(super) content: Content,
    /// The memory of large responses.
    claim: Option<Claim>,
}

pub(super) enum Content {
    /// One message. It is empty once it has been taken.
    Message(Bytes),
    /// One message, whose values are still being read.
    Rows(Box<RowFrames>),
    Stream(BoxStream<'static, Result<Chunk, Status>>),
}

/// Bytes of a stream, and the number of messages that start in them.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    pub(crate) messages: usize,
}

impl Responses {
    /// Encodes the only response of a call.
    ///
    /// # Errors
    /// The message exceeds etcd's limit.
    pub(crate) fn of_message(message: &impl Message) -> Result<Self, Status> {
        let mut bytes = Vec::new();
        append(&mut bytes, message)?;
        Ok(Self { content: Content::Message(bytes.into()), claim: None })
    }

    /// Like [`Self::of_message`], for a large range.
    pub(crate) fn of_rows(frames: Box<RowFrames>) -> Result<Self, Status> {
        check_len(frames.message_len())?;
        Ok(Self { content: Content::Rows(frames), claim: None })
    }

    /// Encodes the messages of a stream.
    pub(crate) fn of_stream<M: Message>(
        messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
    ) -> Self {
        let (mut messages, mut failure) = (Box::pin(messages.fuse()), None);
        Self::of_chunks(stream::poll_fn(move |context| {
            let (mut bytes, mut count) = (Vec::new(), 0);
            while bytes.len() < CHUNK_BYTES
                && failure.is_none()
                && let Poll::Ready(Some(message)) = messages.poll_next_unpin(context)
            {
                failure = message.and_then(|message| append(&mut bytes, &message)).err();
                count += usize::from(failure.is_none());
            }
            match count {
                0 if failure.is_some() || messages.is_done() => Poll::Ready(failure.take().map(Err)),
                0 => Poll::Pending,
                _ => Poll::Ready(Some(Ok(Chunk { bytes: bytes.into(), messages: count }))),
            }
        }))
    }

    /// Wraps a stream that has encoded its messages itself. An error ends it, and must follow a whole message.
    pub(crate) fn of_chunks(chunks: impl Stream<Item = Result<Chunk, Status>> + Send + 'static) -> Self {
        Self { content: Content::Stream(chunks.boxed()), claim: None }
    }

    /// Keeps memory claimed until the responses have been sent.
    pub(crate) fn with_claim(self, claim: impl Into<Option<Claim>>) -> Self {
        Self { claim: claim.into(), ..self }
    }

    /// Takes the claim, which the wire must keep until the responses have been sent.
    pub(crate) fn take_claim(&mut self) -> Option<Claim> {
        self.claim.take()
    }

    /// Like [`Self::take_claim`], but releases the memory that a single message took before it was encoded.
    pub(crate) fn take_claim_of_encoding(&mut self) -> Option<Claim> {
        let mut claim = self.claim.take()?;
        Some(if let Content::Message(bytes) = &self.content { claim.split(bytes.len()) } else { claim })
    }

    /// Returns whether the responses are one message that needs no claim.
    pub(crate) fn is_small(&self) -> bool {
        matches!(&self.content, Content::Message(bytes) if bytes.len() <= UNCLAIMED_BYTES_MAX)
    }

    /// Returns whether the chunks hold their own claims.
    pub(crate) fn claims_its_chunks(&self) -> bool {
        matches!(self.content, Content::Rows(_))
    }
}

impl Stream for Responses {
    type Item = Result<Bytes, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match &mut self.get_mut().content {
            Content::Message(bytes) => Poll::Ready((!bytes.is_empty()).then(|| Ok(std::mem::take(bytes)))),
            Content::Rows(frames) => frames.poll_next(context).map_err(Status::from),
            Content::Stream(chunks) => chunks.poll_next_unpin(context).map_ok(|chunk| chunk.bytes),
        }
    }
}

/// Appends a message with its prefix. A `BytesMut` would call `memcpy` for each byte of a number.
fn append(out: &mut Vec<u8>, message: &impl Message) -> Result<(), Status> {
    let len = message.encoded_len();
    check_len(len)?;
    out.reserve(PREFIX_BYTES + len);
    put_prefix(out, len as u32);
    message.encode_raw(out);
    Ok(())
}

fn check_len(len: usize) -> Result<(), Status> {
    if len <= MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let text = format!("grpc: trying to send message larger than max ({len} vs. {MESSAGE_BYTES_MAX})");
    Err(Status::resource_exhausted(text))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_response_of_two_gibibytes_is_rejected() {
        assert!(check_len(2_147_483_647).is_ok());
        let status = check_len(2_147_483_648).unwrap_err();
        let text = "grpc: trying to send message larger than max (2147483648 vs. 2147483647)";
        assert_eq!((status.code(), status.message()), (tonic::Code::ResourceExhausted, text));
    }

    #[test]
    fn ready_messages_share_a_chunk_and_precede_an_error() {
        let mut responses =
            Responses::of_stream(stream::iter([Ok(1_u32), Ok(2), Err(Status::aborted("end"))]));
        let mut next = || responses.next().now_or_never().unwrap().unwrap();
        assert_eq!(next().unwrap(), b"\0\0\0\0\x02\x08\x01\0\0\0\0\x02\x08\x02"[..]);
        assert_eq!(next().unwrap_err().message(), "end");
    }
}
