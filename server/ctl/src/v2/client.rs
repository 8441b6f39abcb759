//! A client for the v2 HTTP API, which tries the endpoints in order.
//!
//! As in etcdctl, the members' advertised URLs replace the endpoints before a command runs, unless
//! `--no-sync` is given. A connection error, a timeout or a 5xx status moves on to the next endpoint. Any
//! other response, including an error, is final. Members that refer the request are asked again.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::escape::component;
use cairn_client::http1::{self, Reply};
use cairn_client::referral::{self, Attempts};
use serde::Deserialize;
use tokio::time::timeout;

use super::error::{EndpointFailure, Failure};

/// The limit on a response body. It is generous, because a listing can contain the whole v2 tree.
const BODY_BYTES_MAX: usize = 512 << 20;

/// The endpoints and settings for v2 requests.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) endpoints: Vec<String>,
    pub(crate) dialer: Dialer,
    /// The timeout of one request.
    pub(crate) timeout: Duration,
    /// `user:password`, for basic authentication.
    pub(crate) credentials: Option<String>,
    /// Whether to print a curl command for each request.
    pub(crate) debug: bool,
}

/// A complete response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// `X-Etcd-Index`.
    pub(crate) index: u64,
    pub(crate) body: Vec<u8>,
    /// The member's mode, if it has referred the request.
    referral: Option<String>,
}

impl Response {
    /// Returns the failure for a response whose body cannot be parsed.
    pub(crate) fn unparsable(&self) -> Failure {
        let body = String::from_utf8_lossy(&self.body);
        Failure::Refused(match body.trim() {
            "" => format!(
                "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint (status {}).",
                self.status
            ),
            body => body.to_owned(),
        })
    }
}

/// The error body of the keys API.
#[derive(Debug, Deserialize)]
struct KeysError {
    #[serde(rename = "errorCode")]
    code: i64,
    message: String,
    #[serde(default)]
    cause: String,
    #[serde(default)]
    index: u64,
}

/// The error body of the other APIs.
#[derive(Debug, Deserialize)]
struct PlainError {
    message: String,
}

/// A v2 request.
#[derive(Clone, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'a str,
    /// Path and query.
    pub(crate) path: String,
    pub(crate) body: Option<(&'static str, String)>,
    /// Whether the request is a long poll, which has no timeout.
    pub(crate) is_long_poll: bool,
}

impl<'a> Request<'a> {
    /// Creates a request without a body.
    pub(crate) fn new(method: &'a str, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, is_long_poll: false }
    }

    /// Sets a form as the body.
    pub(crate) fn form(mut self, fields: &[(&str, String)]) -> Self {
        self.body = Some(("application/x-www-form-urlencoded", query(fields)));
        self
    }

    /// Sets a JSON document as the body.
    pub(crate) fn json(mut self, document: &serde_json::Value) -> Self {
        self.body = Some(("application/json", document.to_string()));
        self
    }
}

impl Client {
    /// Sends a request to each endpoint in turn until one responds with a status below 500.
    ///
    /// # Errors
    /// All endpoints failed.
    pub(crate) async fn send(&self, request: &Request<'_>) -> Result<Response, Failure> {
        loop {
            let mut attempts = Attempts::new(&self.endpoints, self.timeout);
            let result = self.try_endpoints(&mut attempts, request).await;
            // A long poll waits for as long as a member is up.
            if result.is_ok() || !request.is_long_poll || !attempts.is_referred() {
                return result;
            }
        }
    }

