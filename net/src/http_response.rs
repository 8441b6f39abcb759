//! Builders of HTTP responses, with errors in the formats that etcd uses.

use axum::body::Body;
use axum::response::Response;
use cairn_core::error::Error;
use cairn_core::referral;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use tonic::Code;

use crate::convert;

/// The content type of plain text.
pub(crate) const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
/// The content type of JSON.
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Marks a response that gets no CORS headers.
pub(crate) const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Builds a response with a status, a content type and a body.
pub fn respond(status: StatusCode, content_type: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Builds a JSON response that no cache may store and no page of another origin may read, whatever `--cors` allows.
pub fn private_json(body: String) -> Response {
    let mut response = respond(StatusCode::OK, JSON, body);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
    response
}

/// Builds an error response in the format of Go's `http.Error`.
pub fn error(status: StatusCode, text: &str) -> Response {
    plain_text(status, text)
}

/// Builds a response of `text` and a line end, which browsers must not interpret as HTML.
pub(crate) fn plain_text(status: StatusCode, text: &str) -> Response {
    let mut response = respond(status, TEXT, format!("{text}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The handler of unknown paths.
pub async fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// Returns a 405 response unless the method is in the comma-separated list `allowed`.
pub(crate) fn reject_method(method: &Method, allowed: &'static str) -> Option<Response> {
    if allowed.split(',').any(|allowed| allowed == method.as_str()) {
        return None;
    }
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    Some(response)
}

/// Builds the response for a member's error in the JSON gateway's format.
pub fn json_error(error: Error) -> Response {
    Failure::from(convert::status(error)).response()
}

/// Marks a response as a referral. The connection ends, so that a load balancer can choose another member.
pub(crate) fn mark_referral(response: &mut Response, mode: &str) {
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    if let Ok(mode) = HeaderValue::from_str(mode) {
        headers.insert(referral::HEADER, mode);
    }
}

/// A gRPC error that is reported over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) message: String,
    /// The mode of a member that refers the request.
    referral: Option<String>,
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        let mode = status.metadata().get(referral::HEADER).and_then(|mode| mode.to_str().ok());
        let referral = mode.map(str::to_owned);
        // HTTP clients retry by the status code, so the message can name the reason.
        let reason = referral.clone().map(|mode| Error::Referred(mode).to_string());
        Self { code: status.code(), message: reason.unwrap_or_else(|| status.message().to_owned()), referral }
    }
}

impl Failure {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), referral: None }
    }

    /// The error for a unary call that succeeded without a response.
    pub(crate) fn no_response() -> Self {
        Self::new(Code::Internal, "the call returned no response")
    }

    /// Returns the equivalent HTTP status.
    pub(crate) fn status(&self) -> StatusCode {
        match self.code {
            Code::Ok => StatusCode::OK,
            Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
            Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Formats the error as a JSON document, with the fields in etcd's order.
    pub(crate) fn document(&self) -> String {
        let message = serde_json::Value::from(self.message.as_str());
        format!("{{\"error\":{message},\"message\":{message},\"code\":{}}}", self.code as i32)
    }

    /// Builds the HTTP response for the error.
    pub(crate) fn response(&self) -> Response {
        let mut response = respond(self.status(), JSON, self.document());
        if self.code == Code::Unauthenticated {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(mode) = &self.referral {
            mark_referral(&mut response, mode);
        }
        response
    }

    /// Formats the error as the last line of a stream.
    pub(crate) fn line(&self) -> String {
        let status = self.status();
        let reason = status.canonical_reason().unwrap_or_default();
        let message = serde_json::Value::from(self.message.as_str());
        format!(
            "{{\"error\":{{\"grpc_code\":{},\"http_code\":{},\"message\":{message},\"http_status\":\"{reason}\"}}}}\n",
            self.code as i32,
            status.as_u16()
        )
    }
}
