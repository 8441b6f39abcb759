//! Reads a page of a member's HTTP API with the command's credentials.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::error;
use cairn_client::http1::{self, Request};
use cairn_core::error::Error;
use serde_json::Value;

use crate::login::Credentials;

const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Why a request has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Transport(String),
    #[error("no response within --command-timeout")]
    Timeout,
    #[error("the response is not that of a member")]
    Unsupported,
    #[error("{0}")]
    Refused(Error),
}

/// The means to reach a URL.
#[derive(Clone, Copy)]
pub(crate) struct Access<'a> {
    pub(crate) dialer: &'a Dialer,
    pub(crate) credentials: Option<&'a Credentials>,
    pub(crate) timeout: Duration,
}

impl Access<'_> {
    /// Returns the body of a page. The caller applies the timeout.
    pub(crate) async fn get(self, url: &str, path: &str) -> Result<Vec<u8>, Failure> {
        let request = Request::new("GET", &format!("{}{path}", url.trim_end_matches('/')));
        let request = if cairn_diagnosis::is_path(path) { request.for_status() } else { request };
        let request = match self.credentials {
            Some(Credentials::Password(name, password)) => request.basic_auth(&format!("{name}:{password}")),
            Some(Credentials::Token(token)) => request.authorization(token.to_str().unwrap_or_default()),
            None => request,
        };
        // A redirect would take the credentials to another host.
        let sent = http1::send_once(self.dialer, &request).await;
        let mut reply = sent.map_err(|error| Failure::Transport(error.into()))?;
        let body = reply.read(RESPONSE_BYTES_MAX).await.map_err(Failure::Transport)?;
        if reply.status() == 200 {
            return Ok(body);
        }
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        Err(body["message"]
            .as_str()
            .map_or(Failure::Unsupported, |text| Failure::Refused(error::parse(text))))
    }
}
