//! Takes each request of a connection to the member's API or to a router.

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use cairn_client::method::{Kind, Method, Trait};
use http::{Request, Response, StatusCode, Version, header};
use hyper::body::Incoming;
use tonic::transport::server::TcpConnectInfo;
use tower::ServiceExt as _;

use super::body::{Content, OutBody};
use super::calls::Executor;
use super::{Serve, Slot, headers, http1, referrals, throttle};
use crate::dispatch::Delivery;
use crate::head::Connection;
use crate::routes::{Encrypted, Grpc};
use crate::{refusals, wire};

/// A connection that is being served.
pub(super) struct Served {
    pub(super) serve: Arc<Serve>,
    pub(super) connection: Connection,
    pub(super) info: TcpConnectInfo,
    pub(super) slot: Arc<Slot>,
    pub(super) is_http2: bool,
    pub(super) is_encrypted: bool,
    /// Whether the connection began before the door opened. Only then does each request need a check.
    pub(super) is_early: bool,
}

impl Served {
    /// Returns the work of a request, and tells `executor` where to run it.
    pub(super) fn start(
        self: Arc<Self>,
        request: Request<Incoming>,
        executor: &Executor,
    ) -> impl Future<Output = Result<Response<OutBody>, h2::Error>> + use<> {
        throttle::count_request();
        let (path, is_grpc) = (request.uri().path(), is_grpc(&request));
        let method = if is_grpc { Method::of_path(path) } else { Method::of_json_path(path) };
        let inline =
            method.filter(|it| is_grpc && it.has(Trait::Inline) && matches!(self.serve.grpc, Grpc::Api(_)));
        executor.run_next_inline(inline.is_some());
        let closes_idle = self.serve.options.slots.closes_idle();
        // Short and frequent calls do not count as open streams.
        let is_tracked = closes_idle || inline.is_none_or(|method| method.row().kind != Kind::Unary);
        let busy = is_tracked.then(|| http1::start_request(self.slot.clone(), request.method()));
        let delivery = Delivery::of(path, request.headers());
        let door = if self.is_early { self.serve.closed_door() } else { None };
        let held = door.map(|door| Box::pin(door.hold_request(&request)));
        // The work is boxed, because hyper moves its future several times before polling it.
        Box::pin(async move {
            if let Some(held) = held {
                Box::pin(self.serve.unless_draining(held)).await.ok_or(h2::Reason::REFUSED_STREAM)?;
            }
            let (mut response, deadline) = self.respond(request, is_grpc, method).await;
            referrals::deliver(&mut response, delivery)?;
            if !self.is_http2 {
                referrals::announce_close(&mut response);
            }
            if let (Some(busy), StatusCode::SWITCHING_PROTOCOLS) = (&busy, response.status()) {
                busy.upgrade();
            }
            // A finished response does not keep its slot for a client that does not read it; a stream does.
            let busy = busy.filter(|_| !closes_idle || response.body().is_stream());
            let (budget, is_watch) = (&self.serve.options.budget, method == Some(Method::Watch));
            Ok(response.map(|content| OutBody::new(content, budget, is_watch, deadline, busy)))
        })
    }

    /// Returns the response, and the deadline of a gRPC call.
    async fn respond(
        &self,
        request: Request<Incoming>,
        is_grpc: bool,
        method: Option<Method>,
    ) -> (Response<Content>, Option<Instant>) {
        let checked = match headers::check_field_count(request.headers(), is_grpc) {
            Some(refusal) => Err(Box::new(refusal)),
            None if is_grpc => wire::grpc::check(&request),
            None => Ok(None),
        };
        let timeout = match checked {
            Ok(timeout) => timeout,
            Err(refusal) => return (routed(*refusal), None),
        };
        let arrived = Instant::now();
        let response = match &self.serve.grpc {
            Grpc::Api(api) if is_grpc => {
                let (head, body) = request.into_parts();
                let response =
                    wire::grpc::serve(api, &self.connection, method, (&head, body), timeout, arrived).await;
                response.unwrap_or_else(tonic::Status::into_http).map(Content::Api)
            }
            Grpc::Routes(services) if is_grpc => routed(Box::pin(self.route_grpc(services, request)).await),
            _ => routed(Box::pin(self.route_http(request)).await),
        };
        (response, timeout.map(|timeout| arrived + timeout))
    }

    async fn route_grpc(&self, services: &axum::Router, request: Request<Incoming>) -> Response<Body> {
        // hyper looks for a reset only when a call waits, and a write must not start if its client has cancelled it.
        tokio::task::yield_now().await;
        let Ok(response) = services.clone().oneshot(self.prepare(request).map(headers::clear_trailers)).await;
        response
    }

    async fn route_http(&self, request: Request<Incoming>) -> Response<Body> {
        let (mut request, options) = (self.prepare(request), &self.serve.options);
        if let Some(refusal) = options.browsers.refusal(&request) {
            return refusal;
        }
        request.extensions_mut().insert(options.budget.clone());
        if self.is_encrypted {
            request.extensions_mut().insert(Encrypted);
        }
        if request.headers().contains_key(header::UPGRADE) {
            request.extensions_mut().insert(self.serve.closed.clone());
        }
        let uri = request.uri().clone();
        let Ok(response) = self.serve.http.clone().oneshot(request).await;
        // An API reports a missing key in JSON, and only an unknown path in plain text.
        let is_plain = response
            .headers()
            .get(header::CONTENT_TYPE)
            .is_some_and(|it| it.as_bytes().starts_with(b"text/"));
        if response.status() == StatusCode::NOT_FOUND
            && is_plain
            && let Some(reason) = refusals::missing_route(uri.path())
        {
            refusals::request(&reason, self.info.remote_addr);
        }
        response
    }

    /// Adds what a router's handlers know about the connection.
    fn prepare(&self, request: Request<Incoming>) -> Request<Body> {
        let path = request.uri().path();
        if self.serve.options.endpoint == "peer"
            && (refusals::http_api(path).is_some() || path.starts_with("/etcdserverpb."))
        {
            refusals::connection("client", "a client's call on the peer port", self.info.remote_addr);
        }
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(self.info.clone());
        if let Some(certificate) = self.connection.certificate.clone() {
            request.extensions_mut().insert(certificate);
        }
        request
    }
}

fn routed(mut response: Response<Body>) -> Response<Content> {
    let claim = response.extensions_mut().remove();
    response.map(|body| Content::Routed(body, claim))
}

fn is_grpc<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2
        && request
            .headers()
            .get(header::CONTENT_TYPE)
            .is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"))
}
