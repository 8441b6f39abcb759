//! Binds the address of a listen URL. Errors use the wording of Go's net package, because operators and
//! scripts search for it.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use cairn_core::url::Url;
use socket2::{Domain, Protocol, SockRef, Socket as Socket2, TcpKeepalive, Type};

use super::Socket;

/// The listen backlog. The kernel caps it at its own limit.
const BACKLOG: i32 = 4096;
/// How long an accepted connection is idle before the kernel probes it; Go's default.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);

/// Options that must be set before the socket is bound.
#[derive(Clone, Copy, Debug)]
pub struct SocketOptions {
    /// `SO_REUSEADDR`. Go always sets it, so that a restart need not wait for old connections.
    pub reuse_address: bool,
    /// `SO_REUSEPORT`: several processes may share the port.
    pub reuse_port: bool,
}

impl Default for SocketOptions {
    fn default() -> Self {
        Self { reuse_address: true, reuse_port: false }
    }
}

/// Why an address cannot be bound, with the message that etcd would log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BindError {
    /// The kind of the underlying failure.
    pub kind: io::ErrorKind,
    /// The complete message.
    pub message: String,
}

impl BindError {
    fn io(context: &str, error: &io::Error) -> Self {
        Self { kind: error.kind(), message: format!("{context}: {}", reason(error)) }
    }
}

pub(super) fn bind(url: &str, options: &SocketOptions) -> Result<Socket, BindError> {
    let url = Url::parse(url)
        .map_err(|error| BindError { kind: io::ErrorKind::InvalidInput, message: error.to_string() })?;
    if url.is_unix() {
        let path = format!("{}{}", url.host_port(), url.path);
        return bind_unix(path.trim_end_matches('/')).map(Socket::Unix);
    }
    bind_tcp(&url.host_port(), options).map(Socket::Tcp)
}

fn bind_tcp(address: &str, options: &SocketOptions) -> Result<std::net::TcpListener, BindError> {
    // No host means every address of the machine, in both families.
    let wildcard = format!("[::]{address}");
    let target = if address.starts_with(':') { wildcard.as_str() } else { address };
    let mut found = target
        .to_socket_addrs()
        .map_err(|error| BindError::io(&format!("listen tcp: lookup {address}"), &error))?
        .collect::<Vec<_>>();
    // Go prefers IPv4 when a name has both.
    found.sort_by_key(|found| found.is_ipv6());
    let address = *found.first().ok_or_else(|| BindError {
        kind: io::ErrorKind::NotFound,
        message: format!("listen tcp: lookup {address}: no such host"),
    })?;
    open_tcp(address, options).map_err(|error| BindError::io(&format!("listen tcp {address}: bind"), &error))
}

fn open_tcp(address: SocketAddr, options: &SocketOptions) -> io::Result<std::net::TcpListener> {
    let socket = Socket2::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(options.reuse_address)?;
    if options.reuse_port {
        SockRef::from(&socket).set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn bind_unix(path: &str) -> Result<std::os::unix::net::UnixListener, BindError> {
    // As in etcd, any file that an earlier process left at the path is removed.
    let removed = match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    removed
        .and_then(|()| std::os::unix::net::UnixListener::bind(path))
        .and_then(|socket| socket.set_nonblocking(true).map(|()| socket))
        .map_err(|error| BindError::io(&format!("listen unix {path}: bind"), &error))
}

/// Returns the system's error message as Go prints it: in lower case, without the error number.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

/// Disables Nagle's algorithm and enables TCP keepalive. Failures are harmless and ignored.
pub(super) fn tune(stream: &tokio::net::TcpStream) {
    let _ = stream.set_nodelay(true);
    let keepalive = TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE);
    let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive);
}