    async fn try_endpoints(
        &self,
        attempts: &mut Attempts<'_>,
        request: &Request<'_>,
    ) -> Result<Response, Failure> {
        let mut reasons: Vec<(&str, EndpointFailure)> = Vec::new();
        while let Some((endpoint, has_alternative)) = attempts.next().await {
            if self.debug {
                eprintln!("{}", self.curl(endpoint, request));
            }
            let member = format!("client: etcd member {endpoint}");
            let reason = match self.send_to(endpoint, request, has_alternative).await {
                Ok(Response { referral: Some(mode), .. }) => {
                    attempts.record_referral(endpoint);
                    EndpointFailure::Response(format!("{member}: {}", referral::describe(&mode)))
                }
                Ok(response) if response.status / 100 == 5 => {
                    EndpointFailure::Response(match response.status {
                        503 => format!("{member} has no leader"),
                        500 => format!("{member} returns server error [Internal Server Error]"),
                        status => format!("{member} returns server error [{status}]"),
                    })
                }
                Ok(response) => return Ok(response),
                Err(reason) => reason,
            };
            match reasons.iter_mut().find(|(failed, _)| *failed == endpoint) {
                Some((_, earlier)) => *earlier = reason,
                None => reasons.push((endpoint, reason)),
            }
        }
        Err(Failure::Cluster(reasons.into_iter().map(|(_, reason)| reason).collect()))
    }

    /// Returns the first endpoint's response, whatever its status.
    ///
    /// # Errors
    /// No response arrived.
    pub(crate) async fn any(&self, request: &Request<'_>) -> Result<Response, String> {
        let endpoint = self.endpoints.first().ok_or("client: no endpoints available")?;
        self.send_to(endpoint, request, false).await.map_err(|reason| reason.to_string())
    }

    async fn send_to(
        &self,
        endpoint: &str,
        request: &Request<'_>,
        has_alternative: bool,
    ) -> Result<Response, EndpointFailure> {
        let url = format!("{}{}", endpoint.trim_end_matches('/'), request.path);
        let mut headers = Default::default();
        referral::declare_alternative(&mut headers, has_alternative);
        let mut message = http1::Request::new(request.method, &url).headers(headers);
        if let Some((kind, body)) = &request.body {
            message = message.body(kind, body.clone().into_bytes());
        }
        if let Some(credentials) = &self.credentials {
            message = message.basic_auth(credentials);
        }
        // A name that hangs must leave time for the next endpoint.
        let _ = timeout(self.timeout, self.dialer.look_up(message.first_hop())).await;
        let response = async {
            let reply = http1::send(&self.dialer, message).await?;
            read(reply).await.map_err(EndpointFailure::Response)
        };
        if request.is_long_poll {
            return response.await;
        }
        timeout(self.timeout, response).await.unwrap_or_else(|_| {
            Err(EndpointFailure::Response(format!("client: endpoint {endpoint} exceeded header timeout")))
        })
    }

    /// Sends a request to the keys API, and converts an error response to a failure.
    pub(crate) async fn keys(&self, request: &Request<'_>) -> Result<Response, Failure> {
        let response = self.send(request).await?;
        if response.status < 300 {
            return Ok(response);
        }
        let KeysError { code, message, cause, index } =
            serde_json::from_slice(&response.body).map_err(|_| response.unparsable())?;
        Err(Failure::Keys { code, text: format!("{code}: {message} ({cause}) [{index}]") })
    }

    /// Sends a request to the members or auth API, whose errors consist of a message.
    pub(crate) async fn plain(&self, request: &Request<'_>) -> Result<Response, Failure> {
        let response = self.send(request).await?;
        if response.status < 300 {
            return Ok(response);
        }
        match serde_json::from_slice::<PlainError>(&response.body) {
            Ok(error) => Err(Failure::Refused(error.message)),
            Err(_) => Err(response.unparsable()),
        }
    }

    fn curl(&self, endpoint: &str, request: &Request<'_>) -> String {
        let body =
            request.body.as_ref().map(|(_, body)| format!(" -d {}", crate::output::quote(body.as_bytes())));
        let body = body.unwrap_or_default();
        format!("cURL Command: curl -X {} {endpoint}{}{body}", request.method, request.path)
    }
}

async fn read(mut reply: Reply) -> Result<Response, String> {
    let index = reply.header("x-etcd-index").and_then(|text| text.parse().ok()).unwrap_or(0);
    let body = reply.read(BODY_BYTES_MAX).await?;
    let referral = referral::http_mode(reply.status(), reply.headers()).map(str::to_owned);
    Ok(Response { status: reply.status(), index, body, referral })
}

/// Encodes fields as a query string or a form.
pub(crate) fn query(fields: &[(&str, String)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{name}={}", component(value)));
    fields.collect::<Vec<_>>().join("&")
}
