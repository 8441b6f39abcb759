//! Cairn's client library: the protobuf types of etcd's API, and everything needed to talk to a cluster.
//!
//! `cairnctl`, the proxies, the server's outgoing connections and the test tools use this crate. It contains no server
//! logic, except for the accepting side of TLS, which shares its certificate handling with the connecting side.
//!
//! - [`proto`] has the generated messages and gRPC stubs. They decode through [`nesting`], which limits recursion.
//! - [`method`] has one row for each method of the client port, with its [`policy`].
//! - [`dial::Dialer`] opens TCP and Unix socket connections, with [`tls`] if the URL's scheme requires it.
//! - [`Pool`] is the gRPC client: it adds failover, retries and login. Its module, [`pool`], states the retry rules.
//! - [`error`] converts a gRPC status to a typed error and classifies it.
//! - [`http1`] is the HTTP/1.1 client, which [`peers`] uses to query peer ports.
//! - [`srv`], [`registry`] and [`advertised`] find a cluster's endpoints, and [`follow`] mirrors a key prefix.

pub mod advertised;
pub mod codec;
pub mod convert;
pub mod date;
pub mod dial;
pub mod error;
pub mod escape;
pub mod follow;
mod forward;
pub mod http1;
pub mod method;
mod names;
pub mod nesting;
pub mod observed;
pub mod peers;
pub mod policy;
pub mod pool;
pub mod prefixed;
pub mod proto;
pub mod referral;
pub mod registry;
mod resolver;
pub mod srv;
pub mod text;
pub mod tls;

pub use self::pool::Pool;
