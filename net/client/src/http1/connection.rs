//! A connection that carries one request after another.

use http::{HeaderMap, HeaderValue, header};
use hyper::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::AbortHandle;

use super::{Reply, SendError, proxy, unsent};
use crate::dial::{Dialer, Target};
use crate::tls::Protocol;

/// A connection for requests with bodies of the type `B`. Dropping it also ends the response in progress.
#[derive(Debug)]
pub struct Connection<B> {
    sender: SendRequest<B>,
    /// The headers that each request gets.
    headers: HeaderMap,
    /// The scheme and the host, if a proxy reads the requests and therefore needs absolute URLs.
    origin: Option<String>,
    task: AbortHandle,
}

impl<B> Connection<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    /// Connects to the server at `url`.
    ///
    /// # Errors
    /// The URL is invalid, or the server cannot be reached.
    pub async fn open(dialer: &Dialer, url: &str) -> Result<Self, SendError> {
        Self::open_through(dialer, url, None).await
    }

    /// Like [`Self::open`], through the HTTP proxy at the URL `proxy`, which may contain a user and a password.
    ///
    /// # Errors
    /// A URL is invalid, the proxy refuses the connection, or the server cannot be reached.
    pub async fn open_through(dialer: &Dialer, url: &str, proxy: Option<&str>) -> Result<Self, SendError> {
        let target = Target::parse(url).map_err(unsent)?;
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, HeaderValue::from_str(target.authority()).map_err(unsent)?);
        let mut origin = None;
        if let Some(proxy) = proxy.filter(|_| !target.is_tls()) {
            proxy::authorize(proxy, &mut headers);
            origin = Some(format!("http://{}", target.authority()));
        }
        let stream = match proxy {
            Some(proxy) => proxy::connect(dialer, proxy, &target).await,
            None => dialer.connect(&target, Protocol::Http1).await,
        };
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream.map_err(unsent)?)).await.map_err(unsent)?;
        Ok(Self {
            sender,
            headers,
            origin,
            task: tokio::spawn(async { drop(connection.await) }).abort_handle(),
        })
    }

    /// Returns whether the server has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request whose URI is a path. The previous response must have been read to its end.
    ///
    /// # Errors
    /// No response arrived.
    pub async fn send(&mut self, mut request: http::Request<B>) -> Result<Reply, SendError> {
        for (name, value) in &self.headers {
            request.headers_mut().insert(name, value.clone());
        }
        if let Some(origin) = &self.origin {
            *request.uri_mut() = format!("{origin}{}", request.uri()).parse().map_err(unsent)?;
        }
        self.sender.ready().await.map_err(unsent)?;
        let response = self.sender.send_request(request).await;
        response.map(|response| Reply { response }).map_err(super::sent)
    }
}

impl<B> Drop for Connection<B> {
    fn drop(&mut self) {
        self.task.abort();
    }
}
