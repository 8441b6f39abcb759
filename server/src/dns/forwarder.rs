//! Passes queries for other domains to the name servers of `--dns-forward`, without a cache.
//!
//! Queries and responses are forwarded unchanged, so every record type and option works.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use cairn_client::dial::Dialer;
use futures::future::BoxFuture;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, Record, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// The timeout for one name server, after which the next server is tried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A list of name servers, which are tried in order until one responds.
#[derive(Debug)]
pub(super) struct Forwarder {
    servers: Vec<SocketAddr>,
}

impl Forwarder {
    /// Creates a forwarder for these addresses.
    pub(super) fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers }
    }

    /// Returns whether the list is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Forwards a query in wire format. Returns `None` if no server responds.
    pub(super) fn pass<'a>(&'a self, query: &'a [u8], over_tcp: bool) -> BoxFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            for server in &self.servers {
                let response = async {
                    if over_tcp { query_tcp(*server, query).await } else { query_udp(*server, query).await }
                };
                match timeout(RESPONSE_TIMEOUT, response).await {
                    Ok(Ok(response)) => return Some(response),
                    Ok(Err(error)) => tracing::debug!(%server, %error, "a name server did not respond"),
                    Err(_) => tracing::debug!(%server, "a name server timed out"),
                }
            }
            None
        })
    }

    /// Looks up the records of a name. Returns `None` if no server sends a valid response.
    pub(super) async fn look_up(&self, name: &Name, kind: RecordType) -> Option<Vec<Record>> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(name.clone(), kind));
        let query = query.to_vec().ok()?;
        let mut response = Message::from_vec(&self.pass(&query, false).await?).ok()?;
        if response.metadata.truncation {
            response = Message::from_vec(&self.pass(&query, true).await?).ok()?;
        }
        Some(response.answers)
    }
}

/// Returns whether `response` is a DNS response with the ID of `query`.
fn is_response_to(response: &[u8], query: &[u8]) -> bool {
    response.len() >= 12 && response[..2] == query[..2] && response[2] & 0x80 != 0
}

async fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    // Each query uses a new source port, which a spoofed response would have to guess.
    let own: SocketAddr = match server.is_ipv4() {
        true => (Ipv4Addr::UNSPECIFIED, 0).into(),
        false => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(own).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; 65_535];
    loop {
        let len = socket.recv(&mut buffer).await?;
        if is_response_to(&buffer[..len], query) {
            buffer.truncate(len);
            return Ok(buffer);
        }
    }
}

async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = Dialer::default().tcp(&server.to_string(), RESPONSE_TIMEOUT).await?;
    let len = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), query].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    if is_response_to(&response, query) {
        Ok(response)
    } else {
        Err(io::Error::other("the response does not match the query"))
    }
}
