//! The codec of all tonic servers and clients. It limits nesting ([`nesting`]) and encodes short messages
//! cheaply.
//!
//! tonic's buffer calls `memcpy` for each byte of a varint, and a response header consists of varints. A
//! short message is therefore encoded on the stack and copied once.

use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use prost::{Message, Name};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::nesting;

/// Large enough for a response header and a few numbers.
const SHORT_BYTES_MAX: usize = 96;

/// A codec that encodes `T` and decodes `U`.
pub struct MessageCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for MessageCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Name + Default + 'static> Codec for MessageCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<T: Message, U> Encoder for MessageCodec<T, U> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let len = message.encoded_len();
        out.reserve(len);
        match [0; SHORT_BYTES_MAX].get_mut(..len) {
            Some(short) => {
                message.encode_raw(&mut &mut *short);
                out.put_slice(short);
            }
            None => message.encode_raw(out),
        }
        Ok(())
    }
}

impl<T, U: Name + Default> Decoder for MessageCodec<T, U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        Ok(Some(nesting::decode(message.copy_to_bytes(message.remaining()))?))
    }
}
