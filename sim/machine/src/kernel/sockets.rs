//! TCP sockets over IPv4. A machine has one address, which also stands for its loopback addresses.

use std::net::{Ipv4Addr, SocketAddrV4};

use cairn_sim::time::SECOND;
use nix::errno::Errno;
use nix::libc;

use super::{Caller, Kernel, Kind, Packet, Return, Socket};
use crate::tcp::{Connection, Data, Segment};

const FIRST_EPHEMERAL_PORT: u16 = 32_768;
const SEGMENT_BYTES: u64 = 256 << 10;
const ADDRESS_BYTES: u32 = 16;

impl Kernel {
    fn socket(&mut self, id: u64) -> &mut Socket {
        let Kind::Socket(socket) = &mut self.object(id).kind else {
            panic!("only TCP sockets have this call")
        };
        socket
    }

    /// Changes a connection, sends its segments, and forgets it when it is over.
    pub(super) fn with_connection<T>(&mut self, id: u64, change: impl FnOnce(&mut Connection) -> T) -> T {
        let is_closed = self.object(id).descriptors == 0;
        let Socket { port, remote, ref mut connection, .. } = *self.socket(id);
        let result = change(connection);
        if is_closed && connection.has_unread() {
            connection.reset();
        }
        let is_over =
            connection.error.is_some() || is_closed && (connection.is_flushed() || remote.is_none());
        if connection.is_silenced {
            connection.outbox.clear();
        }
        if let Some(remote) = remote {
            std::mem::take(&mut connection.outbox)
                .into_iter()
                .for_each(|segment| self.transmit(port, remote, segment));
            if is_over && self.connections.get(&(port, remote)) == Some(&id) {
                self.connections.remove(&(port, remote));
                self.notify(id);
            }
        }
        if is_over && is_closed {
            self.objects.remove(&id);
        }
        result
    }

    fn transmit(&self, port: u16, to: SocketAddrV4, segment: Segment) {
        if let Some(network) = &self.network {
            let _ =
                network.unbounded_send(Packet { from: SocketAddrV4::new(self.address, port), to, segment });
        }
    }

    pub(crate) fn receive(&mut self, Packet { from, to, segment }: Packet) {
        let (port, now, window) = (to.port(), self.now, self.conditions.window);
        let id = match (self.connections.get(&(port, from)), self.listeners.get(&port), &segment) {
            (Some(id), ..) => *id,
            (None, Some(&listener), Segment::Normal { data: Some((_, Data::Syn)), .. }) => {
                let id = self.add_object(
                    Kind::Socket(Box::new(Socket { port, remote: Some(from), ..Socket::default() })),
                    0,
                );
                // The backlog holds the socket open.
                self.object(id).descriptors = 1;
                self.connections.insert((port, from), id);
                self.socket(listener).backlog.push_back(id);
                self.notify(listener);
                id
            }
            (None, _, Segment::Normal { .. }) => return self.transmit(port, from, Segment::Reset),
            (None, _, Segment::Reset) => return,
        };
        if self.with_connection(id, |connection| connection.receive(now, segment, window)) {
            self.notify(id);
        }
    }

    /// Runs the timers of all connections.
    pub(crate) fn tick(&mut self) {
        let now = self.now;
        for id in self.connections.values().copied().collect::<Vec<_>>() {
            self.with_connection(id, |connection| connection.tick(now));
        }
    }

    pub(crate) fn change_connections(&mut self, peer: Ipv4Addr, change: fn(&mut Connection)) {
        for (_, id) in self.connections.clone().into_iter().filter(|((_, remote), _)| *remote.ip() == peer) {
            self.with_connection(id, change);
        }
    }

    pub(super) fn send(&mut self, id: u64, bytes: Vec<u8>) -> Result<u64, Errno> {
        let (now, window, len) = (self.now, self.conditions.window, bytes.len() as u64);
        let segment_bytes =
            if self.rng.chance(1, 8) { 1 + len / 4 + self.rng.below(len) } else { SEGMENT_BYTES };
        self.with_connection(id, |connection| {
            connection.write(now, bytes.into(), window, segment_bytes as usize)
        })
    }

    pub(super) fn close_socket(&mut self, id: u64) {
        self.listeners.retain(|_, listener| *listener != id);
        for waiting in std::mem::take(&mut self.socket(id).backlog) {
            self.with_connection(waiting, Connection::reset);
            self.release(waiting);
        }
        let now = self.now;
        self.with_connection(id, |connection| connection.shut_down(now));
    }

