//! The JSON gateway, which turns `POST /v3/...` with a JSON document into a call to the API.
//!
//! The mapping between JSON and messages comes from the protobuf descriptors. Errors have the format of etcd
//! 3.4. A WebSocket carries the same documents, and lets a client keep sending requests.

mod call;
mod json;
mod metadata;
#[cfg(test)]
mod tests;
mod websocket;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use cairn_client::method::{Kind, Method};
use cairn_core::error::Error;
use http::{HeaderName, HeaderValue, StatusCode};

use self::call::Call;
use super::body::{self, BodyError};
use crate::api::Api;
use crate::http_response::{Failure, JSON, error, respond};
use crate::refusals;

/// The header by which etcd's gateway shows that the JSON was converted from a gRPC response.
const GRPC_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// The gateway's state.
#[derive(Clone, Debug)]
struct Gateway {
    api: Api,
    /// The maximum size of a body. It exceeds the gRPC limit, because base64 adds a third.
    body_bytes_max: usize,
}

/// Builds the gateway to an API.
pub fn router(api: Api) -> Router {
    let body_bytes_max = api.request_bytes_max().saturating_mul(2).saturating_add(1 << 20);
    Router::new().fallback(handle).with_state(Gateway { api, body_bytes_max })
}

/// Returns the paths of all methods, and the patterns that catch unknown methods.
pub(crate) fn paths() -> impl Iterator<Item = String> {
    let methods = Method::ALL.iter().flat_map(|method| method.row().json).copied().chain(["{*unknown}"]);
    methods.flat_map(|method| [format!("/v3/{method}"), format!("/v3beta/{method}")])
}

async fn handle(State(gateway): State<Gateway>, request: Request) -> Response {
    let method = Method::of_json_path(request.uri().path());
    if websocket::is_upgrade(&request) {
        return websocket::handle(gateway, method, request).await;
    }
    let Some(method) = method else {
        gateway.api.count_refusal();
        return error(StatusCode::NOT_FOUND, "Not Found");
    };
    if request.method() != http::Method::POST {
        return error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    match gateway.perform(method, request).await {
        Ok(response) => response,
        Err(failure) => failure.response(),
    }
}

impl Gateway {
    async fn perform(self, method: Method, request: Request) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let body = body::read(body, self.body_bytes_max).await.map_err(|error| match error {
            BodyError::TooLarge => {
                self.refuse(&Error::RequestTooLarge.to_string());
                let text = format!("the request is larger than {} bytes", self.body_bytes_max);
                Failure::new(tonic::Code::ResourceExhausted, text)
            }
            BodyError::Broken(reason) => Failure::new(tonic::Code::InvalidArgument, reason),
        })?;
        let requests = json::read(&json::descriptor(method), body)
            .inspect_err(|_| self.refuse("the JSON document is invalid"))?;
        let mut call = Call::start(&self.api, method, requests, &head).await?;
        let claim = call.claim();
        // An error before the first message becomes the HTTP status.
        let first = call.next().await?;
        let mut response = if method.row().kind != Kind::Unary {
            respond(StatusCode::OK, JSON, call.into_lines(first))
        } else {
            respond(StatusCode::OK, JSON, first.ok_or_else(Failure::no_response)?)
        };
        if let Some(claim) = claim {
            response.extensions_mut().insert(claim);
        }
        response.headers_mut().insert(GRPC_TYPE, HeaderValue::from_static("application/grpc"));
        Ok(response)
    }

    fn refuse(&self, reason: &str) {
        self.api.count_refusal();
        refusals::request(reason, refusals::current_client());
    }
}
