//! Binds the address of a listen URL. Errors use the wording of Go's net package, because operators and
//! scripts search for it.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use cairn_core::url::Url;
use socket2::{Domain, Socket as Socket2, Type};

use super::Socket;

/// The listen backlog. The kernel caps it at its own limit.
const BACKLOG: i32 = 4096;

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

pub(super) fn bind_tcp(address: &str, options: &SocketOptions) -> Result<std::net::TcpListener, BindError> {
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
    let socket = open(address, Type::STREAM, options)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Binds a non-blocking UDP socket.
///
/// # Errors
/// The address cannot be bound.
pub fn bind_udp(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    open(address, Type::DGRAM, &SocketOptions { reuse_address: false, reuse_port: false }).map(Into::into)
}

/// As in Go, either wildcard address stands for both families, or for IPv4 on a kernel without IPv6.
fn open(address: SocketAddr, kind: Type, options: &SocketOptions) -> io::Result<Socket2> {
    let bind = |address: SocketAddr| {
        let socket = Socket2::new(Domain::for_address(address), kind, None)?;
        socket.set_reuse_address(options.reuse_address)?;
        if options.reuse_port {
            socket.set_reuse_port(true)?;
        }
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.bind(&address.into())?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    if !address.ip().is_unspecified() {
        return bind(address);
    }
    let both: io::Result<_> = bind((Ipv6Addr::UNSPECIFIED, address.port()).into());
    match both {
        // `0.0.0.0` also keeps to IPv4 if another socket has the port on an IPv6 address.
        Err(error) if address.is_ipv4() || error.kind() != io::ErrorKind::AddrInUse => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        both => both,
    }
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
