//! The DNS server's flags, which a member and a proxy share.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::Name;

/// The default DNS port.
const PORT: u16 = 53;

/// The transport of a DNS listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// One message per datagram.
    Udp,
    /// Length-prefixed messages.
    Tcp,
}

/// The validated flags of the DNS server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsOptions {
    /// `--listen-dns-urls`; empty disables the DNS server.
    pub(super) listen: Vec<(Transport, SocketAddr)>,
    /// `--dns-domain`: the domains whose records are stored in keys.
    pub(super) domains: Vec<Name>,
    /// `--dns-prefix`: the prefix of those keys, with a leading slash and no trailing slash.
    pub(super) prefix: String,
    /// `--dns-forward`: the name servers for all other names.
    pub(super) forward: Vec<SocketAddr>,
}

impl DnsOptions {
    /// Parses and validates the flags' values.
    ///
    /// # Errors
    /// A message that names the invalid flag and the reason.
    pub fn parse<'a>(
        listen: impl IntoIterator<Item = &'a str>,
        domains: impl IntoIterator<Item = &'a str>,
        prefix: &str,
        forward: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, String> {
        let given = |text: &&str| !text.is_empty();
        let listen =
            listen.into_iter().map(str::trim).filter(given).map(listen_url).collect::<Result<Vec<_>, _>>()?;
        let domain = |text: &str| {
            let name = Name::from_ascii(text.trim_end_matches('.'));
            let mut name =
                name.map_err(|error| format!("--dns-domain {text:?} is not a valid name: {error}"))?;
            name.set_fqdn(true);
            Ok::<_, String>(name.to_lowercase())
        };
        let domains =
            domains.into_iter().map(str::trim).filter(given).map(domain).collect::<Result<Vec<_>, _>>()?;
        let forward = forward.into_iter().map(str::trim).filter(given).map(name_server);
        let forward = forward.collect::<Result<Vec<_>, _>>()?;
        if !listen.is_empty() && domains.is_empty() {
            return Err("--listen-dns-urls needs --dns-domain, the domain whose records are stored in keys"
                .to_owned());
        }
        if let Some(own) = forward.iter().find(|server| listen.iter().any(|(_, own)| is_same(own, server))) {
            return Err(format!("--dns-forward {own} is this server itself, see --listen-dns-urls"));
        }
        let parts: Vec<&str> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        let prefix = parts.iter().map(|part| format!("/{part}")).collect();
        Ok(Self { listen, domains, prefix, forward })
    }
}

fn listen_url(text: &str) -> Result<(Transport, SocketAddr), String> {
    let wrong = |why: &str| format!("--listen-dns-urls {text:?}: {why}");
    let (transport, address) = match text.split_once("://") {
        Some(("udp", address)) => (Transport::Udp, address),
        Some(("tcp", address)) => (Transport::Tcp, address),
        _ => return Err(wrong("the URL must start with udp:// or tcp://")),
    };
    socket(address).map(|address| (transport, address)).ok_or_else(|| wrong("an IP address is expected"))
}

fn name_server(text: &str) -> Result<SocketAddr, String> {
    let address = text.strip_prefix("udp://").unwrap_or(text);
    socket(address).ok_or_else(|| format!("--dns-forward {text:?}: an IP address is expected"))
}

/// Parses an address with an optional port.
fn socket(text: &str) -> Option<SocketAddr> {
    let text = text.trim_end_matches('/');
    let bare = || text.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, PORT));
    text.parse().ok().or_else(bare)
}

/// Returns whether a packet sent to `server` would reach the listener on `own`.
fn is_same(own: &SocketAddr, server: &SocketAddr) -> bool {
    own.port() == server.port()
        && (own.ip() == server.ip() || (own.ip().is_unspecified() && server.ip().is_loopback()))
}
