//! Describes the network interfaces, through netlink and through `ioctl`. Services use them to learn their own address.

use std::net::Ipv4Addr;

use nix::errno::Errno;
use nix::libc;

use super::{Caller, Kernel, Return};

/// The sizes of an `ifreq`, and of the name with which it begins.
const REQUEST_BYTES: usize = 40;
const NAME_BYTES: usize = 16;
const HEADER_BYTES: usize = 16;
const MTU: u32 = 1500;

struct Interface {
    index: u32,
    name: &'static str,
    address: Ipv4Addr,
    prefix_bits: u8,
    flags: i32,
    hardware_type: u16,
    hardware_address: [u8; 6],
}

impl Kernel {
    fn interfaces(&self) -> [Interface; 2] {
        let [a, b, c, d] = self.address.octets();
        let up = libc::IFF_UP | libc::IFF_RUNNING;
        let loopback = Interface {
            index: 1,
            name: "lo",
            address: Ipv4Addr::LOCALHOST,
            prefix_bits: 8,
            flags: up | libc::IFF_LOOPBACK,
            hardware_type: libc::ARPHRD_LOOPBACK,
            hardware_address: [0; 6],
        };
        let ethernet = Interface {
            index: 2,
            name: "eth0",
            address: self.address,
            prefix_bits: 24,
            flags: up,
            hardware_type: libc::ARPHRD_ETHER,
            hardware_address: [2, 0, a, b, c, d],
        };
        [loopback, ethernet]
    }

    /// Returns the datagram that answers a netlink request, or `None` unless it asks for all links or addresses.
    pub(super) fn answer_netlink(&self, request: &[u8], port: u32) -> Option<Vec<u8>> {
        let header: &[u8; HEADER_BYTES] = request.first_chunk()?;
        let message = |kind: u16, body: Vec<u8>| {
            let len = ((HEADER_BYTES + body.len()) as u32).to_le_bytes();
            let flags = (libc::NLM_F_MULTI as u16).to_le_bytes();
            [&len[..], &kind.to_le_bytes(), &flags, &header[8..12], &port.to_le_bytes(), &body].concat()
        };
        let mut messages = match u16::from_le_bytes([header[4], header[5]]) {
            libc::RTM_GETLINK => self.interfaces().map(|one| message(libc::RTM_NEWLINK, one.link())),
            libc::RTM_GETADDR => self.interfaces().map(|one| message(libc::RTM_NEWADDR, one.assignment())),
            _ => return None,
        }
        .concat();
        messages.extend(message(libc::NLMSG_DONE as u16, vec![0; 4]));
        Some(messages)
    }

    /// Serves an `ioctl` of a socket. Any request that does not describe an interface fails.
    pub(super) fn describe_interface(&self, caller: Caller, request: u64, argument: u64) -> Return {
        let interfaces = self.interfaces();
        if request == libc::SIOCGIFCONF {
            let [capacity, buffer] = caller.memory.words(argument)?;
            let mut list = interfaces.map(|one| one.request(&socket_address(one.address))).concat();
            if buffer != 0 {
                list.truncate(capacity as u32 as usize / REQUEST_BYTES * REQUEST_BYTES);
                caller.copy_out(buffer, &list)?;
            }
            return caller.copy_out(argument, &(list.len() as u32).to_le_bytes()).and(Ok(0));
        }
        if !(libc::SIOCGIFNAME..=libc::SIOCGIFINDEX).contains(&request) {
            return Err(Errno::ENOTTY.into());
        }
        let found = if request == libc::SIOCGIFNAME {
            let index = caller.memory.int(argument + NAME_BYTES as u64)? as u32;
            interfaces.iter().find(|one| one.index == index)
        } else {
            let name = caller.memory.string(argument)?;
            interfaces.iter().find(|one| one.name == name)
        };
        let one = found.ok_or(Errno::ENODEV)?;
        let value = match request {
            libc::SIOCGIFNAME | libc::SIOCGIFINDEX => one.index.to_le_bytes().to_vec(),
            libc::SIOCGIFFLAGS => one.flags.to_le_bytes().to_vec(),
            libc::SIOCGIFMTU => MTU.to_le_bytes().to_vec(),
            libc::SIOCGIFADDR => socket_address(one.address),
            libc::SIOCGIFNETMASK => socket_address((u32::MAX << (32 - one.prefix_bits)).into()),
            libc::SIOCGIFHWADDR => [&one.hardware_type.to_le_bytes()[..], &one.hardware_address].concat(),
            _ => return Err(Errno::ENOTTY.into()),
        };
        caller.copy_out(argument, &one.request(&value)).and(Ok(0))
    }
}

impl Interface {
    /// Returns an `ifinfomsg` with its attributes.
    fn link(&self) -> Vec<u8> {
        let numbers = [u32::from(self.hardware_type) << 16, self.index, self.flags as u32, 0];
        let mut body = numbers.map(u32::to_le_bytes).concat();
        body.extend(attribute(libc::IFLA_IFNAME, format!("{}\0", self.name).as_bytes()));
        body.extend(attribute(libc::IFLA_MTU, &MTU.to_le_bytes()));
        body.extend(attribute(libc::IFLA_ADDRESS, &self.hardware_address));
        body
    }

    /// Returns an `ifaddrmsg` with its attributes.
    fn assignment(&self) -> Vec<u8> {
        let mut body = [[libc::AF_INET as u8, self.prefix_bits, 0, 0], self.index.to_le_bytes()].concat();
        body.extend(attribute(libc::IFA_ADDRESS, &self.address.octets()));
        body.extend(attribute(libc::IFA_LOCAL, &self.address.octets()));
        body.extend(attribute(libc::IFA_LABEL, format!("{}\0", self.name).as_bytes()));
        body
    }

    /// Returns an `ifreq`.
    fn request(&self, value: &[u8]) -> Vec<u8> {
        let mut bytes = self.name.as_bytes().to_vec();
        bytes.resize(NAME_BYTES, 0);
        bytes.extend(value);
        bytes.resize(REQUEST_BYTES, 0);
        bytes
    }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_le_bytes(), &kind.to_le_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn socket_address(address: Ipv4Addr) -> Vec<u8> {
    [[libc::AF_INET as u8, 0, 0, 0], address.octets()].concat()
}
