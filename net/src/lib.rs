//! Cairn's network layer: everything between a member's sockets and its driver.
//!
//! This crate knows neither consensus nor storage. It talks to the server through a [`dispatch::handle::Handle`] and
//! [`peer::PeerEvents`]. The protobuf types, the table of methods, TLS and dialing come from `cairn_client`.
//!
//! A [`listener::Listener`] accepts connections, and [`routes`] says what each port serves. A call to the v3 API then passes
//! five stages, which [`api::Api`] runs in this order:
//!
//! 1. [`wire`] turns gRPC, JSON or a WebSocket into a method and its messages.
//! 2. [`admit`] checks the member's state and the rate limits, and identifies the caller.
//! 3. [`service`] decodes the messages, and converts them to the core's requests.
//! 4. [`dispatch`] submits each request to the local node or to a peer, or refers its client.
//! 5. [`respond`] encodes the responses, holds their memory within a budget, and counts and logs the call.
//!
//! The probes and the v2 API in [`http`] have their own formats, and use the same admission and dispatch. [`peer`] carries Raft's
//! messages and snapshots between members.

pub mod admit;
pub mod api;
mod clock;
pub mod convert;
pub mod dispatch;
pub mod excerpt;
pub mod fair;
pub mod follow;
mod head;
pub mod http;
pub mod http_response;
pub mod listener;
pub mod panics;
pub mod peer;
mod refusals;
pub mod respond;
pub mod routes;
pub mod service;
mod wake_flag;
pub mod wire;
