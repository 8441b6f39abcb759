//! Opens all outgoing connections: to peers, to a cluster that a member joins, and from clients and proxies.
//!
//! The URL's scheme selects TCP or a Unix socket, and plain text or TLS; an unknown scheme is an error. A
//! dialer without TLS options trusts the system's CAs.

mod target;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, UnixStream, lookup_host};
use tonic::transport::{Channel, Endpoint};

use self::target::Address;
pub use self::target::{Target, with_scheme};
use crate::tls::{Connector, Protocol};

/// HTTP/2's largest window, so that an unread stream does not block the others on its connection. The HTTP/2 library also
/// derives from this window how many small frames may be unread before it closes the connection.
const CONNECTION_WINDOW_BYTES: u32 = u32::MAX >> 1;

/// Opens connections. Clones share the TLS configuration.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    tls: Option<Connector>,
    /// The source address of TCP connections; `None` leaves the choice to the kernel.
    source: Option<IpAddr>,
    network: Option<Arc<dyn Network>>,
}

/// Replaces TCP in a simulation.
pub trait Network: Send + Sync + std::fmt::Debug {
    /// Opens a connection to a host.
    fn connect(&self, host: &str) -> BoxFuture<'static, io::Result<Box<dyn Io>>>;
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

    /// Opens connections through `network` instead of TCP.
    #[must_use]
    pub fn with_network(self, network: Arc<dyn Network>) -> Self {
        Self { network: Some(network), ..self }
    }

    /// Returns the TLS connector, if one was configured.
    pub fn tls(&self) -> Option<&Connector> {
        self.tls.as_ref()
    }

    /// Opens a connection, including the TLS handshake if the target uses TLS.
    pub(crate) async fn connect(&self, target: &Target, protocol: Protocol) -> io::Result<Stream> {
        let stream = match &target.address {
            Address::Port(_) if let Some(network) = &self.network => {
                Stream::Boxed(network.connect(&target.host).await?)
            }
            Address::Port(port) => {
                let stream = self.connect_tcp(&target.host, *port).await?;
                stream.set_nodelay(true)?;
                Stream::Plain(stream)
            }
            Address::Socket(path) => Stream::Boxed(Box::new(UnixStream::connect(path).await?)),
        };
        self.secure(target, protocol, stream).await
    }

    async fn connect_tcp(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let Some(source) = self.source else { return TcpStream::connect((host, port)).await };
        let mut failure = io::Error::other(format!("{host} has no address of the same family as {source}"));
        for address in
            lookup_host((host, port)).await?.filter(|address| address.is_ipv4() == source.is_ipv4())
        {
            let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.bind((source, 0).into())?;
            match socket.connect(address).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            }
        }
        Err(failure)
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
        let secured = tls.connect(&target.host, protocol, stream).await;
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
    /// the TLS handshake.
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
        let endpoint = configure(endpoint.initial_connection_window_size(CONNECTION_WINDOW_BYTES));
        let (dialer, mut may_connect) = (self.clone(), true);
        let connector = tower::service_fn(move |_: Uri| {
            let (dialer, target) = (dialer.clone(), target.clone());
            let may_connect = std::mem::replace(&mut may_connect, reconnects);
            async move {
                if !may_connect {
                    return Err(io::Error::from(io::ErrorKind::NotConnected));
                }
                dialer.connect(&target, Protocol::Http2).await.map(TokioIo::new)
            }
        });
        endpoint.connect_with_connector(connector).await.map_err(|error| innermost(&error))
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_comes_from_the_source_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Target::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let source = IpAddr::from([127, 0, 0, 9]);
        let _stream =
            Dialer::default().with_source(Some(source)).connect(&target, Protocol::Http2).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip(), source);
    }
}
