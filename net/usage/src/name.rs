//! The names of rows: keys, prefixes and clients, as bytes of bounded length and as text.
//!
//! A name is a tag byte and its contents. Members exchange names, so the encodings are part of the peer protocol.

use std::fmt::{self, Write as _};
use std::net::{IpAddr, Ipv6Addr};

use crate::prefix;

/// The length at which a name is cut. Longer keys with the same beginning share a row.
pub(crate) const NAME_BYTES_MAX: usize = 160;
/// The length at which a user's or a certificate's name is cut.
const IDENTITY_BYTES_MAX: usize = 64;
const ADDRESS_BYTES: usize = 16;

/// What the bytes of a [`Subject`] mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// A class of requests without keys, such as `leases`.
    #[default]
    Label = 0,
    /// One key.
    Key = 1,
    /// Keys that begin with the bytes.
    Prefix = 2,
    /// One key or directory of the v2 API.
    V2Key = 3,
    /// Keys of the v2 API that begin with the bytes.
    V2Prefix = 4,
}

/// What a request refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Subject<'a> {
    pub kind: Kind,
    pub bytes: &'a [u8],
}

impl<'a> Subject<'a> {
    /// Creates a subject, and cuts a long key.
    #[inline]
    pub fn new(kind: Kind, bytes: &'a [u8]) -> Self {
        Self { kind, bytes: cut(bytes, NAME_BYTES_MAX) }
    }

    /// Returns the subject for a key or a range of the v3 API.
    #[inline]
    pub fn of_range(key: &'a [u8], range_end: &[u8]) -> Self {
        match range_end {
            [] => Self::new(Kind::Key, key),
            _ => Self::new(Kind::Prefix, prefix::of_range(key, range_end)),
        }
    }

    /// Decodes the name of a row.
    pub fn decode(name: &'a [u8]) -> Self {
        let (tag, bytes) = name.split_first().unwrap_or((&0, &[]));
        let kinds = [Kind::Key, Kind::Prefix, Kind::V2Key, Kind::V2Prefix];
        Self { kind: kinds.into_iter().find(|kind| *kind as u8 == *tag).unwrap_or_default(), bytes }
    }

    /// Returns the name of the subject's row.
    pub fn encode(self) -> Vec<u8> {
        [&[self.kind as u8], self.bytes].concat()
    }

    pub(crate) fn encode_into(self, name: &mut Vec<u8>) {
        name.clear();
        name.push(self.kind as u8);
        name.extend_from_slice(self.bytes);
    }

    /// Returns the prefix under which the subject is counted.
    #[inline]
    pub fn prefix(self) -> Self {
        let kind = match self.kind {
            Kind::Label => return self,
            Kind::Key | Kind::Prefix => Kind::Prefix,
            Kind::V2Key | Kind::V2Prefix => Kind::V2Prefix,
        };
        Self { kind, bytes: prefix::of(self.bytes) }
    }

    pub(crate) fn parent(self) -> Option<Self> {
        let bytes = prefix::parent(self.bytes).filter(|_| self.kind != Kind::Label)?;
        Some(Self { bytes, ..self })
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = printable(self.bytes);
        let rest = if self.bytes.len() >= NAME_BYTES_MAX { "..." } else { "" };
        match self.kind {
            Kind::Label => write!(f, "({text})"),
            Kind::Key => write!(f, "{text}{rest}"),
            Kind::Prefix => write!(f, "{text}*"),
            Kind::V2Key => write!(f, "(v2) {text}{rest}"),
            Kind::V2Prefix => write!(f, "(v2) {text}*"),
        }
    }
}

/// The sender of a request. Connections that differ only in their port are one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Client<'a> {
    /// The authenticated user, or nothing.
    pub user: &'a [u8],
    /// The common name of the connection's certificate, or nothing.
    pub certificate: &'a [u8],
    /// `None` for a Unix socket.
    pub address: Option<IpAddr>,
    /// Zero if the port is unknown.
    pub port: u16,
}

impl<'a> Client<'a> {
    /// Decodes the name of a row.
    pub fn decode(name: &'a [u8], port: u16) -> Self {
        name.get(1..).and_then(|contents| Self::read(contents, port)).unwrap_or_default()
    }

    /// Returns the address with its port, if that is known.
    pub fn remote(&self) -> String {
        match self.address {
            None => "(no address)".to_owned(),
            Some(address) if self.port == 0 => address.to_string(),
            Some(address) => std::net::SocketAddr::new(address, self.port).to_string(),
        }
    }

    /// Returns the name of the client's row.
    pub fn encode(&self) -> Vec<u8> {
        let mut name = Vec::new();
        self.encode_into(&mut name);
        name
    }

    pub(crate) fn encode_into(&self, name: &mut Vec<u8>) {
        name.clear();
        name.push(0);
        self.write(name);
    }

    pub(crate) fn read(contents: &'a [u8], port: u16) -> Option<Self> {
        let (address, rest) = contents.split_first_chunk::<ADDRESS_BYTES>()?;
        let (user_len, rest) = rest.split_first()?;
        let (user, certificate) = rest.split_at_checked((*user_len).into())?;
        let address = Ipv6Addr::from(*address);
        let address = (!address.is_unspecified()).then(|| address.to_canonical());
        Some(Self { user, certificate, address, port })
    }

    #[inline]
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let address = match self.address {
            Some(IpAddr::V4(address)) => address.to_ipv6_mapped(),
            Some(IpAddr::V6(address)) => address,
            None => Ipv6Addr::UNSPECIFIED,
        };
        let user = cut(self.user, IDENTITY_BYTES_MAX);
        out.extend_from_slice(&address.octets());
        out.push(user.len() as u8);
        out.extend_from_slice(user);
        out.extend_from_slice(cut(self.certificate, IDENTITY_BYTES_MAX));
    }
}

impl fmt::Display for Client<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.remote())?;
        for (label, name) in [("user", self.user), ("cert", self.certificate)] {
            if !name.is_empty() {
                write!(f, " {label}={}", printable(name))?;
            }
        }
        Ok(())
    }
}

/// Escapes everything but printable ASCII, letters and digits, so that the text cannot control a terminal or reorder a line.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            let _ = match c {
                '\\' => text.write_str("\\\\"),
                ' '..='~' => text.write_char(c),
                _ if c.is_alphanumeric() => text.write_char(c),
                _ if c.is_ascii() => write!(text, "{}", (c as u8).escape_ascii()),
                _ => write!(text, "{}", c.escape_unicode()),
            };
        }
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

#[inline]
pub(crate) fn cut(bytes: &[u8], len_max: usize) -> &[u8] {
    &bytes[..bytes.len().min(len_max)]
}
