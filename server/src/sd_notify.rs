//! Tells the service manager how the start proceeds (`sd_notify(3)`).
//!
//! `NOTIFY_SOCKET` names a datagram socket: either a path, or on Linux an abstract name after `@`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// Reports that the server is ready.
pub(crate) fn ready() {
    notify("READY=1\n", "ready");
}

/// Asks for at least this much more time for the start.
pub(crate) fn extend_timeout(time: Duration) {
    notify(&format!("EXTEND_TIMEOUT_USEC={}\n", time.as_micros()), "starting");
}

/// Sends a message if `NOTIFY_SOCKET` is set. A failure is only logged, because the service manager has its
/// own timeout.
fn notify(message: &str, state: &str) {
    if let Some(name) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(&name, message)
    {
        tracing::warn!(%error, socket = ?name, "cannot notify the service manager that the server is {state}");
    }
}

fn send(name: &OsStr, message: &str) -> io::Result<()> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => cairn_platform::abstract_address(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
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
            send(&name, "READY=1\n").unwrap();
            let mut text = [0; 100];
            let len = socket.recv(&mut text).unwrap();
            assert_eq!(&text[..len], b"READY=1\n");
        }
    }
}
