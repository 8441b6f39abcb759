//! Passes the bytes of two connections to each other inside the kernel, without a copy in the process.
//!
//! **Invariant:** a direction holds a pipe only while bytes are in it, so a quiet connection costs no further file.
//! A pipe that is not empty is closed and never used again. A lack of files ends no connection.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::{AsyncWriteExt as _, Interest, copy};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

const PIPE_BYTES: usize = 1 << 20;
const SPARE_PIPES_MAX: usize = 16;

/// The ends for reading and for writing.
type Pipe = (OwnedFd, OwnedFd);

/// Empty pipes.
static SPARE_PIPES: Mutex<Vec<Pipe>> = Mutex::new(Vec::new());

/// Returns once both sides have ended their output, or one has failed.
pub(super) async fn relay(one: &mut TcpStream, other: &mut TcpStream) -> io::Result<()> {
    let (one, other) = (one.split(), other.split());
    futures::future::try_join(pass(one.0, other.1, take_pipe), pass(other.0, one.1, take_pipe))
        .await
        .map(drop)
}

async fn pass(
    mut input: ReadHalf<'_>,
    mut output: WriteHalf<'_>,
    take: fn() -> io::Result<Pipe>,
) -> io::Result<()> {
    loop {
        input.readable().await?;
        let Ok(pipe) = take() else {
            copy(&mut input, &mut output).await?;
            return output.shutdown().await;
        };
        let (from, to): (&TcpStream, &TcpStream) = (input.as_ref(), output.as_ref());
        let fill = || Ok(splice(from, None, &pipe.1, None, PIPE_BYTES, SpliceFlags::NONBLOCK)?);
        let filled = from.try_io(Interest::READABLE, fill);
        let mut left = filled.as_ref().map_or(0, |bytes| *bytes);
        while left > 0 {
            let drain = || Ok(splice(&pipe.0, None, to, None, left, SpliceFlags::NONBLOCK)?);
            left -= to.async_io(Interest::WRITABLE, drain).await?;
        }
        keep(pipe);
        match filled {
            Ok(0) => return output.shutdown().await,
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
}

fn keep(empty: Pipe) {
    let mut spare = spare_pipes();
    if spare.len() < SPARE_PIPES_MAX {
        spare.push(empty);
    }
}

fn spare_pipes() -> MutexGuard<'static, Vec<Pipe>> {
    SPARE_PIPES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn take_pipe() -> io::Result<Pipe> {
    if let Some(spare) = spare_pipes().pop() {
        return Ok(spare);
    }
    let pipe = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    // The kernel limits the pipes' memory per user. A smaller pipe only takes more calls.
    let _ = fcntl_setpipe_size(&pipe.1, PIPE_BYTES);
    Ok(pipe)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (dialed, listener.accept().await.unwrap().0)
    }

    async fn relayed() -> (TcpStream, TcpStream, tokio::task::JoinHandle<io::Result<()>>) {
        let ((client, mut front), (mut back, member)) = (connected().await, connected().await);
        (client, member, tokio::spawn(async move { relay(&mut front, &mut back).await }))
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
    async fn bytes_arrive_when_no_file_is_left_for_a_pipe() {
        let ((mut client, mut front), (mut back, mut member)) = (connected().await, connected().await);
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();
        pass(front.split().0, back.split().1, || Err(rustix::io::Errno::MFILE.into())).await.unwrap();
        let mut request = Vec::new();
        member.read_to_end(&mut request).await.unwrap();
        assert_eq!(request, b"request");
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
