//! A TCP connection that a task of the simulation makes from a machine. It needs no process, so it costs little.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddrV4;

use crate::machine::Machine;

/// A connection. Dropping it closes it.
#[derive(Debug)]
pub struct Stream {
    machine: Machine,
    id: u64,
}

impl Stream {
    /// Starts to connect. The first write waits for the result.
    ///
    /// # Errors
    /// The machine has no free port.
    pub fn connect(machine: &Machine, remote: SocketAddrV4) -> io::Result<Self> {
        let id = machine.kernel().open_stream(remote)?;
        Ok(Self { machine: machine.clone(), id })
    }

    /// Writes all bytes.
    ///
    /// # Errors
    /// The connection was refused, or is broken.
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let len =
                poll_fn(|task| self.machine.kernel().write_stream(self.id, bytes, task.waker())).await?;
            bytes = &bytes[len as usize..];
        }
        Ok(())
    }

    /// Waits for bytes. The result is empty at the end of the stream.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn read(&self) -> io::Result<Vec<u8>> {
        Ok(poll_fn(|task| self.machine.kernel().read_stream(self.id, task.waker())).await?)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // The runtime drops its remaining tasks when it has no clock any more.
        self.machine.kernel_without_clock().close_stream(self.id);
    }
}
