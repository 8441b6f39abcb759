//! A call to the API whose responses are read as JSON.

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use bytes::Bytes;
use cairn_client::method::Method;
use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use http::request::Parts;
use prost_reflect::MethodDescriptor;
use tokio::time::timeout_at;
use tonic::transport::server::TcpConnectInfo;

use super::json::{self, Requests};
use super::metadata;
use crate::api::{Api, deadline_exceeded};
use crate::fair::Source;
use crate::head::{Connection, Head, Options};
use crate::http_response::Failure;
use crate::respond::Responses;
use crate::respond::budget::Claim;
use crate::wire::messages::{Messages, check_len};

/// Converting a message to JSON takes about this many times its size: the decoded fields, and their base64
/// form.
const JSON_COPIES: usize = 3;

/// A call whose responses are being read.
pub(super) struct Call {
    method: MethodDescriptor,
    responses: Messages<Responses>,
    /// When a stream must end. The API enforces a timeout only until the responses begin.
    deadline: Option<Instant>,
    /// The memory claim of a large response.
    claim: Option<Arc<Claim>>,
}

impl Call {
    /// Starts a call with a fixed list of requests.
    pub(super) async fn start(
        api: &Api,
        method: Method,
        requests: Requests,
        head: &Parts,
    ) -> Result<Self, Failure> {
        // A watch lasts as long as the client reads it, so its request stream must stay open.
        let requests = match method {
            Method::Watch => stream::iter(requests).chain(stream::pending()).boxed(),
            _ => stream::iter(requests).boxed(),
        };
        Self::open(api, method, requests, head).await
    }

    /// Starts a call whose encoded requests may still arrive.
    pub(super) async fn open(
        api: &Api,
        method: Method,
        requests: BoxStream<'static, Vec<u8>>,
        head: &Parts,
    ) -> Result<Self, Failure> {
        let (metadata, timeout) = metadata::of_request(&head.headers)?;
        let address = head.extensions.get().and_then(TcpConnectInfo::remote_addr);
        // As in etcd, the gateway identifies users only by token.
        let connection = Connection { address, certificate: None, source: Source::current() };
        let (arrived, options) = (Instant::now(), Options::new(&metadata, timeout, false));
        let head = Head { method, connection: &connection, metadata: &metadata, arrived, options };
        let bytes_max = api.message_bytes_max();
        let requests =
            requests.map(move |request| Ok(check_len(request.len(), bytes_max).map(|()| request.into())?));
        let mut responses = api.call(&head, requests).await?;
        let method = json::descriptor(method);
        Ok(Self {
            deadline: timeout.filter(|_| method.is_server_streaming()).map(|timeout| arrived + timeout),
            claim: responses.take_claim().map(Arc::new),
            responses: Messages::new(responses, usize::MAX, false),
            method,
        })
    }

    /// Returns the memory claim, which the caller must keep until the responses are sent.
    pub(super) fn claim(&self) -> Option<Arc<Claim>> {
        self.claim.clone()
    }

    /// Returns the next response as JSON, or `None` after the last response.
    pub(super) async fn next(&mut self) -> Result<Option<String>, Failure> {
        let next = match self.deadline {
            None => self.responses.next().await,
            // `timeout_at` alone would never end a stream that always has a response ready.
            Some(at) if at <= Instant::now() => return Err(deadline_exceeded().into()),
            Some(at) => {
                timeout_at(at.into(), self.responses.next()).await.map_err(|_| deadline_exceeded())?
            }
        };
        let Some(message) = next.transpose()? else { return Ok(None) };
        let _more = self.claim.as_ref().map(|claim| claim.more(JSON_COPIES * message.len()));
        json::write(&self.method, &message).map(Some)
    }

    /// Converts the responses, starting with `first`, into a body with one line per response.
    pub(super) fn into_lines(self, first: Option<String>) -> Body {
        let line = |message: String| Bytes::from(result(&message) + "\n");
        let first = stream::iter(first.map(|message| Ok::<_, std::io::Error>(line(message))));
        let rest = stream::unfold(Some(self), move |call| async move {
            let mut call = call?;
            match call.next().await {
                Ok(Some(message)) => Some((Ok(line(message)), Some(call))),
                Ok(None) => None,
                Err(failure) => Some((Ok(Bytes::from(failure.line())), None)),
            }
        });
        Body::from_stream(first.chain(rest))
    }
}

/// Wraps a response of a stream.
pub(super) fn result(message: &str) -> String {
    format!("{{\"result\":{message}}}")
}
