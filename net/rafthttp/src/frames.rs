//! The framing of a message stream: each message follows its length, a big-endian `u64`.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use cairn_net::peer::MESSAGE_BYTES_MAX;

use crate::message::Message;

const LENGTH_BYTES: usize = 8;

pub(crate) fn encode(message: &impl prost::Message) -> Bytes {
    let mut frame = Vec::with_capacity(LENGTH_BYTES + message.encoded_len());
    frame.put_u64(message.encoded_len() as u64);
    message.encode(&mut frame).expect("a vector grows as needed");
    frame.into()
}

/// Splits the chunks of an HTTP body into messages.
#[derive(Debug, Default)]
pub(crate) struct Frames(BytesMut);

impl Frames {
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.0.extend_from_slice(chunk);
    }

    /// Returns the next message, or `None` if it is not complete yet.
    pub(crate) fn pop(&mut self) -> Result<Option<Bytes>, String> {
        let Some(length) = self.0.first_chunk().copied().map(u64::from_be_bytes) else { return Ok(None) };
        let length = usize::try_from(length)
            .ok()
            .filter(|length| *length <= MESSAGE_BYTES_MAX)
            .ok_or_else(|| format!("a message of {length} bytes exceeds the limit of {MESSAGE_BYTES_MAX}"))?;
        Ok((self.0.len() >= LENGTH_BYTES + length).then(|| {
            self.0.advance(LENGTH_BYTES);
            self.0.split_to(length).freeze()
        }))
    }

    /// Like [`Self::pop`], and decodes the message.
    pub(crate) fn pop_message(&mut self) -> Result<Option<Message>, String> {
        self.pop()?.map(Message::parse).transpose()
    }

    /// Returns the next bytes, which have no length before them.
    pub(crate) fn pop_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.0.first_chunk()?;
        self.0.advance(N);
        Some(bytes)
    }

    /// Returns the bytes after the last message that was taken.
    pub(crate) fn into_rest(self) -> Bytes {
        self.0.freeze()
    }
}
