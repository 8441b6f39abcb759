//! The codec of the generated gRPC code: tonic's, with a cheaper way to encode short messages.
//!
//! tonic's buffer calls `memcpy` for each byte of a number, and a response header consists of numbers. So a short
//! message is encoded on the stack and copied once.

use std::marker::PhantomData;

use bytes::BufMut;
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// Enough for a response header and a few numbers.
const SHORT_BYTES_MAX: usize = 96;

/// Sends `T` and receives `U`.
pub(crate) struct MessageCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for MessageCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for MessageCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Self;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstDecoder::default()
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
