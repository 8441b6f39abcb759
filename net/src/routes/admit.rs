//! The admission middleware of HTTP routes.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::MethodRouter;
use cairn_core::error::Error;
use http::request::Parts;
use http::{Method, StatusCode};
use tonic::transport::server::TcpConnectInfo;

use crate::admit::auth::Credentials;
use crate::admit::{Admission, ClientHandle, Policy};
use crate::dispatch::Reaction;
use crate::http_response::json_error;
use crate::wire::timeout;

/// Limits for reading the body of a rejected request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_BYTES_MAX: usize = 64 << 10;

/// Wraps a handler so that it runs only for admitted requests. The handler finds its [`ClientHandle`] in the
/// request's extensions.
pub(crate) fn with_admission(handler: MethodRouter, admission: Admission, policy: Policy) -> MethodRouter {
    handler.layer(from_fn_with_state((admission, policy), middleware))
}

async fn middleware(
    State((admission, policy)): State<(Admission, Policy)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut head, body) = request.into_parts();
    match admit(&admission, policy, &head).await {
        Ok(client) => {
            head.extensions.insert(client);
            next.run(Request::from_parts(head, body)).await
        }
        Err(error) => {
            // An unread body resets an HTTP/2 stream, and curl 7 then drops the response.
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, axum::body::to_bytes(body, DRAIN_BYTES_MAX)).await;
            rejection_response(error)
        }
    }
}

async fn admit(admission: &Admission, policy: Policy, head: &Parts) -> Result<ClientHandle, Error> {
    let changes = matches!(head.method, Method::POST | Method::PUT | Method::DELETE);
    let policy = match policy {
        // The node checks the change itself, as it does for gRPC.
        Policy::Members | Policy::V2Members if changes => Policy::OptionalUser,
        Policy::Members => Policy::User,
        Policy::V2Members => Policy::Anybody,
        policy => policy,
    };
    let method = audited_method(head);
    let address = head.extensions.get().and_then(TcpConnectInfo::remote_addr);
    let credentials = match policy {
        // Over HTTP, only a token gives access to keys, as in the JSON gateway.
        Policy::Keys => Credentials::of_token(head.headers.get(http::header::AUTHORIZATION).cloned()),
        _ => Credentials::of_http(head),
    };
    let reaction = Reaction::of(None, &head.headers, timeout::of(&head.headers));
    let client = admission.admit(&method, policy, address, credentials, reaction).await?;
    if matches!(policy, Policy::User | Policy::Root) {
        client.require(&method, policy == Policy::Root).await?;
    }
    Ok(client)
}

/// Returns the name of a request in the audit log. The query is omitted, because it may contain a value.
pub(crate) fn audited_method(head: &Parts) -> String {
    [head.method.as_str(), head.uri.path()].join(" ")
}

/// Builds the response to a rejected request. It has the JSON gateway's format, whose `message` field v2
/// clients also read.
pub(crate) fn rejection_response(error: Error) -> Response {
    let needs_login =
        matches!(error, Error::UserEmpty | Error::UserNotFound | Error::AuthFailed | Error::AuthOldRevision);
    let mut response = json_error(error);
    if needs_login {
        *response.status_mut() = StatusCode::UNAUTHORIZED;
    }
    response
}
