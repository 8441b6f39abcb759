//! Notifies the service manager that the server is ready (`sd_notify(3)`).
//!
//! `NOTIFY_SOCKET` names a datagram socket: either a path, or on Linux an abstract name after `@`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends `READY=1` if `NOTIFY_SOCKET` is set. A failure is only logged, because the service manager has its
/// own timeout.
pub(crate) fn ready() {
    if let Some(name) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(&name)
    {
        tracing::warn!(%error, socket = ?name, "cannot notify the service manager that the server is ready");
    }
}

fn send(name: &OsStr) -> io::Result<()> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => cairn_platform::abstract_address(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address).map(drop)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn path_and_abstract_sockets_are_notified() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("cairn-ready-{}", std::process::id());
        let with_path = (UnixDatagram::bind(&path).unwrap(), path.into_os_string());
        let address = cairn_platform::abstract_address(name.as_bytes()).unwrap();
        let with_name = (UnixDatagram::bind_addr(&address).unwrap(), format!("@{name}").into());
        for (socket, name) in [with_path, with_name] {
            send(&name).unwrap();
            let mut text = [0; 100];
            let len = socket.recv(&mut text).unwrap();
            assert_eq!(&text[..len], b"READY=1\n");
        }
    }
}
