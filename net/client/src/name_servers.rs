//! A DNS stub resolver without a cache. It forwards other clients' queries and looks up records.
//!
//! Queries and responses are forwarded unchanged, so every record type and option works.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use futures::future::BoxFuture;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, Record, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The timeout for one name server, after which the next server is tried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A list of name servers, which are tried in order until one responds.
#[derive(Debug)]
pub struct NameServers {
    servers: Vec<SocketAddr>,
}

impl NameServers {
    /// Creates a resolver for these addresses.
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers }
    }

    /// Uses the servers in `/etc/resolv.conf`. Like other resolvers, falls back to localhost if the file
    /// lists none.
    pub fn of_this_machine() -> Self {
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        Self::new(configured(&text))
    }

    /// Returns whether the list is empty.
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Forwards a query in wire format. Returns `None` if no server responds.
    pub fn pass<'a>(&'a self, query: &'a [u8], over_tcp: bool) -> BoxFuture<'a, Option<Vec<u8>>> {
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
    pub async fn look_up(&self, name: &Name, kind: RecordType) -> Option<Vec<Record>> {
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

fn configured(text: &str) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        let value = (words.next() == Some("nameserver")).then(|| words.next()).flatten()?;
        // Link-local addresses have a scope such as `%eth0`.
        let (address, scope) = value.split_once('%').unwrap_or((value, ""));
        match address.parse().ok()? {
            IpAddr::V4(address) => Some((address, 53).into()),
            IpAddr::V6(address) => Some(SocketAddrV6::new(address, 53, 0, scope.parse().unwrap_or(0)).into()),
        }
    };
    let servers: Vec<SocketAddr> = text.lines().filter_map(address).collect();
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, 53).into()] } else { servers }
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
    let mut stream = TcpStream::connect(server).await?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let text =
            "# nameserver 10.0.0.9\nsearch example.com\nnameserver 10.0.0.1\n nameserver\tfe80::1%2 # x\n";
        let found: Vec<String> = configured(text).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.0.0.1:53", "[fe80::1%2]:53"]);
        assert_eq!(configured("nameserver x"), [(Ipv4Addr::LOCALHOST, 53).into()]);
    }
}
