//! Cairn's client library: the protobuf types of etcd's API, and everything needed to connect to a cluster.

pub mod advertised;
pub mod codec;
pub mod convert;
pub mod dial;
pub mod escape;
pub mod follow;
pub mod http1;
mod login;
pub mod name_servers;
pub mod nesting;
pub mod peers;
mod pool;
pub mod prefixed;
pub mod proto;
pub mod registry;
pub mod srv;
pub mod tls;

pub use self::login::needs_login;
pub use self::pool::{Left, Pool, is_refusal};
