//! A gRPC client that sends any [`Message`] to one member.

use std::time::Duration;

use cairn_harness::{Error, grpc};
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Status, client::Grpc};

use super::message::{Message, Value};
use super::methods;

/// Exceeds the 7 s after which a server gives up on a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) type Response = Result<Message, Status>;

#[derive(Clone, Debug)]
pub(super) struct Client {
    channel: Channel,
    /// Empty for no token.
    pub(super) token: String,
}

impl Client {
    pub(super) fn new(url: &str) -> Self {
        Self { channel: grpc::endpoint(url).connect_lazy(), token: String::new() }
    }

    pub(super) fn with_token(&self, token: &str) -> Self {
        Self { channel: self.channel.clone(), token: token.to_owned() }
    }

    pub(super) async fn send(&self, method: &str, message: &Message) -> Response {
        let method = methods::find(method);
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let call = async {
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let request = grpc::with_token(message.encode(), &self.token);
            client.unary(request, path.parse().expect("a method's name is a path"), RawCodec).await
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, call).await;
        let bytes = response.map_err(|_| Status::deadline_exceeded("no response"))??.into_inner();
        Message::decode(method.output(), &bytes).map_err(Status::data_loss)
    }

    /// Sends a request with these fields.
    pub(super) async fn call(&self, method: &str, fields: Vec<(&str, Value)>) -> Response {
        self.send(method, &Message::new(methods::find(method).input(), fields)).await
    }

    /// Like [`Self::call`], for a request that must succeed.
    pub(super) async fn must(&self, method: &str, fields: Vec<(&str, Value)>) -> Result<Message, Error> {
        let message = Message::new(methods::find(method).input(), fields);
        let response = self.send(method, &message).await;
        response.map_err(|status| Error::new(format!("{method} {message} failed: {}", status.message())))
    }

    /// Logs in and returns the token.
    pub(super) async fn login(&self, name: &[u8], password: &str) -> Result<String, Status> {
        let fields = vec![("name", name.into()), ("password", password.into())];
        let response = self.with_token("").call("Authenticate", fields).await?;
        Ok(String::from_utf8_lossy(response.bytes("token")).into_owned())
    }
}

/// Passes the bytes of messages through.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, bytes: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&bytes);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}
