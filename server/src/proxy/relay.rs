//! Passes the bytes of two connections to each other inside the kernel, without a copy in the process.
//!
//! **Invariant:** a direction holds a pipe only while bytes are in it, so a quiet connection costs no further file.
//! A pipe that is not empty is closed and never used again.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::net::{Shutdown, shutdown};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

const PIPE_BYTES: usize = 1 << 20;
const SPARE_PIPES_MAX: usize = 16;

/// Empty pipes, as their ends for reading and for writing.
static SPARE_PIPES: Mutex<Vec<(OwnedFd, OwnedFd)>> = Mutex::new(Vec::new());

/// Returns once both sides have ended their output, or one has failed.
pub(super) async fn relay(one: &TcpStream, other: &TcpStream) -> io::Result<()> {
    futures::future::try_join(pass(one, other), pass(other, one)).await.map(drop)
}

async fn pass(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    loop {
        from.readable().await?;
        let spare = spare_pipes().pop();
        let pipe = spare.map_or_else(new_pipe, Ok)?;
        let fill = || Ok(splice(from, None, &pipe.1, None, PIPE_BYTES, SpliceFlags::NONBLOCK)?);
        let filled = from.try_io(Interest::READABLE, fill);
        let mut left = filled.as_ref().map_or(0, |bytes| *bytes);
        while left > 0 {
            let drain = || Ok(splice(&pipe.0, None, to, None, left, SpliceFlags::NONBLOCK)?);
            left -= to.async_io(Interest::WRITABLE, drain).await?;
        }
        keep(pipe);
        match filled {
            Ok(0) => return Ok(shutdown(to, Shutdown::Write)?),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
}

fn keep(empty: (OwnedFd, OwnedFd)) {
    let mut spare = spare_pipes();
    if spare.len() < SPARE_PIPES_MAX {
        spare.push(empty);
    }
}

fn spare_pipes() -> MutexGuard<'static, Vec<(OwnedFd, OwnedFd)>> {
    SPARE_PIPES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn new_pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let pipe = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    // The kernel limits the pipes' memory per user. A smaller pipe only takes more calls.
    let _ = fcntl_setpipe_size(&pipe.1, PIPE_BYTES);
    Ok(pipe)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (dialed, listener.accept().await.unwrap().0)
    }

    async fn relayed() -> (TcpStream, TcpStream, tokio::task::JoinHandle<io::Result<()>>) {
        let ((client, front), (back, member)) = (connected().await, connected().await);
        (client, member, tokio::spawn(async move { relay(&front, &back).await }))
    }

    #[tokio::test]
    async fn a_large_answer_arrives_whole_after_the_client_has_ended_its_output() {
        let (mut client, mut member, relay) = relayed().await;
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();
        let mut request = Vec::new();
        member.read_to_end(&mut request).await.unwrap();
        assert_eq!(request, b"request");

        let answer: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_be_bytes).collect();
        let mut received = Vec::new();
        let send = async { member.write_all(&answer).await.and(member.shutdown().await) };
        futures::future::try_join(send, client.read_to_end(&mut received)).await.unwrap();
        assert!(received == answer);
        relay.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn the_unsent_bytes_of_a_failed_connection_reach_no_other() {
        let (client, mut member, relay) = relayed().await;
        let flood = tokio::spawn(async move { while member.write_all(&[1; 1 << 16]).await.is_ok() {} });
        client.readable().await.unwrap();
        drop(client);
        assert!(relay.await.unwrap().is_err());
        flood.await.unwrap();

        let (mut client, mut member, _relay) = relayed().await;
        member.write_all(b"own").await.unwrap();
        drop(member);
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"own");
    }
}
