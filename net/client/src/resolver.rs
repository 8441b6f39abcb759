//! DNS lookups by the system's resolver rules, for the record types that `getaddrinfo` does not cover.
//!
//! `hickory-resolver` parses `/etc/resolv.conf` and exchanges the messages, over TCP if a response is truncated.
//! This module orders the names and the servers as the C library and Go do. The library's own order shares one
//! timeout among all servers, so a first server that is down would fail every lookup.

use std::sync::Arc;

use hickory_resolver::config::{ResolverConfig, ResolverOpts};
use hickory_resolver::net::DnsHandle as _;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::FirstAnswer as _;
use hickory_resolver::proto::op::{DnsRequestOptions, Query};
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig};

/// The name servers, the search list and the options.
pub(crate) struct Resolver {
    config: ResolverConfig,
    options: ResolverOpts,
}

#[cfg(target_vendor = "apple")]
impl Resolver {
    /// Reads the system's configuration. macOS keeps it in a database, so the library has no parser of the file there.
    pub(crate) fn of_system() -> Result<Self, String> {
        let (config, options) =
            hickory_resolver::system_conf::read_system_conf().map_err(|error| error.to_string())?;
        if config.name_servers.is_empty() {
            return Err("the system has no name server".to_owned());
        }
        Ok(Self { config, options })
    }
}

#[cfg(not(target_vendor = "apple"))]
impl Resolver {
    /// Reads the system's configuration. A missing file counts as an empty file.
    pub(crate) fn of_system() -> Result<Self, String> {
        /// The variables that amend the file, each with the keyword of the line that it stands for.
        const VARIABLES: [(&str, &str); 2] = [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")];

        let file = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let mut text = String::from_utf8_lossy(&file).into_owned();
        for (variable, keyword) in VARIABLES {
            if let Ok(value) = std::env::var(variable) {
                text += &format!("\n{keyword} {value}");
            }
        }
        Self::parse(&text)
    }

    fn parse(text: &str) -> Result<Self, String> {
        use hickory_resolver::config::ProtocolConfig;
        use hickory_resolver::system_conf::parse_resolv_conf;

        // The parser rejects a file without a name server or with an invalid search domain. Other resolvers fall
        // back to localhost, and still find absolute names.
        let (search, server) = ("\nsearch .", "\nnameserver 127.0.0.1");
        let (mut config, options) = parse_resolv_conf(text)
            .or_else(|_| parse_resolv_conf([text, search].concat()))
            .or_else(|_| parse_resolv_conf([text, server].concat()))
            .or_else(|_| parse_resolv_conf([text, search, server].concat()))
            .map_err(|error| error.to_string())?;
        let option_lines = text.lines().filter_map(|line| line.trim_start().strip_prefix("options"));
        if option_lines.flat_map(str::split_whitespace).any(|option| option == "use-vc") {
            for server in &mut config.name_servers {
                server.connections.retain(|connection| matches!(connection.protocol, ProtocolConfig::Tcp));
            }
        }
        Ok(Self { config, options })
    }
}

impl Resolver {
    /// Returns the records of the first completion of `name` that has any.
    pub(crate) async fn look_up(&mut self, name: &str, kind: RecordType) -> Result<Vec<Record>, String> {
        let mut failure = None;
        for name in self.completions(Name::from_ascii(name).map_err(|error| error.to_string())?) {
            match self.query(Query::query(name, kind)).await {
                Ok(records) if records.is_empty() => {}
                Ok(records) => return Ok(records),
                Err(why) => failure = Some(why),
            }
        }
        Err(failure.unwrap_or_else(|| "no such host".to_owned()))
    }

    /// Returns the absolute names to try. The name itself comes first if it has at least `ndots` dots, otherwise last.
    fn completions(&self, mut name: Name) -> Vec<Name> {
        if name.is_fqdn() {
            return vec![name];
        }
        // Without a search list, the domain of the host's name applies.
        let ResolverConfig { search, domain, .. } = &self.config;
        let domains = if search.is_empty() { domain.as_slice() } else { search.as_slice() };
        let domains = domains.iter().filter(|domain| domain.num_labels() > 0);
        let mut names: Vec<Name> =
            domains.filter_map(|domain| name.clone().append_domain(domain).ok()).collect();
        let at = if usize::from(name.num_labels()) > self.options.ndots { 0 } else { names.len() };
        name.set_fqdn(true);
        names.insert(at, name);
        names
    }

