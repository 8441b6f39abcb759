//! Cairn's core: the complete logic of an etcd member, with no IO, no clock and no threads.
//!
//! The core is a deterministic state machine. A *driver* feeds it events and performs the actions that it
//! requests. `cairn-server` is the driver for real sockets and disks, and `cairn-sim` drives the same code
//! with simulated ones, so a seed reproduces a whole cluster's run.
//!
//! # Main types
//!
//! - [`Node`](node::Node) is one member. It runs Raft, routes requests and serves watches.
//! - [`Input`](node::Input) is an event for a node: a client [`Request`](api::Request), a peer message, a
//!   finished disk write or a timer.
//! - [`Output`](node::Output) is an action for the driver: append to the log, send a message, reply to a
//!   client or flush to the database.
//! - [`Replicated`](state::Replicated) is the state that all members agree on: keys, leases, membership,
//!   alarms, users and the v2 store. Only committed [`Command`](command::Command)s change it.
//! - [`Store`](mvcc::Store) is the multi-version key-value store inside that state. A
//!   [`StoreView`](mvcc::StoreView) is an immutable snapshot of it that any thread can read.
//! - [`Wal`](wal::Wal) is the write-ahead log. A write is durable once a quorum has it in the log.
//! - [`Backend`](backend::Backend) is the database, implemented by
//!   [`TreeBackend`](backend::tree::TreeBackend). Applied changes collect in memory and are flushed to it in
//!   batches. The log and the database do their IO through the [`disk`] traits, which the driver implements.
//!
//! # Driving a node
//!
//! 1. Open the `Wal` and the `Backend`, and pass the recovered log and the backend to
//!    [`Node::start`](node::Node::start).
//! 2. Pass every pending input, with the current time, to [`Node::handle`](node::Node::handle).
//! 3. Call [`Node::poll`](node::Node::poll) until it returns `None`, and perform each output. Many outputs
//!    complete with another input: for example, the driver writes an `Output::Append` to the `Wal` and then
//!    sends `Input::Appended`.
//! 4. Wait for the next input, or until [`Node::next_wakeup`](node::Node::next_wakeup), and repeat from step
//!    2.
//!
//! `ARCHITECTURE.md` in the repository follows a put and a get through these steps.

mod annals;
pub mod api;
pub mod auth;
pub mod backend;
pub mod bolt;
pub mod caller;
pub mod cluster;
pub mod command;
pub mod compression;
pub mod decode;
pub mod disk;
pub mod error;
pub mod etcd_release;
pub mod export;
pub mod feature;
pub mod go;
pub mod identity;
pub mod lease;
pub mod mvcc;
pub mod node;
mod prefix_table;
pub mod protocol;
pub mod record;
pub mod referral;
pub mod rng;
pub mod scheduler;
pub mod start;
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
