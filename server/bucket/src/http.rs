//! Sends the requests of `object_store` over reused HTTP/1.1 connections from Cairn's dialer.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cairn_client::dial::Dialer;
use cairn_client::http1::Connection;
use http::Uri;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use tokio::time::timeout;

use crate::seal::OBJECT_BYTES_MAX;

/// The timeout for a connection, for a response, and for each part of its body.
const TIMEOUT: Duration = Duration::from_secs(10);
/// An upload gets one more second for this many bytes.
const UPLOAD_RATE_MIN: usize = 128 << 10;
/// Servers close idle connections after as little as five seconds, and a request at that moment would fail.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// Creates the clients for the bucket and for a credential service.
#[derive(Debug)]
pub(crate) struct Transport(pub(crate) Dialer);

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Client { dialer: self.0.clone(), idle: Mutex::default() }))
    }
}

#[derive(Debug)]
struct Client {
    dialer: Dialer,
    /// At most as many connections as there were concurrent requests.
    idle: Mutex<Vec<Idle>>,
}

#[derive(Debug)]
struct Idle {
    origin: String,
    connection: Connection<HttpRequestBody>,
    since: Instant,
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request).await.map_err(|error| HttpError::new_boxed(HttpErrorKind::Request, error.into()))
    }
}

impl Client {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, String> {
        let uri = request.uri().clone();
        let (scheme, authority) = uri.scheme().zip(uri.authority()).ok_or("the URL has no host")?;
        let origin = format!("{scheme}://{authority}");
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let timed_out = |_| format!("timed out waiting for {origin}");
        let mut connection = match self.reuse(&origin) {
            Some(connection) => connection,
            None => {
                let opened =
                    self.dialer.timeout(&origin, TIMEOUT, Connection::open(&self.dialer, &origin)).await;
                opened.map_err(timed_out)?.map_err(|error| format!("cannot connect to {origin}: {error}"))?
            }
        };
        let upload = Duration::from_secs((request.body().content_length() / UPLOAD_RATE_MIN) as u64);
        let mut reply = timeout(TIMEOUT + upload, connection.send(request)).await.map_err(timed_out)??;
        let length = reply.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
        let mut body = Vec::with_capacity(OBJECT_BYTES_MAX.min(length));
        while let Some(part) = timeout(TIMEOUT, reply.part()).await.map_err(timed_out)?? {
            if body.len() + part.len() > OBJECT_BYTES_MAX {
                return Err("the response is larger than any object of an archive".to_owned());
            }
            body.extend_from_slice(&part);
        }
        // A server that has refused an upload may not have read all of it.
        if reply.status() < 300 {
            self.lock().push(Idle { origin, connection, since: Instant::now() });
        }
        Ok(reply.into_response().map(|_| body.into()))
    }

    fn reuse(&self, origin: &str) -> Option<Connection<HttpRequestBody>> {
        let mut all = self.lock();
        all.retain(|idle| {
            idle.origin == origin && idle.since.elapsed() < IDLE_MAX && !idle.connection.is_closed()
        });
        all.pop().map(|idle| idle.connection)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
