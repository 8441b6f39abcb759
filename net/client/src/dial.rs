//! Opens all outgoing connections: to peers, to a cluster that a member joins, and from clients and proxies.
//!
//! The URL's scheme selects TCP or a Unix socket, and plain text or TLS; an unknown scheme is an error. A
//! dialer without TLS options trusts the system's CAs.
//!
//! The settings follow Go's where the libraries allow it. Check them when h2, hyper or tonic is upgraded. These
//! differences from grpc-go 1.82 and Go 1.26 remain:
//!
//! - Unread small DATA frames may cost 1 GiB, which is the full windows of about 90 streams of 40-byte events.
//! - A connection ends after about 100 empty DATA frames. h2 has no setting for that, but a gRPC message has at least five
//!   bytes.
//! - An HTTP/1.1 response may have 100 header fields. Members send far fewer.
//!
//! Invariant: a timeout for connecting starts when the host's addresses are known.

mod spare;
mod target;
mod tcp;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

pub use self::spare::Spare;
use self::target::Address;
pub use self::target::{Target, with_scheme};
pub(crate) use self::tcp::STAGGER;
use crate::names::{self, addresses};
use crate::tls::{Connector, Protocol};

/// HTTP/2's largest window, so that an unread stream does not block the others on its connection. The HTTP/2 library also
/// derives from this window how many small frames may be unread before it closes the connection.
const CONNECTION_WINDOW_BYTES: u32 = u32::MAX >> 1;
/// grpc-go's limit. An error message travels in a header, and may quote the request.
const HEADER_BYTES_MAX: u32 = 16 << 20;
/// The time that etcd allows for a TLS handshake with a peer.
const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens connections. Clones share the TLS configuration.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    tls: Option<Connector>,
    /// The source address of TCP connections; `None` leaves the choice to the kernel.
    source: Option<IpAddr>,
    /// The timeout of TCP's handshake with a peer.
    peer_timeout: Option<Duration>,
    /// Supplies the connections in place of the network.
    spare: Option<Spare>,
}

impl From<Connector> for Dialer {
    fn from(tls: Connector) -> Self {
        Self { tls: Some(tls), ..Self::default() }
    }
}

/// An open connection.
#[derive(Debug)]
pub enum Stream {
    /// Plain text over TCP.
    Plain(TcpStream),
    /// TLS, a Unix socket, or both.
    Boxed(Box<dyn Io>),
}

/// A byte stream of any transport.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug> Io for T {}

impl Dialer {
    /// Sets the source address of TCP connections.
    #[must_use]
    pub fn with_source(self, source: Option<IpAddr>) -> Self {
        Self { source, ..self }
    }

    /// Limits every connection as etcd does between peers: TCP gets `limit`, and TLS ten more seconds.
    #[must_use]
    pub fn with_peer_timeout(self, limit: Duration) -> Self {
        Self { peer_timeout: Some(limit), ..self }
    }

    /// Takes each connection from `spare` instead of dialling. The URL still decides about TLS and the expected name.
    #[must_use]
    pub fn with_spare(self, spare: Spare) -> Self {
        Self { spare: Some(spare), ..self }
    }

    /// Returns the first address of the host in `url`.
    pub async fn address(&self, url: &str) -> Option<SocketAddr> {
        let target = Target::parse(url).ok()?;
        let Address::Port(port) = target.address else { return None };
        addresses(&target.host, port).await.ok()?.into_iter().next()
    }

    /// Returns the TLS connector, if one was configured.
    pub fn tls(&self) -> Option<&Connector> {
        self.tls.as_ref()
    }

    /// Waits for the look-up of the host in `url`, so that a connection that follows need not. Returns false if the look-up
    /// failed; that connection reports the reason.
    pub async fn look_up(&self, url: &str) -> bool {
        match Target::parse(url) {
            Ok(target) if target.is_unix() || self.spare.is_some() => true,
            Ok(target) => addresses(&target.host, 0).await.is_ok(),
            Err(_) => false,
        }
    }

    /// Runs `call`, which connects to `url`, with a timeout that starts after the look-up.
    ///
    /// # Errors
    /// The call took longer than `limit`.
    pub async fn timeout<F: Future>(
        &self,
        url: &str,
        limit: Duration,
        call: F,
    ) -> Result<F::Output, Elapsed> {
        self.look_up(url).await;
        timeout(limit, call).await
    }

    /// Opens a TCP connection to `host:port`. `limit` starts after the look-up.
    ///
    /// # Errors
    /// The look-up failed, or no address accepted the connection in time.
    pub async fn tcp(&self, address: &str, limit: Duration) -> io::Result<TcpStream> {
        let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = parts.ok_or_else(|| io::Error::other("invalid socket address"))?;
        let found = addresses(host.trim_matches(['[', ']']), port).await?;
        timeout(limit, tcp::connect(host, found, self.source)).await?
    }

