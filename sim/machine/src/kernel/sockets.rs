//! The calls on TCP sockets over IPv4. A listener accepts connections to any address of its machine.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use cairn_sim::time::SECOND;
use nix::errno::Errno;
use nix::libc;

use super::{Caller, Kernel, Kind, OtherSocket, Outcome, Return, Socket, threads};
use crate::tcp::Connection;

const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// The bits of a socket's type that are not flags.
const TYPE_MASK: i32 = 0xf;
const TCP_INFO_BYTES: usize = 104;
const TCP_ESTABLISHED: u8 = 1;
const TCP_CLOSE: u8 = 7;
/// Linux's values of the options that a program has not set.
const DEFAULTS: [((i32, i32), i32); 16] = [
    ((libc::SOL_SOCKET, libc::SO_BROADCAST), 0),
    ((libc::SOL_SOCKET, libc::SO_INCOMING_NAPI_ID), 0),
    ((libc::SOL_SOCKET, libc::SO_KEEPALIVE), 0),
    ((libc::SOL_SOCKET, libc::SO_OOBINLINE), 0),
    ((libc::SOL_SOCKET, libc::SO_RCVLOWAT), 1),
    ((libc::SOL_SOCKET, libc::SO_REUSEADDR), 0),
    ((libc::SOL_SOCKET, libc::SO_REUSEPORT), 0),
    ((libc::SOL_IP, libc::IP_TOS), 0),
    ((libc::SOL_IP, libc::IP_TTL), 64),
    ((libc::SOL_TCP, libc::TCP_CORK), 0),
    ((libc::SOL_TCP, libc::TCP_KEEPCNT), 9),
    ((libc::SOL_TCP, libc::TCP_KEEPIDLE), 7200),
    ((libc::SOL_TCP, libc::TCP_KEEPINTVL), 75),
    ((libc::SOL_TCP, libc::TCP_NODELAY), 0),
    ((libc::SOL_TCP, libc::TCP_QUICKACK), 1),
    ((libc::SOL_TCP, libc::TCP_USER_TIMEOUT), 0),
];

/// The address of a buffer, and the address of its length.
type Buffer = (u64, u64);

impl Default for Socket {
    fn default() -> Self {
        Self {
            local: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0),
            remote: None,
            is_announced: false,
            connection: Connection::default(),
            backlog: None,
            options: BTreeMap::new(),
        }
    }
}

impl Socket {
    /// Returns the timeout in the option `SO_RCVTIMEO` or `SO_SNDTIMEO`.
    pub(super) fn timeout(&self, option: i32) -> Option<u64> {
        let [seconds, micros] = self.options.get(&(libc::SOL_SOCKET, option))?.as_chunks().0 else {
            return None;
        };
        let nanos = u64::from_le_bytes(*micros).saturating_mul(1000);
        threads::duration(u64::from_le_bytes(*seconds), nanos).ok().filter(|timeout| *timeout > 0)
    }
}

impl Kernel {
    /// Other kinds of sockets fail, as on a kernel without them. Name look-ups therefore fail at once.
    pub(super) fn open_socket(&mut self, caller: Caller, family: i32, kind: i32, protocol: i32) -> Return {
        let is_udp = family == libc::AF_INET && kind & TYPE_MASK == libc::SOCK_DGRAM;
        // A list of refusals must not have the sockets that libraries open only to ask a question.
        if self.refusals.is_some() && (is_udp || [libc::AF_UNIX, libc::AF_NETLINK].contains(&family)) {
            let socket = Kind::OtherSocket(OtherSocket { family, remote: None, unread: Vec::new() });
            return Ok(self.open_object(caller, socket, kind & !TYPE_MASK | libc::O_RDWR));
        }
        if family != libc::AF_INET {
            return Err(Errno::EAFNOSUPPORT.into());
        }
        if kind & TYPE_MASK != libc::SOCK_STREAM || ![0, libc::IPPROTO_TCP].contains(&protocol) {
            return Err(self.decline("a socket of this type or protocol", Errno::EPROTONOSUPPORT));
        }
        Ok(self.open_object(caller, Kind::Socket(Box::default()), kind & !TYPE_MASK | libc::O_RDWR))
    }

    /// Checks that a descriptor is a TCP socket or an end of a socket pair, and returns the descriptor.
    pub(super) fn any_socket(&self, caller: Caller, descriptor: u64) -> Return {
        let object = &self.objects[&self.resolve(caller, descriptor)?];
        match object.kind {
            Kind::Socket(_) => Ok(descriptor),
            Kind::Pipe { .. } if object.flags & libc::O_ACCMODE == libc::O_RDWR => Ok(descriptor),
            _ => Err(Errno::ENOTSOCK.into()),
        }
    }

