//! Cairn's core: Raft, MVCC, watch, lease and membership with no IO, no clock and no threads.

pub mod api;
pub mod auth;
pub mod backend;
pub mod bolt;
pub mod caller;
pub mod cluster;
pub mod command;
mod decode;
pub mod disk;
pub mod error;
pub mod feature;
pub mod go;
pub mod lease;
pub mod mvcc;
pub mod node;
pub mod planted;
pub mod rng;
pub mod state;
pub mod switch;
pub mod testing;
pub mod time;
pub mod types;
pub mod url;
pub mod v2;
pub mod wal;
pub mod watch;
pub mod work;
