//! Load clients for the v2 API and the JSON gateway. Each client has a persistent HTTP/1.1 connection.
//!
//! The requests match those of curl and the client libraries. Responses are read completely but not decoded.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_core::rng::Rng;
use http::header::{CONTENT_TYPE, HOST};
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::Status;

use crate::drive::Worker;
use crate::error::BenchError;
use crate::options::{HttpCall, LoadOptions};
use crate::workload::Keys;

const FORM: &str = "application/x-www-form-urlencoded";
const JSON: &str = "application/json";

/// A client with its own connection.
#[derive(Debug)]
pub struct HttpWorker {
    requests: SendRequest<Full<Bytes>>,
    address: String,
    call: HttpCall,
    keys: Keys,
    rng: Rng,
    /// The value, encoded as the request needs it.
    value: String,
}

impl HttpWorker {
    /// Connects client `number` of a load. The connection runs on the current runtime.
    ///
    /// # Errors
    /// The plain-text connection cannot be opened.
    pub async fn open(
        endpoint: &str,
        call: HttpCall,
        keys: Keys,
        options: &LoadOptions,
        number: u64,
    ) -> Result<Self, BenchError> {
        let address = endpoint.trim_start_matches("http://").trim_end_matches('/').to_owned();
        let failed = |text: String| BenchError::Connect { endpoint: endpoint.to_owned(), text };
        let stream = TcpStream::connect(&address).await.map_err(|error| failed(error.to_string()))?;
        stream.set_nodelay(true).map_err(|error| failed(error.to_string()))?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (requests, connection) = handshake.map_err(|error| failed(error.to_string()))?;
        // If the connection fails, each request reports the error.
        tokio::spawn(connection);
        let mut rng = Rng::derive(options.seed, &[number]);
        // Letters need no escaping, so the value has the same length in a form.
        let letters: String =
            (0..options.val_size.max()).map(|_| char::from(b'a' + rng.below(26) as u8)).collect();
        let value = if call == HttpCall::JsonPut { STANDARD.encode(letters) } else { letters };
        Ok(Self { requests, address, call, keys, rng, value })
    }

    /// Sends the request for key `number` and reads the response.
    ///
    /// # Errors
    /// The server rejects the request, or the connection fails.
    pub async fn send(&mut self, number: u64) -> Result<(), Status> {
        let key = self.keys.key(number);
        let (method, path, kind, body) = match self.call {
            HttpCall::V2Get | HttpCall::V2Set => {
                let path = format!("/v2/keys/{}", String::from_utf8_lossy(&key));
                match self.call {
                    HttpCall::V2Get => (Method::GET, path, None, String::new()),
                    _ => (Method::PUT, path, Some(FORM), format!("value={}", self.value)),
                }
            }
            HttpCall::JsonRange => {
                let body = format!(r#"{{"key":"{}"}}"#, STANDARD.encode(&key));
                (Method::POST, "/v3/kv/range".to_owned(), Some(JSON), body)
            }
            HttpCall::JsonPut => {
                let body = format!(r#"{{"key":"{}","value":"{}"}}"#, STANDARD.encode(&key), self.value);
                (Method::POST, "/v3/kv/put".to_owned(), Some(JSON), body)
            }
        };
        let mut request = Request::builder().method(method).uri(path).header(HOST, &self.address);
        if let Some(kind) = kind {
            request = request.header(CONTENT_TYPE, kind);
        }
        let request = request.body(Full::from(body)).expect("keys of a load are plain text");
        let unavailable = |error: hyper::Error| Status::unavailable(error.to_string());
        self.requests.ready().await.map_err(unavailable)?;
        let response = self.requests.send_request(request).await.map_err(unavailable)?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(unavailable)?.to_bytes();
        // The gateway also returns 200 for a range that matches no key.
        let found = self.call != HttpCall::JsonRange || body.windows(5).any(|part| part == b"\"kvs\"");
        match status.is_success() && found {
            true => Ok(()),
            false => Err(Status::unknown(format!("{status}: {}", String::from_utf8_lossy(&body)))),
        }
    }
}

impl Worker for HttpWorker {
    async fn operate(&mut self, operation: u64) -> Result<(), Status> {
        let number = self.keys.pick(&mut self.rng, operation);
        self.send(number).await
    }
}