    /// Returns the object of a TCP socket.
    fn resolve_socket(&self, caller: Caller, descriptor: u64) -> Return {
        let id = self.resolve(caller, self.any_socket(caller, descriptor)?)?;
        if let Kind::Socket(_) = self.objects[&id].kind { Ok(id) } else { Err(Errno::EOPNOTSUPP.into()) }
    }

    /// Gives a socket a port, unless it has one, and returns the port.
    fn assign_port(&mut self, id: u64) -> u16 {
        if self.socket(id).local.port() == 0 {
            self.last_port = self.last_port.wrapping_add(1).max(FIRST_EPHEMERAL_PORT);
            let port = self.last_port;
            self.socket(id).local.set_port(port);
        }
        self.socket(id).local.port()
    }

    pub(super) fn bind(&mut self, caller: Caller, descriptor: u64, address: u64) -> Return {
        let id = self.resolve_socket(caller, descriptor)?;
        let address = read_address(caller, address)?;
        if self.socket(id).local.port() != 0 {
            return Err(Errno::EINVAL.into());
        }
        if self.listeners.contains_key(&address.port()) {
            return Err(Errno::EADDRINUSE.into());
        }
        self.socket(id).local = address;
        self.assign_port(id);
        Ok(0)
    }

    pub(super) fn listen(&mut self, caller: Caller, descriptor: u64) -> Return {
        let id = self.resolve_socket(caller, descriptor)?;
        if self.socket(id).remote.is_some() {
            return Err(Errno::EINVAL.into());
        }
        let port = self.assign_port(id);
        if *self.listeners.entry(port).or_insert(id) != id {
            return Err(Errno::EADDRINUSE.into());
        }
        self.socket(id).backlog.get_or_insert_default();
        Ok(0)
    }

    pub(super) fn accept(&mut self, caller: Caller, descriptor: u64, address: Buffer, flags: i32) -> Return {
        let listener = self.resolve_socket(caller, descriptor)?;
        let Some(id) = self.socket(listener).backlog.as_mut().ok_or(Errno::EINVAL)?.pop_front() else {
            return Err(self.wait_for(caller, listener, libc::SO_RCVTIMEO));
        };
        let object = self.object(id);
        object.descriptors = 0;
        object.flags |= flags & libc::O_NONBLOCK;
        let descriptor = self.attach(caller.process, id, 0, flags);
        if let Some(remote) = self.socket(id).remote.filter(|_| address.0 != 0) {
            write_address(caller, address, remote)?;
        }
        Ok(descriptor)
    }

    pub(super) fn connect(&mut self, caller: Caller, descriptor: u64, address: u64) -> Return {
        let id = self.resolve_socket(caller, descriptor)?;
        let socket = self.socket(id);
        if socket.is_announced || socket.backlog.is_some() {
            return Err(Errno::EISCONN.into());
        }
        let mut in_progress = Errno::EALREADY;
        if socket.remote.is_none() {
            self.start_connection(id, read_address(caller, address)?)?;
            in_progress = Errno::EINPROGRESS;
        }
        let socket = self.socket(id);
        if socket.connection.is_connecting() {
            return match self.wait_for(caller, id, libc::SO_SNDTIMEO) {
                Outcome::Failed(_) => Err(in_progress.into()),
                blocked => Err(blocked),
            };
        }
        if socket.connection.is_broken {
            // The socket can be connected again.
            socket.remote = None;
            let connection = std::mem::take(&mut socket.connection);
            return Err(connection.error.unwrap_or(Errno::ECONNABORTED).into());
        }
        socket.is_announced = true;
        Ok(0)
    }

    pub(super) fn start_connection(&mut self, id: u64, mut remote: SocketAddrV4) -> Result<(), Errno> {
        if remote.ip().is_unspecified() {
            remote.set_ip(Ipv4Addr::LOCALHOST);
        }
        let port = self.assign_port(id);
        if self.connections.contains_key(&(port, remote)) {
            return Err(Errno::EADDRNOTAVAIL);
        }
        self.connections.insert((port, remote), id);
        let source = if remote.ip().is_loopback() { Ipv4Addr::LOCALHOST } else { self.address };
        let now = self.now;
        let socket = self.socket(id);
        socket.local.set_ip(source);
        socket.remote = Some(remote);
        self.with_connection(id, |connection| connection.connect(now));
        Ok(())
    }

    pub(super) fn shutdown(&mut self, caller: Caller, descriptor: u64, how: i32) -> Return {
        let id = self.resolve_socket(caller, descriptor)?;
        if !(libc::SHUT_RD..=libc::SHUT_RDWR).contains(&how) {
            return Err(Errno::EINVAL.into());
        }
        let now = self.now;
        let socket = self.socket(id);
        if socket.backlog.is_some() {
            if how != libc::SHUT_WR {
                self.stop_listening(id);
            }
        } else if socket.remote.is_none() || socket.connection.is_finished() {
            return Err(Errno::ENOTCONN.into());
        } else {
            socket.is_announced |= !socket.connection.is_connecting();
            socket.connection.is_deaf |= how != libc::SHUT_WR;
            if how != libc::SHUT_RD {
                self.with_connection(id, |connection| connection.shut_down(now));
            }
        }
        self.notify(id);
        Ok(0)
    }

