//! Cairn's wire layer: gRPC services, HTTP, peer transport and conversions.

pub mod admission;
pub mod advertised;
pub mod audit;
pub mod auth;
pub mod budget;
mod codec;
pub mod connection_threads;
pub mod convert;
pub mod dial;
pub mod fair;
pub mod follow;
pub mod handle;
pub mod http;
pub mod http2;
pub mod listener;
pub mod long;
pub mod name_servers;
pub mod nesting;
pub mod panics;
pub mod peer;
mod prefixed;
pub mod proto;
pub mod proxy;
pub mod registry;
pub mod routes;
pub mod row_frames;
pub mod services;
pub mod srv;
pub mod stages;
pub mod tls;
pub mod trace;
mod wake_flag;

pub use cairn_background as bulk;
