//! The messages between the simulation and its client process, which is `cairn-guest client`.
//!
//! The process reads [`Call`]s from its standard input, and writes [`Answer`]s to its standard output. Each message has
//! the number of its call. A watch has many answers, and ends with a failure.

use cairn_core::api::{Request, Response, WatchCreateRequest};
use cairn_core::types::Event;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The name and the password of the administrator.
pub const ROOT: &str = "root";
/// The only bucket of the S3 server, which is `cairn-guest bucket ADDRESS`.
pub const BUCKET: &str = "backups";

/// Selects a pool of connections. Calls with equal routes share one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route {
    /// The endpoints.
    pub urls: Vec<String>,
    /// Whether the pool logs in as [`ROOT`].
    pub logs_in: bool,
    /// Whether the pool waits for an endpoint, as that of `cairnctl` does.
    pub waits: bool,
    /// The number of a client with the rules of etcd's Go client, which replaces the pool.
    pub go_client: Option<usize>,
    /// Whether that client is plain gRPC: it announces nothing, repeats no failed call and reopens no stream.
    pub is_plain: bool,
}

/// A task for the client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    /// Where the operation is sent.
    pub route: Route,
    /// A prefix that all keys have on the wire.
    pub namespace: String,
    /// The nanoseconds after which the call fails.
    pub timeout: u64,
    /// What is sent.
    pub operation: Operation,
}

/// A request of any protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Operation {
    Unary(Request),
    /// A put of `bytes` filler bytes.
    Fill {
        key: String,
        bytes: usize,
    },
    Watch(WatchCreateRequest),
    /// Renews a lease through a Go client, and fails when the lease is lost. The TTL is in nanoseconds.
    KeepAlive {
        id: i64,
        ttl: u64,
    },
    /// A call of the lock service, outside the namespace.
    Lock {
        name: String,
        lease: i64,
    },
    Unlock {
        key: String,
    },
    Http {
        method: String,
        path: String,
        /// The header `Authorization`, unless it is empty.
        token: String,
        body: String,
    },
}

/// A response or an error.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Answer {
    Unary(Box<Response>),
    Watch { revision: i64, created: bool, canceled: bool, compact_revision: i64, events: Vec<Event> },
    Locked { revision: i64 },
    Http { status: u16, body: String },
    Failed(String),
}

/// Encodes a message, after its length.
pub fn encode(number: u64, message: &impl Serialize) -> Vec<u8> {
    let bytes = bincode::serde::encode_to_vec((number, message), bincode::config::standard())
        .expect("messages are encodable");
    [&bytes.len().to_le_bytes()[..], &bytes].concat()
}

/// Removes the first message from a buffer, if it is complete.
pub fn decode<T: DeserializeOwned>(buffer: &mut Vec<u8>) -> Option<(u64, T)> {
    let (header, rest) = buffer.split_first_chunk()?;
    let bytes = rest.get(..usize::from_le_bytes(*header))?;
    let (message, len) = bincode::serde::decode_from_slice(bytes, bincode::config::standard())
        .expect("cairn-guest is built from the same sources as the simulation");
    buffer.drain(..header.len() + len);
    Some(message)
}
