//! A UDP socket that responds from the address to which the query was sent.
//!
//! On a wildcard address the kernel would choose the source by the route to the client, and clients discard a
//! response from an address that they did not query.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// A UDP socket that tracks the local address of each datagram.
pub(super) struct Socket(UdpSocket);

/// The client's address and the local address of a datagram.
pub(super) struct Route {
    client: Option<SockaddrStorage>,
    local: Option<ControlMessageOwned>,
}

impl Route {
    pub(super) fn client(&self) -> Option<IpAddr> {
        let client = self.client.as_ref()?;
        let v4 = client.as_sockaddr_in().map(|address| address.ip().into());
        v4.or_else(|| Some(client.as_sockaddr_in6()?.ip().to_canonical()))
    }
}

/// Binds a socket that records the destination of each datagram.
pub(super) fn bind(address: &std::net::SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = cairn_net::listener::bind_udp(*address)?;
    if socket.local_addr()?.is_ipv4() {
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
    } else {
        // This covers IPv4 clients of a dual-stack socket, as mapped addresses.
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    }
    Ok(socket)
}

impl Socket {
    /// Registers a socket from [`bind`] with the current runtime.
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        UdpSocket::from_std(socket).map(Self)
    }

    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Route)> {
        let receive = || {
            let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in6_pktinfo));
            let message = recvmsg(self.0.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
            let mut local = message.cmsgs()?.next();
            // The routing table chooses the interface.
            match &mut local {
                Some(ControlMessageOwned::Ipv4PacketInfo(in_pktinfo { ipi_ifindex, .. })) => *ipi_ifindex = 0,
                Some(ControlMessageOwned::Ipv6PacketInfo(in6_pktinfo { ipi6_ifindex, .. })) => {
                    *ipi6_ifindex = 0
                }
                _ => {}
            }
            Ok((message.bytes, Route { client: message.address, local }))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    /// Sends a response. Errors are ignored, because the client will retry.
    pub(super) async fn respond(&self, response: &[u8], route: &Route) {
        let send = || {
            let local = match &route.local {
                Some(ControlMessageOwned::Ipv4PacketInfo(info)) => Some(ControlMessage::Ipv4PacketInfo(info)),
                Some(ControlMessageOwned::Ipv6PacketInfo(info)) => Some(ControlMessage::Ipv6PacketInfo(info)),
                _ => None,
            };
            let parts = [IoSlice::new(response)];
            Ok(sendmsg(
                self.0.as_raw_fd(),
                &parts,
                local.as_slice(),
                MsgFlags::empty(),
                route.client.as_ref(),
            )?)
        };
        let _ = self.0.async_io(Interest::WRITABLE, send).await;
    }
}