    fn ephemeral_port(&mut self) -> u16 {
        self.last_port = self.last_port.wrapping_add(1).max(FIRST_EPHEMERAL_PORT);
        self.last_port
    }

    pub(super) fn bind(&mut self, caller: Caller, descriptor: u64, address: u64) -> Return {
        self.socket(self.resolve(caller, descriptor)?).port = match read_address(caller, address)?.port() {
            0 => self.ephemeral_port(),
            port if self.listeners.contains_key(&port) => return Err(Errno::EADDRINUSE.into()),
            port => port,
        };
        Ok(0)
    }

    pub(super) fn listen(&mut self, caller: Caller, descriptor: u64) -> Return {
        let id = self.resolve(caller, descriptor)?;
        let port = self.socket(id).port;
        if *self.listeners.entry(port).or_insert(id) == id { Ok(0) } else { Err(Errno::EADDRINUSE.into()) }
    }

    pub(super) fn accept(
        &mut self,
        caller: Caller,
        descriptor: u64,
        address: (u64, u64),
        flags: i32,
    ) -> Return {
        let listener = self.resolve(caller, descriptor)?;
        let waiting = self.socket(listener).backlog.pop_front().ok_or(Errno::EAGAIN);
        let id = self.wait_if_blocking(listener, waiting)?;
        let object = self.object(id);
        (object.descriptors, object.flags) = (0, flags | libc::O_RDWR);
        let descriptor = self.attach(caller, id);
        self.socket_name(caller, descriptor, address, true).and(Ok(descriptor))
    }

    pub(super) fn connect(&mut self, caller: Caller, descriptor: u64, address: u64) -> Return {
        let (id, mut remote) = (self.resolve(caller, descriptor)?, read_address(caller, address)?);
        assert!(self.object(id).flags & libc::O_NONBLOCK != 0, "a blocking connect is not simulated");
        if remote.ip().is_loopback() {
            remote.set_ip(self.address);
        }
        let (port, now, socket) = (self.ephemeral_port(), self.now, self.socket(id));
        (socket.port, socket.remote) = (port, Some(remote));
        self.connections.insert((port, remote), id);
        self.with_connection(id, |connection| connection.connect(now));
        Err(Errno::EINPROGRESS.into())
    }

    pub(super) fn shutdown(&mut self, caller: Caller, descriptor: u64) -> Return {
        let now = self.now;
        self.with_connection(self.resolve(caller, descriptor)?, |connection| connection.shut_down(now));
        Ok(0)
    }

    pub(super) fn socket_name(
        &mut self,
        caller: Caller,
        descriptor: u64,
        (buffer, len): (u64, u64),
        of_peer: bool,
    ) -> Return {
        let Socket { port, remote, .. } = *self.socket(self.resolve(caller, descriptor)?);
        let address =
            if of_peer { remote.ok_or(Errno::ENOTCONN)? } else { SocketAddrV4::new(self.address, port) };
        let family = (libc::AF_INET as u16).to_le_bytes();
        caller.copy_out(
            buffer,
            &[&family[..], &address.port().to_be_bytes(), &address.ip().octets(), &[0; 8]].concat(),
        )?;
        caller.copy_out(len, &ADDRESS_BYTES.to_le_bytes()).and(Ok(0))
    }

    /// Ignores all options but the idle time of keep-alives.
    pub(super) fn set_option(
        &mut self,
        caller: Caller,
        descriptor: u64,
        option: (i32, i32),
        value: u64,
    ) -> Return {
        if option == (libc::SOL_TCP, libc::TCP_KEEPIDLE) {
            let idle = caller.memory.int(value)? as u64 * SECOND;
            self.socket(self.resolve(caller, descriptor)?).connection.keep_alive = Some(idle);
        }
        Ok(0)
    }

    pub(super) fn socket_error(&mut self, caller: Caller, descriptor: u64, value: u64) -> Return {
        let error = self.socket(self.resolve(caller, descriptor)?).connection.error;
        caller.copy_out(value, &error.map_or(0, |error| error as i32).to_le_bytes()).and(Ok(0))
    }
}

fn read_address(caller: Caller, address: u64) -> Return<SocketAddrV4> {
    let [_, _, high, low, ip @ ..] = caller.memory.words::<1>(address)?[0].to_le_bytes();
    Ok(SocketAddrV4::new(ip.into(), u16::from_be_bytes([high, low])))
}
