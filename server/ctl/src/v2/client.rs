//! A client for the v2 HTTP API, which tries the endpoints in order.
//!
//! As in etcdctl, the members' advertised URLs replace the endpoints before a command runs, unless
//! `--no-sync` is given. A connection error, a timeout or a 5xx status moves on to the next endpoint. Any
//! other response, including an error, is final.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::escape::component;
use cairn_client::http1::{self, Reply};
use serde::Deserialize;
use tokio::time::timeout;

use super::error::Failure;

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
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// `X-Etcd-Index`.
    pub(crate) index: u64,
    pub(crate) body: Vec<u8>,
}

impl Answer {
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
pub(crate) struct Ask<'a> {
    pub(crate) method: &'a str,
    /// Path and query.
    pub(crate) path: String,
    pub(crate) body: Option<(&'static str, String)>,
    /// Whether the request is a long poll, which has no timeout.
    pub(crate) endless: bool,
}

impl<'a> Ask<'a> {
    /// Creates a request without a body.
    pub(crate) fn new(method: &'a str, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, endless: false }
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
    pub(crate) async fn ask(&self, ask: &Ask<'_>) -> Result<Answer, Failure> {
        let mut reasons = Vec::new();
        for endpoint in &self.endpoints {
            if self.debug {
                eprintln!("{}", self.curl(endpoint, ask));
            }
            match self.ask_one(endpoint, ask).await {
                Ok(answer) if answer.status / 100 == 5 => reasons.push(match answer.status {
                    503 => format!("client: etcd member {endpoint} has no leader"),
                    500 => {
                        format!("client: etcd member {endpoint} returns server error [Internal Server Error]")
                    }
                    status => format!("client: etcd member {endpoint} returns server error [{status}]"),
                }),
                Ok(answer) => return Ok(answer),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(Failure::Cluster(reasons))
    }

    /// Returns the first endpoint's response, whatever its status.
    ///
    /// # Errors
    /// No response arrived.
    pub(crate) async fn any(&self, ask: &Ask<'_>) -> Result<Answer, String> {
        let endpoint = self.endpoints.first().ok_or("client: no endpoints available")?;
        self.ask_one(endpoint, ask).await
    }

    async fn ask_one(&self, endpoint: &str, ask: &Ask<'_>) -> Result<Answer, String> {
        let url = format!("{}{}", endpoint.trim_end_matches('/'), ask.path);
        let mut request = http1::Request::new(ask.method, &url);
        if let Some((kind, body)) = &ask.body {
            request = request.body(kind, body.clone().into_bytes());
        }
        if let Some(credentials) = &self.credentials {
            request = request.basic_auth(credentials);
        }
        let answer = async {
            let reply = http1::send(&self.dialer, request).await?;
            read(reply).await
        };
        if ask.endless {
            return answer.await;
        }
        timeout(self.timeout, answer)
            .await
            .unwrap_or_else(|_| Err(format!("client: endpoint {endpoint} exceeded header timeout")))
    }

    /// Sends a request to the keys API, and converts an error response to a failure.
    pub(crate) async fn keys(&self, ask: &Ask<'_>) -> Result<Answer, Failure> {
        let answer = self.ask(ask).await?;
        if answer.status < 300 {
            return Ok(answer);
        }
        let KeysError { code, message, cause, index } =
            serde_json::from_slice(&answer.body).map_err(|_| answer.unparsable())?;
        Err(Failure::Keys { code, text: format!("{code}: {message} ({cause}) [{index}]") })
    }

    /// Sends a request to the members or auth API, whose errors consist of a message.
    pub(crate) async fn plain(&self, ask: &Ask<'_>) -> Result<Answer, Failure> {
        let answer = self.ask(ask).await?;
        if answer.status < 300 {
            return Ok(answer);
        }
        match serde_json::from_slice::<PlainError>(&answer.body) {
            Ok(error) => Err(Failure::Refused(error.message)),
            Err(_) => Err(answer.unparsable()),
        }
    }

    fn curl(&self, endpoint: &str, ask: &Ask<'_>) -> String {
        let body =
            ask.body.as_ref().map(|(_, body)| format!(" -d {}", crate::output::quote(body.as_bytes())));
        let body = body.unwrap_or_default();
        format!("cURL Command: curl -X {} {endpoint}{}{body}", ask.method, ask.path)
    }
}

async fn read(mut reply: Reply) -> Result<Answer, String> {
    let index = reply.header("x-etcd-index").and_then(|text| text.parse().ok()).unwrap_or(0);
    let body = reply.read(BODY_BYTES_MAX).await?;
    Ok(Answer { status: reply.status(), index, body })
}

/// Encodes fields as a query string or a form.
pub(crate) fn query(fields: &[(&str, String)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{name}={}", component(value)));
    fields.collect::<Vec<_>>().join("&")
}
