//! Cairn's network layer: everything between a member's sockets and its driver.
//!
//! This crate knows neither consensus nor storage. It talks to the server through a [`handle::Handle`] and
//! [`peer::PeerEvents`]. The protobuf types, TLS and dialing come from `cairn_client`.
//!
//! A client's request passes through these types:
//!
//! 1. A [`listener::Listener`] accepts the connection, and serves gRPC and HTTP on one of the
//!    [`connection_threads::ConnectionThreads`]. A [`fair::Source`] identifies the connection in all later
//!    steps.
//! 2. The [`routes::RouteTable`] decides which routes each port serves, and gives each route an
//!    [`admission::Policy`].
//! 3. [`admission::Admission`] applies the [`fair::RateLimits`], identifies the caller with the
//!    [`auth::Authenticator`], and starts the [`audit`] record. It returns an [`admission::ClientHandle`].
//! 4. A gRPC method in [`services`] or an HTTP handler in [`http`] converts the request ([`convert`]) and
//!    submits it. [`services::Direct`] is the fast path for put, range, txn and delete.
//! 5. The driver receives a [`handle::Call`] and returns a [`reply::Reply`]. A large response claims its memory
//!    from the [`budget::Budget`], and a large range is streamed as [`row_frames::RowFrames`].
//! 6. A slow or sampled call produces a [`call_report::Report`] for the log and the [`trace::Tracer`]. The
//!    [`meter::Meter`] counts every request by its keys and its client.
//!
//! [`peer::Transport`] and [`peer::PeerService`] carry Raft messages and snapshots between members. [`panics`]
//! confines a panic in a connection's task to that connection.

pub mod admission;
pub mod audit;
pub mod auth;
pub mod budget;
pub mod call_report;
mod clock;
pub mod connection_threads;
pub mod convert;
pub mod excerpt;
pub mod fair;
pub mod follow;
mod framing;
pub mod handle;
pub mod http;
pub mod http2;
pub mod http_response;
pub mod listener;
pub mod meter;
pub mod panics;
pub mod pass_on;
pub mod peer;
mod refusals;
pub mod reply;
pub mod routes;
pub mod row_frames;
pub mod services;
pub mod stages;
pub mod timeout;
pub mod trace;
mod views;
mod wake_flag;
