//! Connects to the first of a host's addresses that responds (RFC 8305).
//!
//! Invariant: at most one attempt per address is in progress.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

/// The head start of each attempt over the next one.
pub(crate) const STAGGER: Duration = Duration::from_millis(250);
/// Go's default. Without probes, a long poll or a gateway's connection would outlive a host that has vanished.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Connects to one of `addresses`. The caller sets the timeout.
pub(super) async fn connect(
    host: &str,
    mut addresses: Vec<SocketAddr>,
    source: Option<IpAddr>,
) -> io::Result<TcpStream> {
    if let Some(source) = source {
        addresses.retain(|address| address.is_ipv4() == source.is_ipv4());
        if addresses.is_empty() {
            return Err(io::Error::other(format!("{host} has no address of the same family as {source}")));
        }
    }
    let stream = race(alternate_families(addresses), |address| async move {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = source {
            socket.bind((source, 0).into())?;
        }
        socket.connect(address).await
    });
    let stream = stream.await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
    Ok(stream)
}

/// Orders the addresses so that a broken family costs one stagger, however many addresses it has.
fn alternate_families(mut addresses: Vec<SocketAddr>) -> VecDeque<SocketAddr> {
    let mut ordered = VecDeque::new();
    while !addresses.is_empty() {
        let last = ordered.back().map(SocketAddr::is_ipv4);
        let other = addresses.iter().position(|address| Some(address.is_ipv4()) != last);
        ordered.push_back(addresses.remove(other.unwrap_or(0)));
    }
    ordered
}

/// Starts the next attempt after each failure or stagger. While an address is silent, those that have failed are tried
/// again, so that the silent one does not hide a server that is starting.
async fn race<T, F: Future<Output = io::Result<T>>>(
    mut untried: VecDeque<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let (mut attempts, mut failed) = (FuturesUnordered::new(), VecDeque::new());
    let (mut next, mut failure) = (untried.pop_front(), io::ErrorKind::AddrNotAvailable.into());
    loop {
        if let Some(address) = next {
            let attempt = connect(address);
            attempts.push(async move { (address, attempt.await) });
        }
        next = tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                None => return Err(failure),
                Some((_, Ok(stream))) => return Ok(stream),
                Some((address, Err(error))) => {
                    failure = error;
                    failed.push_back(address);
                    untried.pop_front()
                }
            },
            () = sleep(STAGGER) => untried.pop_front().or_else(|| failed.pop_front()),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn addresses() -> VecDeque<SocketAddr> {
        alternate_families(["[::1]:1", "[::1]:2", "127.0.0.1:3"].map(|text| text.parse().unwrap()).into())
    }

    #[tokio::test]
    async fn silent_addresses_do_not_hide_a_server_that_starts_late() {
        let tried = RefCell::new(Vec::new());
        let connected = race(addresses(), async |address| {
            tried.borrow_mut().push(address.port());
            if address.is_ipv6() {
                std::future::pending::<()>().await;
            }
            if tried.borrow().len() > 3 { Ok(()) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
        });
        tokio::time::timeout(Duration::from_secs(60), connected).await.unwrap().unwrap();
        assert_eq!(*tried.borrow(), [1, 3, 2, 3]);
    }

    #[tokio::test]
    async fn refusals_of_all_addresses_end_the_dial_at_once() {
        let refuse = async |_| Err::<(), _>(io::ErrorKind::ConnectionRefused.into());
        let refused = futures::FutureExt::now_or_never(race(addresses(), refuse)).unwrap();
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
