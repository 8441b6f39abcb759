//! A connection that carries one request after another.

use http::{HeaderValue, header};
use hyper::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::AbortHandle;

use super::{Reply, SendError, unsent};
use crate::dial::{Dialer, Target};
use crate::tls::Protocol;

/// A connection for requests with bodies of the type `B`. Dropping it also ends the response in progress.
#[derive(Debug)]
pub struct Connection<B> {
    sender: SendRequest<B>,
    host: HeaderValue,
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
        let target = Target::parse(url).map_err(unsent)?;
        let host = HeaderValue::from_str(target.authority()).map_err(unsent)?;
        let stream = dialer.connect(&target, Protocol::Http1).await.map_err(unsent)?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(unsent)?;
        Ok(Self { sender, host, task: tokio::spawn(async { drop(connection.await) }).abort_handle() })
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
        request.headers_mut().insert(header::HOST, self.host.clone());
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
