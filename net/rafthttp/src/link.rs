//! HTTP requests to one member of etcd.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use bytes::Bytes;
use cairn_client::dial::Dialer;
use cairn_client::http1::{Connection, Reply};
use cairn_net::peer::MESSAGE_BYTES_MAX;
use http::{HeaderMap, HeaderValue, Method, header};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long a stream may be silent, and a request may take. etcd has the same limit.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// etcd closes a connection that is idle for [`TIMEOUT`], which would lose a request.
const IDLE_MAX: Duration = Duration::from_secs(3);
const CONNECTIONS_MAX: usize = 32;

/// A peer's URLs and the idle connections to it.
pub(crate) struct Link {
    pub(crate) urls: Vec<String>,
    dialer: Dialer,
    /// The headers that identify this member and the peer.
    headers: HeaderMap,
    /// Selects the URL to try.
    failures: AtomicUsize,
    idle: Mutex<Vec<(Instant, Connection<Body>)>>,
    permits: Semaphore,
}

impl Link {
    pub(crate) fn new(urls: Vec<String>, dialer: Dialer, headers: HeaderMap) -> Self {
        let permits = Semaphore::new(CONNECTIONS_MAX);
        Self { urls, dialer, headers, failures: AtomicUsize::new(0), idle: Mutex::default(), permits }
    }

    /// Opens a connection within the dialer's timeouts. After a failure, the next URL has its turn.
    pub(crate) async fn connect(&self) -> Result<Connection<Body>, String> {
        let turn = self.failures.load(Ordering::Relaxed);
        let url = turn.checked_rem(self.urls.len()).map(|at| &self.urls[at]).ok_or("the peer has no URL")?;
        let opened = Connection::open(&self.dialer, url).await;
        opened.map_err(|why| {
            self.failures.store(turn.wrapping_add(1), Ordering::Relaxed);
            format!("{url}: {why}")
        })
    }

    pub(crate) async fn send(
        &self,
        connection: &mut Connection<Body>,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<Reply, String> {
        Ok(connection.send(self.request(method, path, body)?).await?)
    }

    fn request(&self, method: Method, path: &str, body: Body) -> Result<http::Request<Body>, String> {
        let mut request = http::Request::builder()
            .method(method)
            .uri(path)
            .body(body)
            .map_err(|error| error.to_string())?;
        request.headers_mut().clone_from(&self.headers);
        Ok(request)
    }

    /// Sends a request once, and returns the status and the body of the response.
    pub(crate) async fn post(&self, path: &str, body: Bytes) -> Result<(u16, Bytes), String> {
        self.post_as(None, path, body).await
    }

    /// Like [`Self::post`], with a client's token.
    pub(crate) async fn post_as(
        &self,
        token: Option<HeaderValue>,
        path: &str,
        body: Bytes,
    ) -> Result<(u16, Bytes), String> {
        let _permit = self.permits.acquire().await;
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle().retain(|(since, connection)| since.elapsed() < IDLE_MAX && !connection.is_closed());
        let reused = idle().pop();
        let mut connection = match reused {
            Some((_, connection)) => connection,
            None => self.connect().await?,
        };
        let response = limited(async {
            let mut request = self.request(Method::POST, path, body.into())?;
            request.headers_mut().extend(token.map(|token| (header::AUTHORIZATION, token)));
            let mut reply = connection.send(request).await?;
            Ok((reply.status(), reply.read(MESSAGE_BYTES_MAX).await?.into()))
        });
        let response = response.await?;
        idle().push((Instant::now(), connection));
        Ok(response)
    }
}

/// Applies [`TIMEOUT`].
pub(crate) async fn limited<T>(step: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(TIMEOUT, step).await.map_err(|_| "the peer is silent")?
}
