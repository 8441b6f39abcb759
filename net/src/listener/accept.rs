//! Accepts the connections of every port, whatever its protocol.
//!
//! Invariant: a listener has at most one accepted socket without a [`Slot`]. Further connections wait in the backlog.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::server::TcpConnectInfo;

use super::bind::{self, BindError, SocketOptions};
use super::slots::{Slot, Slots};
use crate::fair::Source;

/// The delay before `accept` is retried after an error such as "too many open files".
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The kernel would otherwise queue megabytes, and a client that reads them slowly would look stalled.
const UNSENT_BYTES_MAX: u32 = 256 << 10;
/// How long an accepted connection is idle before the kernel probes it; Go's default.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);

/// A connection that this process has dialled, and on which the other side acts as the client.
pub(crate) struct Dialled {
    pub(crate) stream: Box<dyn cairn_client::dial::Io>,
    pub(crate) remote: Option<SocketAddr>,
}

/// A bound TCP socket for another protocol than HTTP.
#[derive(Debug)]
pub struct RawListener {
    socket: std::net::TcpListener,
}

impl RawListener {
    /// Binds `host:port`.
    ///
    /// # Errors
    /// As [`Listener::bind`](super::Listener::bind).
    pub fn bind(address: &str) -> Result<Self, BindError> {
        Ok(Self { socket: bind::bind_tcp(address, &SocketOptions::default())? })
    }

    /// Returns the bound address.
    ///
    /// # Errors
    /// The system call failed.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns a future that runs `serve` in a new task for each connection, and never completes.
    ///
    /// # Errors
    /// The runtime cannot register the socket.
    pub fn serve<F: Future<Output = ()> + Send + 'static>(
        self,
        slots: Arc<Slots>,
        serve: impl Fn(TcpStream, Arc<Slot>) -> F + Send + 'static,
    ) -> io::Result<impl Future<Output = ()>> {
        let socket = TcpListener::from_std(self.socket)?;
        let start = move |stream, _, slot: Arc<Slot>| {
            let (source, connection) = (slot.source().clone(), serve(stream, slot.clone()));
            tokio::spawn(source.serve(connection.map(|()| drop(slot))));
        };
        Ok(async move { run(&slots, async move || tcp(&socket).await, start).await })
    }
}

/// Passes each connection from `accept` to `start`, as soon as it has a slot. Never returns.
pub(super) async fn run<S>(
    slots: &Slots,
    mut accept: impl AsyncFnMut() -> io::Result<(S, TcpConnectInfo)>,
    start: impl Fn(S, TcpConnectInfo, Arc<Slot>),
) {
    loop {
        match accept().await {
            Ok((stream, info)) => {
                let slot = slots.take(Source::new(info.remote_addr.map(|address| address.ip()))).await;
                start(stream, info, slot);
            }
            Err(error) => {
                tracing::warn!(target: cairn_client::observed::CLIENT_PORT, %error, "cannot accept a connection");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Accepts a connection without Nagle's algorithm and with TCP keepalive.
pub(super) async fn tcp(socket: &TcpListener) -> io::Result<(TcpStream, TcpConnectInfo)> {
    let (stream, remote) = socket.accept().await?;
    // The connection also works without these options.
    let _ = stream.set_nodelay(true);
    cairn_platform::limit_unsent(stream.as_fd(), UNSENT_BYTES_MAX);
    let keepalive = TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    let local_addr = stream.local_addr().ok().map(canonical);
    Ok((stream, TcpConnectInfo { local_addr, remote_addr: Some(canonical(remote)) }))
}

/// A socket for both families reports an IPv4 client as `::ffff:a.b.c.d`.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}
