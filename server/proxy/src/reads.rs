//! Sends reads to a member, and claims the memory of a large response before the proxy receives it.
//!
//! The size is in the response's first bytes. If the memory is not free, the call is cancelled and later repeated, because
//! a waiting response would use up the share that the member gives to the proxy's whole connection.

use std::sync::Arc;
use std::task::{Context, Poll};

use cairn_client::{Pool, convert};
use cairn_net::respond::budget::Budget;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use tonic::Status;
use tonic::body::Body;
use tower::{Service, ServiceExt as _};

/// A client for unary calls that change nothing. A large response has its claim in its extensions, for the listener.
#[derive(Clone, Debug)]
pub(crate) struct Reads {
    pub(crate) pool: Pool,
    pub(crate) budget: Budget,
}

impl Service<Request<Body>> for Reads {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (Self { pool, budget }, (head, body)) = (self.clone(), request.into_parts());
        Box::pin(async move {
            let body = Full::new(body.collect().await?.to_bytes());
            let send = || start(pool.clone(), Request::from_parts(head.clone(), Body::new(body.clone())));
            let timeout = cairn_net::wire::timeout::of(&head.headers);
            let read = budget.read(timeout, send, |started| started.as_ref().map_or(0, |(_, bytes)| *bytes));
            let (started, claim) = read.await.map_err(convert::status)?;
            let (mut response, _) = started?;
            if let Some(claim) = claim {
                response.extensions_mut().insert(Arc::new(claim));
            }
            Ok(response)
        })
    }
}

/// Sends a request. Returns the unchanged response, and the size of its message.
async fn start(pool: Pool, request: Request<Body>) -> Result<(Response<Body>, usize), Status> {
    let (head, mut body) = pool.oneshot(request).await?.into_parts();
    let (mut frames, mut prefix) = (Vec::new(), Vec::new());
    let bytes = loop {
        if let [_, a, b, c, d, ..] = prefix[..] {
            break u32::from_be_bytes([a, b, c, d]) as usize;
        }
        let Some(frame) = body.frame().await.transpose()? else { break 0 };
        prefix.extend(frame.data_ref().into_iter().flatten().take(5));
        frames.push(Ok(frame));
    };
    let body = StreamBody::new(stream::iter(frames).chain(BodyStream::new(body)));
    Ok((Response::from_parts(head, Body::new(body)), bytes))
}
