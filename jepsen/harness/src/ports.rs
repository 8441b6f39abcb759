//! Free loopback ports.
//!
//! Ports are taken from below the kernel's ephemeral range. Otherwise an outgoing connection could take a server's
//! port before the server starts, or while it restarts.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

const PORTS: Range<u16> = 12_000..32_000;
const NESTED_PORTS: Range<u16> = 10_000..12_000;

/// The variable that gives a test binary its own ports when another test binary runs it.
pub const NESTED_VARIABLE: &str = "CAIRN_NESTED_TESTS";

/// The two ports of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// The client port.
    pub client: u16,
    /// The peer port.
    pub peer: u16,
}

impl Ports {
    /// Allocates two ports with [`free_port`].
    pub fn free() -> Self {
        Self { client: free_port(), peer: free_port() }
    }

    /// Allocates the ports of `members` members.
    pub fn for_members(members: usize) -> Vec<Self> {
        (0..members).map(|_| Self::free()).collect()
    }

    /// Returns the plain-text client URL.
    pub fn client_url(self) -> String {
        loopback_url(self.client)
    }

    /// Returns the plain-text peer URL.
    pub fn peer_url(self) -> String {
        loopback_url(self.peer)
    }
}

/// Returns `http://127.0.0.1:PORT`.
pub fn loopback_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Returns an unused loopback port. A process gets the same port again only after it has been through the whole range.
///
/// # Panics
/// If every port of the range is in use.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let ports = if std::env::var_os(NESTED_VARIABLE).is_some() { NESTED_PORTS } else { PORTS };
    let count = u32::from(ports.end - ports.start);
    // Each process starts at a different offset, so that concurrent test binaries rarely collide.
    let first = std::process::id().wrapping_mul(2_654_435_761) % count;
    (0..count)
        .map(|_| ports.start + ((first + NEXT.fetch_add(1, Ordering::Relaxed)) % count) as u16)
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .unwrap_or_else(|| panic!("no loopback port in {ports:?} is free"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_are_distinct_and_below_the_ephemeral_range() {
        let ports: BTreeSet<u16> = (0..50).map(|_| free_port()).collect();
        assert_eq!(ports.len(), 50);
        assert!(ports.iter().all(|port| *port < 32_768), "{ports:?}");
    }
}