    /// Opens a connection, including the TLS handshake if the target uses TLS.
    pub(crate) fn connect<'a>(
        &'a self,
        target: &'a Target,
        protocol: Protocol,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let (host, limit) = (&target.host, self.peer_timeout);
            let stream = match (&self.spare, &target.address) {
                // The other side dials the next connection, with a TLS handshake of its own.
                (Some(spare), _) => {
                    within(limit.map(|limit| 2 * limit), async { Ok(spare.take().await) }).await?
                }
                (None, Address::Port(port)) => {
                    let found = addresses(host, *port).await?;
                    Stream::Plain(within(limit, tcp::connect(host, found, self.source)).await?)
                }
                (None, Address::Socket(path)) => {
                    Stream::Boxed(Box::new(within(limit, UnixStream::connect(path)).await?))
                }
            };
            within(limit.and(Some(PEER_HANDSHAKE_TIMEOUT)), self.secure(target, protocol, stream)).await
        })
    }

    /// Performs the TLS handshake on an open connection, if the target uses TLS.
    pub(crate) async fn secure(
        &self,
        target: &Target,
        protocol: Protocol,
        stream: Stream,
    ) -> io::Result<Stream> {
        if !target.is_tls() {
            return Ok(stream);
        }
        let system;
        let tls = match &self.tls {
            Some(tls) => tls,
            None => {
                system = Connector::system().map_err(io::Error::other)?;
                &system
            }
        };
        // A certificate has no IPv6 zone.
        let name = target.host.split('%').next().unwrap_or_default();
        let secured = tls.connect(name, protocol, stream).await;
        secured.map(|stream| Stream::Boxed(Box::new(stream))).map_err(|why| io::Error::other(why.to_string()))
    }

    /// Opens a connection for HTTP/2 to the host and port of `uri`.
    ///
    /// # Errors
    /// The connection failed, or one side rejected the other's certificate.
    pub async fn http2(&self, uri: &Uri) -> io::Result<Stream> {
        self.connect(&Target::parse(&uri.to_string()).map_err(io::Error::other)?, Protocol::Http2).await
    }

    /// Opens a gRPC channel to `url`, with the options that `configure` sets. The connect timeout includes
    /// the TLS handshake, but not the look-up.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn channel(
        &self,
        url: &str,
        configure: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<Channel, String> {
        self.open_channel(url, configure, true).await
    }

    /// Like [`Self::channel`]. Unless `reconnects` is set, the channel fails permanently when its first
    /// connection ends.
    pub(crate) async fn open_channel(
        &self,
        url: &str,
        configure: impl FnOnce(Endpoint) -> Endpoint,
        reconnects: bool,
    ) -> Result<Channel, String> {
        let target = Target::parse(url)?;
        let scheme = if target.is_tls() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{}", target.authority()));
        let endpoint = endpoint.map_err(|error| format!("bad URL: {error}"))?;
        let endpoint = endpoint
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_max_header_list_size(HEADER_BYTES_MAX)
            // The library counts responses that cross a cancellation as errors, over the connection's whole life.
            .http2_max_local_error_reset_streams(None);
        let mut endpoint = configure(endpoint);
        let limit = endpoint.get_connect_timeout();
        if let Some(limit) = limit {
            // tonic's own timer includes the look-up.
            endpoint = endpoint.connect_timeout(limit.saturating_add(names::TIMEOUT));
        }
        let url = url.to_owned();
        let (dialer, mut may_connect) = (self.clone(), true);
        let connector = tower::service_fn(move |_: Uri| {
            let (dialer, target, url) = (dialer.clone(), target.clone(), url.clone());
            let may_connect = std::mem::replace(&mut may_connect, reconnects);
            async move {
                if !may_connect {
                    return Err(io::Error::from(io::ErrorKind::NotConnected));
                }
                dialer.look_up(&url).await;
                within(limit, dialer.connect(&target, Protocol::Http2)).await.map(TokioIo::new)
            }
        });
        endpoint.connect_with_connector(connector).await.map_err(|error| innermost(&error))
    }
}

async fn within<T>(limit: Option<Duration>, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let Some(limit) = limit else { return step.await };
    timeout(limit, step).await.map_err(|elapsed| io::Error::new(io::ErrorKind::TimedOut, elapsed))?
}

/// Returns the root cause of an error. tonic's outer error is only "transport error".
fn innermost(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Boxed(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Boxed(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Boxed(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Boxed(stream) => stream.is_write_vectored(),
        }
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Boxed(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    #[inline]
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Boxed(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
