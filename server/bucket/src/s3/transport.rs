//! Sends the requests of `object_store` over reused HTTP/1.1 connections from Cairn's dialer.
//!
//! **Invariant:** a request is sent as it was signed. The signer normalises the URL with `Url`, and so does this module.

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
use url::{Position, Url};

use super::listing;
use super::proxy::Proxies;
use crate::seal::OBJECT_BYTES_MAX;

/// The timeout for a connection, for a response, and for each part of its body.
const TIMEOUT: Duration = Duration::from_secs(10);
/// An upload gets one more second for this many bytes.
const UPLOAD_RATE_MIN: usize = 128 << 10;
/// Servers close idle connections after as little as five seconds, and a request at that moment would fail.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// Creates the clients for the bucket and for a credential service.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    pub(super) dialer: Dialer,
    pub(super) proxies: Proxies,
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Client { transport: self.clone(), idle: Mutex::default() }))
    }
}

#[derive(Debug)]
struct Client {
    transport: Transport,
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
    /// Only an error of the kind `Request` is worth a repetition.
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let lasting = |error: String| HttpError::new_boxed(HttpErrorKind::InvalidRequest, error.into());
        let url = Url::parse(&request.uri().to_string()).map_err(|error| lasting(error.to_string()))?;
        // The signature has `%20` for a space, and not every server reads a `+` in a query as one.
        let query = url.query().map(|query| format!("?{}", query.replace('+', "%20"))).unwrap_or_default();
        let target = format!("{}{query}", url.path()).parse::<Uri>();
        *request.uri_mut() = target.map_err(|error| lasting(error.to_string()))?;

        let response = self.send(&url, request).await;
        let response =
            response.map_err(|error| HttpError::new_boxed(HttpErrorKind::Request, error.into()))?;
        let status = response.status();
        let region = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        if let (301 | 307, Some(region)) = (status.as_u16(), region) {
            return Err(lasting(format!(
                "the server redirects the request; set region={region} in the URL, and check the endpoint"
            )));
        }
        let is_listing = status.is_success() && url.query_pairs().any(|(name, _)| name == "list-type");
        Ok(response.map(|body| if is_listing { listing::without_foreign_names(&body) } else { body }.into()))
    }
}

impl Client {
    async fn send(&self, url: &Url, request: HttpRequest) -> Result<http::Response<Vec<u8>>, String> {
        let origin = format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPort]);
        let proxy = self.transport.proxies.choose(url);
        let route = if proxy.is_some() { " through the proxy" } else { "" };
        let timed_out = |_| format!("timed out waiting for {origin}{route}");
        let mut connection = match self.reuse(&origin) {
            Some(connection) => connection,
            None => {
                let dialer = &self.transport.dialer;
                let opening = Connection::open_through(dialer, &origin, proxy);
                let opened = dialer.timeout(proxy.unwrap_or(&origin), TIMEOUT, opening).await;
                opened
                    .map_err(timed_out)?
                    .map_err(|error| format!("cannot connect to {origin}{route}: {error}"))?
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
        Ok(reply.into_response().map(|_| body))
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
