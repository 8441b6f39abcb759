//! Talks to a cluster over the v2 HTTP API: one endpoint after the other until one answers.
//!
//! Before a command the endpoints are replaced by those that the members advertise, as etcdctl does, unless
//! `--no-sync` is given. An answer of the cluster, errors included, ends the search; a refused connection, a
//! time-out or a status of 5xx goes on with the next endpoint.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::escape::component;
use cairn_client::http1::{self, Reply};
use serde::Deserialize;
use tokio::time::timeout;

use super::error::Failure;

/// More than the largest answer that people list: a v2 tree lives in the members' memory.
const BODY_BYTES_MAX: usize = 512 << 20;

/// A connection to a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) endpoints: Vec<String>,
    pub(crate) dialer: Dialer,
    /// Of one request.
    pub(crate) timeout: Duration,
    /// `user:password`, for basic authentication.
    pub(crate) credentials: Option<String>,
    /// Prints a curl command for each request.
    pub(crate) debug: bool,
}

/// A complete answer.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// `X-Etcd-Index`.
    pub(crate) index: u64,
    pub(crate) body: Vec<u8>,
}

/// An error of the cluster about keys.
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

/// Another error of the cluster.
#[derive(Debug, Deserialize)]
struct PlainError {
    message: String,
}

/// One request.
#[derive(Clone, Debug)]
pub(crate) struct Ask<'a> {
    pub(crate) method: &'a str,
    /// Path and query.
    pub(crate) path: String,
    pub(crate) body: Option<(&'static str, String)>,
    /// Waits as long as it takes.
    pub(crate) endless: bool,
}

impl<'a> Ask<'a> {
    /// A request without a body.
    pub(crate) fn new(method: &'a str, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), body: None, endless: false }
    }

    /// Adds a form.
    pub(crate) fn form(mut self, fields: &[(&str, String)]) -> Self {
        self.body = Some(("application/x-www-form-urlencoded", query(fields)));
        self
    }

    /// Adds a JSON document.
    pub(crate) fn json(mut self, document: &serde_json::Value) -> Self {
        self.body = Some(("application/json", document.to_string()));
        self
    }
}

impl Client {
    /// Asks the endpoints in turn.
    ///
    /// # Errors
    /// No endpoint has given an answer of the cluster.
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

    /// The first endpoint's answer, whatever its status.
    ///
    /// # Errors
    /// Why there is none.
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

    /// Asks for a document of the keys' API; what the cluster refuses is an error.
    pub(crate) async fn keys(&self, ask: &Ask<'_>) -> Result<Answer, Failure> {
        let answer = self.ask(ask).await?;
        if answer.status < 300 {
            return Ok(answer);
        }
        let KeysError { code, message, cause, index } =
            serde_json::from_slice(&answer.body).map_err(|_| Failure::response(&answer))?;
        Err(Failure::Keys { code, text: format!("{code}: {message} ({cause}) [{index}]") })
    }

    /// Asks one of the other APIs, whose errors are a message.
    pub(crate) async fn plain(&self, ask: &Ask<'_>) -> Result<Answer, Failure> {
        let answer = self.ask(ask).await?;
        if answer.status < 300 {
            return Ok(answer);
        }
        match serde_json::from_slice::<PlainError>(&answer.body) {
            Ok(error) => Err(Failure::Refused(error.message)),
            Err(_) => Err(Failure::response(&answer)),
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

/// A query or a form of these fields.
pub(crate) fn query(fields: &[(&str, String)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{name}={}", component(value)));
    fields.collect::<Vec<_>>().join("&")
}