    pub(super) fn socket_name(
        &mut self,
        caller: Caller,
        descriptor: u64,
        buffer: Buffer,
        of_peer: bool,
    ) -> Return {
        let socket = self.socket(self.resolve_socket(caller, descriptor)?);
        let is_connected = !socket.connection.is_connecting() && !socket.connection.is_finished();
        let address = if of_peer { socket.remote.filter(|_| is_connected) } else { Some(socket.local) };
        write_address(caller, buffer, address.ok_or(Errno::ENOTCONN)?)
    }

    /// Stores an option. Only the timeouts and the idle time of keep-alives have an effect.
    pub(super) fn set_option(
        &mut self,
        caller: Caller,
        descriptor: u64,
        option: (i32, i32),
        value: Vec<u8>,
    ) -> Return {
        let socket = self.socket(self.resolve_socket(caller, descriptor)?);
        if option == (libc::SOL_TCP, libc::TCP_KEEPIDLE) {
            let seconds = u32::from_le_bytes(*value.first_chunk().ok_or(Errno::EINVAL)?);
            socket.connection.keep_alive = Some(u64::from(seconds) * SECOND);
        }
        socket.options.insert(option, value);
        Ok(0)
    }

    pub(super) fn option(
        &mut self,
        caller: Caller,
        descriptor: u64,
        option: (i32, i32),
        buffer: Buffer,
    ) -> Return {
        let window = self.conditions.window as i32;
        let lists_refusals = self.refusals.is_some();
        let socket = self.socket(self.resolve_socket(caller, descriptor)?);
        let number = match option {
            _ if socket.options.contains_key(&option) => {
                return write_buffer(caller, buffer, &socket.options[&option]);
            }
            (libc::SOL_SOCKET, libc::SO_RCVTIMEO | libc::SO_SNDTIMEO) => {
                return write_buffer(caller, buffer, &[0; 16]);
            }
            (libc::SOL_SOCKET, libc::SO_ERROR) => {
                socket.connection.error.take().map_or(0, |error| error as i32)
            }
            (libc::SOL_SOCKET, libc::SO_TYPE) => libc::SOCK_STREAM,
            (libc::SOL_SOCKET, libc::SO_DOMAIN) => libc::AF_INET,
            (libc::SOL_SOCKET, libc::SO_PROTOCOL) => libc::IPPROTO_TCP,
            (libc::SOL_SOCKET, libc::SO_LINGER) => return write_buffer(caller, buffer, &[0; 8]),
            // Go's gRPC collects these statistics. All but the state are 0.
            (libc::SOL_TCP, libc::TCP_INFO) if lists_refusals => {
                let is_open = socket.remote.is_some() && !socket.connection.is_finished();
                let mut info = [0; TCP_INFO_BYTES];
                info[0] = if is_open { TCP_ESTABLISHED } else { TCP_CLOSE };
                return write_buffer(caller, buffer, &info);
            }
            (libc::SOL_SOCKET, libc::SO_SNDBUF | libc::SO_RCVBUF) => window,
            (libc::SOL_SOCKET, libc::SO_ACCEPTCONN) => socket.backlog.is_some().into(),
            (level, name) => match DEFAULTS.iter().find(|(known, _)| *known == option) {
                Some((_, value)) => *value,
                None => {
                    let what = format!("the socket option {name} of level {level}");
                    return Err(self.decline(what, Errno::ENOPROTOOPT));
                }
            },
        };
        write_buffer(caller, buffer, &number.to_le_bytes())
    }
}

pub(super) fn read_address(caller: Caller, address: u64) -> Return<SocketAddrV4> {
    let [family, _, high, low, ip @ ..] = caller.memory.words::<1>(address)?[0].to_le_bytes();
    if i32::from(family) != libc::AF_INET {
        return Err(Errno::EAFNOSUPPORT.into());
    }
    Ok(SocketAddrV4::new(ip.into(), u16::from_be_bytes([high, low])))
}

pub(super) fn write_address(caller: Caller, buffer: Buffer, address: SocketAddrV4) -> Return {
    let family = (libc::AF_INET as u16).to_le_bytes();
    let bytes = [&family[..], &address.port().to_be_bytes(), &address.ip().octets(), &[0; 8]].concat();
    write_buffer(caller, buffer, &bytes)
}

/// Writes as much as fits, and then the full length.
pub(super) fn write_buffer(caller: Caller, (address, len): Buffer, bytes: &[u8]) -> Return {
    let capacity = caller.memory.int(len)? as usize;
    caller.copy_out(address, &bytes[..bytes.len().min(capacity)])?;
    caller.copy_out(len, &(bytes.len() as u32).to_le_bytes()).and(Ok(0))
}
