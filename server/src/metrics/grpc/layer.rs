//! Counts the calls of the gRPC proxy, as a tower layer around its services.
//!
//! A call counts as handled when its status appears in the headers or trailers. If the client goes away
//! first, the call counts as `Canceled`, as in etcd. The proxy forwards most messages without reading them, so they are counted
//! from the length prefixes in both bodies.
//!
//! Invariant: every started call is counted as handled exactly once.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use cairn_client::method::Method;
use cairn_net::respond::CallMetrics as _;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body::{Body, Frame, SizeHint};
use tonic::Code;
use tonic::service::Routes;
use tower::{Layer, Service};

use super::GrpcMetrics;

/// A tower layer that counts the calls and messages of the services that it wraps.
#[derive(Clone, Debug)]
pub(crate) struct GrpcMetricsLayer {
    metrics: Arc<GrpcMetrics>,
}

impl GrpcMetricsLayer {
    pub(in crate::metrics) fn new(metrics: Arc<GrpcMetrics>) -> Self {
        Self { metrics }
    }

    /// Wraps all of `routes` in the layer.
    pub(crate) fn around(self, mut routes: Routes) -> Routes {
        let inner = std::mem::take(routes.axum_router_mut());
        *routes.axum_router_mut() = inner.layer(self);
        routes.prepare()
    }
}

impl<S> Layer<S> for GrpcMetricsLayer {
    type Service = GrpcMetricsService<S>;
    fn layer(&self, inner: S) -> Self::Service {
        GrpcMetricsService { inner, metrics: self.metrics.clone() }
    }
}

/// A service wrapped by [`GrpcMetricsLayer`].
#[derive(Clone, Debug)]
pub(crate) struct GrpcMetricsService<S> {
    inner: S,
    metrics: Arc<GrpcMetrics>,
}

impl<S, In, Out> Service<Request<In>> for GrpcMetricsService<S>
where
    S: Service<Request<CountedBody<In>>, Response = Response<Out>>,
    S::Future: Send + 'static,
    Out: Body + Send + 'static,
{
    type Response = Response<CountedBody<Out>>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        let call = Call::start(&self.metrics, request.uri().path(), request.headers());
        let received = call.as_ref().map(|call| Counts::Received(call.metrics.clone(), call.method));
        let request = request.map(|body| CountedBody::new(body, received));
        let future = self.inner.call(request);
        Box::pin(async move {
            let mut call = call;
            let response = future.await?;
            if let Some(code) = status(response.headers())
                && let Some(call) = call.take()
            {
                call.handled(code);
            }
            Ok(response.map(|body| CountedBody::new(body, call.map(Counts::Sent))))
        })
    }
}

/// Returns the gRPC status code in the headers or trailers, if any.
fn status(headers: &HeaderMap) -> Option<Code> {
    Some(Code::from_bytes(headers.get("grpc-status")?.as_bytes()))
}

/// A call that is counted as handled when it is dropped.
#[derive(Debug)]
struct Call {
    metrics: Arc<GrpcMetrics>,
    method: Method,
    started: Instant,
    code: Code,
}

impl Call {
    /// Counts the start of a call. Returns `None` for an unknown method.
    fn start(metrics: &Arc<GrpcMetrics>, path: &str, headers: &HeaderMap) -> Option<Self> {
        let method = Method::of_path(path)?;
        metrics.started(method, headers);
        Some(Self { metrics: metrics.clone(), method, started: Instant::now(), code: Code::Cancelled })
    }

    fn handled(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.metrics.handled(self.method, self.code, "", self.started.elapsed());
    }
}

/// The direction of a body, with the counters for its messages.
#[derive(Debug)]
enum Counts {
    Received(Arc<GrpcMetrics>, Method),
    Sent(Call),
}

impl Counts {
    fn message(&self, bytes: usize) {
        match self {
            Self::Received(metrics, method) => metrics.received(*method, bytes),
            Self::Sent(call) => call.metrics.sent(call.method, 1, bytes),
        }
    }
}

/// A body whose messages are counted.
#[derive(Debug)]
pub(crate) struct CountedBody<B> {
    body: B,
    counts: Option<Counts>,
    prefixes: Prefixes,
}

impl<B> CountedBody<B> {
    fn new(body: B, counts: Option<Counts>) -> Self {
        Self { body, counts, prefixes: Prefixes::default() }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let (Some(counts), Some(Ok(frame))) = (&this.counts, &frame) {
            if let Some(data) = frame.data_ref() {
                this.prefixes.walk(data, |len| counts.message(len as usize));
            }
            if let Some(code) = frame.trailers_ref().and_then(status)
                && let Some(Counts::Sent(call)) = this.counts.take()
            {
                call.handled(code);
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Finds the gRPC messages in a body. Each has a five-byte prefix with its length, and frames may split it
/// anywhere.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    prefix: [u8; 5],
    have: usize,
    left: u64,
}

impl Prefixes {
    /// Calls `message` with the size of every message that starts in `data`.
    pub(super) fn walk(&mut self, mut data: &[u8], mut message: impl FnMut(u64)) {
        while !data.is_empty() {
            if self.left > 0 {
                let skip = usize::try_from(self.left).unwrap_or(usize::MAX).min(data.len());
                self.left -= skip as u64;
                data = &data[skip..];
                continue;
            }
            self.prefix[self.have] = data[0];
            self.have += 1;
            data = &data[1..];
            if self.have == self.prefix.len() {
                let [_, a, b, c, d] = self.prefix;
                self.left = u64::from(u32::from_be_bytes([a, b, c, d]));
                self.have = 0;
                message(self.left);
            }
        }
    }
}