    /// Asks the servers in order until one returns the records or reports that there are none. A server that
    /// fails moves to the end of the list, so that it delays only one of the names.
    async fn query(&mut self, query: Query) -> Result<Vec<Record>, String> {
        let tls = TlsConfig::new().map_err(|error| error.to_string())?;
        let context = Arc::new(PoolContext::new(self.options.clone(), tls));
        let mut options = DnsRequestOptions::default();
        options.use_edns = self.options.edns0;
        let mut failure = String::new();
        let servers = &mut self.config.name_servers;
        for _ in 0..self.options.attempts.max(1) * servers.len() {
            let pool = NameServerPool::from_config(
                [servers[0].clone()],
                context.clone(),
                TokioRuntimeProvider::new(),
            );
            match pool.lookup(query.clone(), options).first_answer().await {
                Ok(response) => {
                    let mut records = response.into_message().answers;
                    records.retain(|record| record.record_type() == query.query_type());
                    return Ok(records);
                }
                Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
                Err(error) => failure = format!("name server {}: {error}", servers[0].ip),
            }
            servers.rotate_left(1);
        }
        Err(failure)
    }
}

#[cfg(not(target_vendor = "apple"))]
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hickory_resolver::proto::op::{Message, MessageType, ResponseCode};
    use hickory_resolver::proto::rr::RData;
    use hickory_resolver::proto::rr::rdata::SRV;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn the_search_list_and_ndots_order_the_names() {
        for (text, name, expected) in [
            ("search a.test b.test", "x.y", "x.y. x.y.a.test. x.y.b.test."),
            ("search a.test b.test\noptions ndots:2", "x.y", "x.y.a.test. x.y.b.test. x.y."),
            ("search a.test\noptions ndots:5", "x.y.", "x.y."),
            ("search a.test\ndomain b.test", "x", "x.b.test. x."),
            ("nameserver 127.0.0.2\nsearch .", "x", "x."),
            ("nameserver 127.0.0.2\nsearch a..test", "x", "x."),
        ] {
            let names = Resolver::parse(text).unwrap().completions(Name::from_ascii(name).unwrap());
            assert_eq!(names.iter().map(Name::to_ascii).collect::<Vec<_>>().join(" "), expected, "{text}");
        }
    }

    #[test]
    fn localhost_is_the_default_server() {
        for (text, expected) in [("", "127.0.0.1"), ("nameserver ::1 # own\noptions new-option", "::1")] {
            let servers = Resolver::parse(text).unwrap().config.name_servers;
            assert_eq!(servers.iter().map(|server| server.ip.to_string()).collect::<Vec<_>>(), [expected]);
        }
    }

    /// Responds as a server that has one record, which does not fit into a datagram.
    fn respond(query: &[u8], over_tcp: bool) -> Vec<u8> {
        let mut message = Message::from_vec(query).unwrap();
        message.metadata.message_type = MessageType::Response;
        let name = message.queries[0].name().clone();
        if name.to_ascii() != "x.b.test." {
            message.metadata.response_code = ResponseCode::NXDomain;
        } else if over_tcp {
            message.answers.push(Record::from_rdata(name.clone(), 1, RData::SRV(SRV::new(0, 0, 2380, name))));
        } else {
            message.metadata.truncation = true;
        }
        message.to_vec().unwrap()
    }

    #[tokio::test]
    async fn a_lookup_passes_a_silent_server_and_falls_back_to_tcp() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut resolver =
            Resolver::parse("nameserver 127.0.0.1\nnameserver 127.0.0.1\nsearch a.test b.test").unwrap();
        (resolver.options.timeout, resolver.options.attempts) = (Duration::from_millis(200), 50);
        let udp_ports = [&silent, &udp].map(|socket| socket.local_addr().unwrap().port());
        for (server, port) in resolver.config.name_servers.iter_mut().zip(udp_ports) {
            server.connections[0].port = port;
            server.connections[1].port = tcp.local_addr().unwrap().port();
        }
        tokio::spawn(async move {
            let mut query = [0; 512];
            while let Ok((len, client)) = udp.recv_from(&mut query).await {
                let _ = udp.send_to(&respond(&query[..len], false), client).await;
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let Ok(len) = stream.read_u16().await else { continue };
                let mut query = vec![0; len.into()];
                if stream.read_exact(&mut query).await.is_ok() {
                    let response = respond(&query, true);
                    let _ = stream
                        .write_all(&[&(response.len() as u16).to_be_bytes()[..], &response].concat())
                        .await;
                }
            }
        });
        let found = resolver.look_up("x", RecordType::SRV).await.unwrap();
        assert_eq!(found[0].name.to_ascii(), "x.b.test.");
        assert_eq!(resolver.look_up("x.", RecordType::SRV).await, Err("no such host".to_owned()));
    }
}
