//! Carries the segments of connections between the sockets and the network.

use std::net::{Ipv4Addr, SocketAddrV4};

use bytes::Bytes;
use nix::errno::Errno;
use nix::libc;

use super::{Kernel, Kind, Packet, Socket, Transfer};
use crate::tcp::{Connection, Data, Segment};

const SEGMENT_BYTES: u64 = 256 << 10;

impl Kernel {
    pub(super) fn socket(&mut self, id: u64) -> &mut Socket {
        let Kind::Socket(socket) = &mut self.object(id).kind else { panic!("the object is a socket") };
        socket
    }

    /// Changes a connection, sends its segments, and forgets it when it is over.
    pub(super) fn with_connection<T>(&mut self, id: u64, change: impl FnOnce(&mut Connection) -> T) -> T {
        let now = self.now;
        let is_closed = self.object(id).descriptors == 0;
        let Socket { local, remote, ref mut connection, .. } = *self.socket(id);
        let result = change(connection);
        if is_closed && connection.unread_len() > 0 {
            connection.reset();
        }
        let is_over = connection.is_broken || is_closed && (connection.is_settled(now) || remote.is_none());
        if connection.is_silenced {
            connection.outbox.clear();
        }
        if let Some(remote) = remote {
            for segment in std::mem::take(&mut connection.outbox) {
                self.transmit(local, remote, segment);
            }
            if is_over && self.connections.get(&(local.port(), remote)) == Some(&id) {
                self.connections.remove(&(local.port(), remote));
                self.notify(id);
            }
        }
        if is_over && is_closed {
            self.objects.remove(&id);
        }
        result
    }

    fn transmit(&self, from: SocketAddrV4, to: SocketAddrV4, segment: Segment) {
        if let Some(network) = &self.network {
            let _ = network.unbounded_send(Packet { from, to, segment });
        }
    }

    pub(crate) fn receive(&mut self, Packet { from, to, segment }: Packet) {
        let id = match (self.connections.get(&(to.port(), from)), self.listeners.get(&to.port()), &segment) {
            (Some(id), ..) => *id,
            (None, Some(&listener), Segment::Normal { data: Some((_, Data::Syn)), .. }) => {
                let socket =
                    Socket { local: to, remote: Some(from), is_announced: true, ..Socket::default() };
                let id = self.add_object(Kind::Socket(Box::new(socket)), libc::O_RDWR);
                // The backlog holds the socket open.
                self.object(id).descriptors = 1;
                self.connections.insert((to.port(), from), id);
                self.socket(listener).backlog.get_or_insert_default().push_back(id);
                self.notify(listener);
                id
            }
            (None, _, Segment::Normal { .. }) => return self.transmit(to, from, Segment::Reset),
            (None, _, Segment::Reset) => return,
        };
        let now = self.now;
        let window = self.conditions.window;
        if self.with_connection(id, |connection| connection.receive(now, segment, window)) {
            self.notify(id);
        }
    }

    /// Runs the timers of all connections and processes.
    pub(crate) fn tick(&mut self) {
        self.ring_alarms();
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
        if self.socket(id).remote.is_none() {
            return Err(Errno::EPIPE);
        }
        let now = self.now;
        let window = self.conditions.window;
        let len = bytes.len() as u64;
        let segment_bytes =
            if self.rng.chance(1, 8) { 1 + len / 4 + self.rng.below(len) } else { SEGMENT_BYTES };
        let bytes = Bytes::from(bytes);
        let write = |connection: &mut Connection| {
            connection.write(now, bytes.clone(), window, segment_bytes as usize)
        };
        let written = self.with_connection(id, write)?;
        self.report(id, || Transfer::Sent(bytes[..written as usize].to_vec()));
        Ok(written)
    }

    pub(super) fn read_socket(&mut self, id: u64, len: u64, peeks: bool) -> Result<Vec<u8>, Errno> {
        let bytes = self.with_connection(id, |connection| connection.read(len, peeks))?;
        if !peeks {
            self.report(id, || Transfer::Received(bytes.clone()));
        }
        Ok(bytes)
    }

    pub(super) fn close_socket(&mut self, id: u64) {
        self.report(id, || Transfer::Closed);
        self.stop_listening(id);
        let now = self.now;
        self.with_connection(id, |connection| {
            connection.keep_alive = None;
            // Unread data causes a reset instead.
            if connection.unread_len() == 0 {
                connection.shut_down(now);
            }
        });
    }

    pub(super) fn stop_listening(&mut self, id: u64) {
        self.listeners.retain(|_, listener| *listener != id);
        for waiting in self.socket(id).backlog.take().into_iter().flatten() {
            self.with_connection(waiting, Connection::reset);
            self.release(waiting);
        }
    }
}
