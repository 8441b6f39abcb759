//! A gRPC client that sends any [`Message`] to one member.

use std::time::Duration;

use cairn_harness::{Error, grpc};
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use prost_reflect::MethodDescriptor;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Status, client::Grpc};

use super::message::{Message, Value};
use super::methods;

/// The outcome of a request.
pub type Response = Result<Message, Status>;

/// A connection to one member. It sends each request once.
#[derive(Clone, Debug)]
pub struct Client {
    /// The connection, for streams.
    pub channel: Channel,
    /// Empty for no token.
    pub token: String,
    timeout: Duration,
}

impl Client {
    /// Creates a client that connects on its first request. Must be called within a runtime.
    pub fn new(url: &str, timeout: Duration) -> Self {
        Self { channel: grpc::endpoint(url).connect_lazy(), token: String::new(), timeout }
    }

    /// Returns a client on the same connection with another token.
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: token.to_owned(), ..self.clone() }
    }

    /// Sends a request.
    pub async fn send(&self, request: &Message) -> Response {
        let method = methods::find(request.method());
        let bytes = self.exchange(method, request.encode()).await?;
        Message::decode(method.output(), &bytes).map_err(Status::data_loss)
    }

    /// Sends a request, and returns the response in its generated type.
    pub async fn send_for<T: prost::Message + Default>(&self, request: &Message) -> Result<T, Status> {
        self.send_encoded(request.method(), request.encode()).await
    }

    /// Like [`Self::send_for`], for an encoded request. `method` is as for [`methods::find`].
    pub async fn send_encoded<T: prost::Message + Default>(
        &self,
        method: &str,
        request: Vec<u8>,
    ) -> Result<T, Status> {
        let bytes = self.exchange(methods::find(method), request).await?;
        T::decode(bytes).map_err(|error| Status::data_loss(error.to_string()))
    }

    /// Sends a request with these fields.
    pub async fn call(&self, method: &str, fields: Vec<(&str, Value)>) -> Response {
        self.send(&Message::request(method, fields)).await
    }

    /// Like [`Self::call`], for a request that must succeed.
    pub async fn must(&self, method: &str, fields: Vec<(&str, Value)>) -> Result<Message, Error> {
        must(&async |request| self.send(&request).await, method, fields).await
    }

    /// Logs in and returns the token.
    pub async fn login(&self, name: &str, password: &str) -> Result<String, Status> {
        let fields = vec![("name", name.into()), ("password", password.into())];
        let response = self.with_token("").call("Authenticate", fields).await?;
        Ok(String::from_utf8_lossy(response.bytes("token")).into_owned())
    }

    async fn exchange(&self, method: &MethodDescriptor, request: Vec<u8>) -> Result<Bytes, Status> {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let call = async {
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let request = grpc::with_token(request, &self.token);
            client.unary(request, path.parse().expect("a method's name is a path"), RawCodec).await
        };
        let response = tokio::time::timeout(self.timeout, call).await;
        Ok(response.map_err(|_| Status::deadline_exceeded("no response"))??.into_inner())
    }
}

/// Passes a request that must succeed to `send`.
pub(super) async fn must(
    send: &impl AsyncFn(Message) -> Response,
    method: &str,
    fields: Vec<(&str, Value)>,
) -> Result<Message, Error> {
    let request = Message::request(method, fields);
    let response = send(request.clone()).await;
    response.map_err(|status| Error::new(format!("{method} {request} failed: {}", status.message())))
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
