//! The simulation's own use of a machine's network: connections without a process, and a copy of the programs' traffic.
//!
//! **Invariant:** a tap changes neither the result nor the time of a call.

use std::net::SocketAddrV4;
use std::task::{Poll, Waker};

use nix::errno::Errno;
use nix::libc;

use super::{Kernel, Kind};

/// Something that a program has done with a TCP connection.
#[derive(Clone, Debug)]
pub struct Traffic {
    /// Identifies the connection among those of its machine.
    pub connection: u64,
    /// The address of the other end.
    pub remote: SocketAddrV4,
    /// What the program has done.
    pub transfer: Transfer,
}

/// A step of a connection.
#[derive(Clone, Debug)]
pub enum Transfer {
    /// The program has written these bytes. They leave the machine a millisecond later.
    Sent(Vec<u8>),
    /// The program has read these bytes.
    Received(Vec<u8>),
    /// The program has closed the connection, or has ended.
    Closed,
}

impl Kernel {
    /// Passes a step to the tap, if the machine has one.
    pub(super) fn report(&mut self, connection: u64, transfer: impl FnOnce() -> Transfer) {
        if let (Some(remote), Some(tap)) = (self.socket(connection).remote, &self.tap) {
            let _ = tap.unbounded_send(Traffic { connection, remote, transfer: transfer() });
        }
    }

    pub(crate) fn open_stream(&mut self, remote: SocketAddrV4) -> Result<u64, Errno> {
        let id = self.add_object(Kind::Socket(Box::default()), libc::O_RDWR);
        self.object(id).descriptors = 1;
        self.start_connection(id, remote).inspect_err(|_| self.release(id))?;
        Ok(id)
    }

    pub(crate) fn write_stream(&mut self, id: u64, bytes: &[u8], waker: &Waker) -> Poll<Result<u64, Errno>> {
        self.poll_stream(id, waker, |kernel| kernel.send(id, bytes.to_vec()))
    }

    pub(crate) fn read_stream(&mut self, id: u64, waker: &Waker) -> Poll<Result<Vec<u8>, Errno>> {
        self.poll_stream(id, waker, |kernel| kernel.with_connection(id, |end| end.read(u64::MAX, false)))
    }

    pub(crate) fn close_stream(&mut self, id: u64) {
        self.stream_wakers.remove(&id);
        if self.objects.contains_key(&id) {
            self.release(id);
        }
    }

    fn poll_stream<T>(
        &mut self,
        id: u64,
        waker: &Waker,
        attempt: impl FnOnce(&mut Self) -> Result<T, Errno>,
    ) -> Poll<Result<T, Errno>> {
        // A power loss removes all objects.
        if !self.objects.contains_key(&id) {
            return Poll::Ready(Err(Errno::ENETDOWN));
        }
        match attempt(self) {
            Err(Errno::EAGAIN) => {
                self.stream_wakers.insert(id, waker.clone());
                Poll::Pending
            }
            result => Poll::Ready(result),
        }
    }
}
