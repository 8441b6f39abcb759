//! A service record in SkyDNS's JSON format, as stored in a key's value.

use std::net::IpAddr;

use serde::Deserialize;
use serde_json::{Map, Value};

/// The default priority.
const PRIORITY: i64 = 10;
/// The TTL in seconds if neither the service nor a lease sets one.
const TTL: u32 = 300;

/// A service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    /// An address or a name.
    pub(super) host: String,
    /// -1 for none.
    pub(super) port: i64,
    pub(super) priority: i64,
    pub(super) weight: i64,
    pub(super) text: String,
    /// Whether the service appears in MX records.
    pub(super) mail: bool,
    pub(super) ttl: u32,
    /// How many leading labels to remove from the target of an SRV record.
    pub(super) targetstrip: i64,
    /// Services of different groups are not returned in the same answer.
    pub(super) group: String,
}

/// The kind of record that a service describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Address(IpAddr),
    /// Another name.
    Alias,
    /// Only a TXT record.
    Text,
}

impl Service {
    /// Parses a value as Go's JSON decoder does: field names ignore case, and `null` leaves the default.
    ///
    /// # Errors
    /// The value is not a valid service.
    pub(super) fn parse(value: &[u8]) -> Result<Self, String> {
        let fields: Map<String, Value> = serde_json::from_slice(value).map_err(|error| error.to_string())?;
        let known = fields.into_iter().filter(|(_, value)| !value.is_null());
        let known = known.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        let service: Self =
            serde_json::from_value(Value::Object(known)).map_err(|error| error.to_string())?;
        let priority = if service.priority == 0 { PRIORITY } else { service.priority };
        Ok(Self { priority, ..service })
    }

    pub(super) fn kind(&self) -> Kind {
        match self.host.parse::<IpAddr>() {
            Ok(address) => Kind::Address(address.to_canonical()),
            Err(_) if self.host.is_empty() => Kind::Text,
            // external-dns stores its ownership note in the text of an alias.
            Err(_) => Kind::Alias,
        }
    }

    /// Returns the record's TTL: the smaller of the service's TTL and that of the key's lease.
    pub(super) fn ttl(&self, lease: Option<u32>) -> u32 {
        let own = (self.ttl > 0).then_some(self.ttl);
        own.into_iter().chain(lease).min().unwrap_or(TTL)
    }
}
