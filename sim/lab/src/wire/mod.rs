//! Reads the requests and responses in the bytes that a copy exchanges with a member. The bytes are the same for Cairn
//! and for etcd, and reading them does not affect the run.
//!
//! **Invariant:** no input makes this module fail or grow without bounds. It ignores what it does not understand.

mod call;
mod gateway;
mod grpc;
#[path = "../../../../net/src/listener/http2/hpack.rs"]
#[allow(dead_code, unreachable_pub, reason = "the server's module, without the server's dependencies")]
mod hpack;
mod message;

pub(crate) use self::call::{Exchange, Fact, quoted};
use self::gateway::Gateway;
use self::grpc::Grpc;
use crate::step::Side;

/// Only this much of a message is read. Its first fields say enough.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The state of one connection.
pub(crate) enum Connection {
    Grpc(Box<Grpc>),
    Gateway(Box<Gateway>),
}

impl Connection {
    /// The client's first bytes tell the protocols apart.
    pub(crate) fn new(first_bytes: &[u8]) -> Self {
        if first_bytes.starts_with(b"PRI") {
            Self::Grpc(Box::default())
        } else {
            Self::Gateway(Box::default())
        }
    }

    /// Takes the next bytes of the requests or of the responses, and returns the messages that they complete.
    pub(crate) fn feed(&mut self, side: Side, bytes: &[u8]) -> Vec<Exchange> {
        match self {
            Self::Grpc(connection) => connection.feed(side, bytes),
            Self::Gateway(connection) => connection.feed(side, bytes),
        }
    }
}
