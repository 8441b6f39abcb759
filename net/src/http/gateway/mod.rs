//! The JSON gateway, which turns `POST /v3/...` with a JSON document into an in-process gRPC call.
//!
//! The call takes the same routes as a gRPC client's call, so admission, limits and metrics apply to both.
//! The mapping between JSON and messages comes from the protobuf descriptors. Errors have the format of etcd
//! 3.4. A WebSocket carries the same documents, and lets a client keep sending requests.

mod call;
mod json;
mod metadata;
mod paths;
#[cfg(test)]
mod tests;
mod websocket;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use prost_reflect::MethodDescriptor;

use self::call::Call;
use super::body::{self, BodyError};
use crate::http_response::{Failure, JSON, error, respond};

/// The header by which etcd's gateway shows that the JSON was converted from a gRPC response.
const GRPC_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// The gateway's state.
#[derive(Clone, Debug)]
struct Gateway {
    grpc: Router,
    /// The maximum size of a body. It exceeds the gRPC limit, because base64 adds a third.
    body_bytes_max: usize,
}

/// Builds the gateway on top of the gRPC routes, for requests of up to `request_bytes_max` bytes.
pub fn router(grpc: Router, request_bytes_max: usize) -> Router {
    let body_bytes_max = request_bytes_max.saturating_mul(2).saturating_add(1 << 20);
    Router::new().fallback(handle).with_state(Gateway { grpc, body_bytes_max })
}

/// Returns the paths of all methods, and the patterns that catch unknown methods.
pub(super) fn paths() -> impl Iterator<Item = String> {
    let methods = paths::PATHS.iter().map(|(path, ..)| *path).chain(["{*unknown}"]);
    methods.flat_map(|method| [format!("/v3/{method}"), format!("/v3beta/{method}")])
}

async fn handle(State(gateway): State<Gateway>, request: Request) -> Response {
    let path = request.uri().path();
    let method = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/")).and_then(paths::find);
    if websocket::is_upgrade(&request) {
        return websocket::handle(gateway, method, request).await;
    }
    let Some(method) = method else {
        return error(StatusCode::NOT_FOUND, "Not Found");
    };
    if request.method() != Method::POST {
        return error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    match gateway.perform(method, request).await {
        Ok(response) => response,
        Err(failure) => failure.response(),
    }
}

impl Gateway {
    async fn perform(self, method: MethodDescriptor, request: Request) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let body = body::read(body, self.body_bytes_max).await.map_err(|error| match error {
            BodyError::TooLarge => {
                let text = format!("the request is larger than {} bytes", self.body_bytes_max);
                Failure::new(tonic::Code::ResourceExhausted, text)
            }
            BodyError::Broken(reason) => Failure::new(tonic::Code::InvalidArgument, reason),
        })?;
        let requests = json::read(&method, body)?;
        let mut call = Call::start(self.grpc, &method, requests, &head).await?;
        let claim = call.claim();
        // An error before the first message becomes the HTTP status.
        let first = call.next().await?;
        let mut response = if method.is_server_streaming() {
            respond(StatusCode::OK, JSON, call.into_lines(first))
        } else {
            // The gRPC status follows the message.
            call.next().await?;
            respond(StatusCode::OK, JSON, first.ok_or_else(Failure::no_response)?)
        };
        if let Some(claim) = claim {
            response.extensions_mut().insert(claim);
        }
        response.headers_mut().insert(GRPC_TYPE, HeaderValue::from_static("application/grpc"));
        Ok(response)
    }
}
