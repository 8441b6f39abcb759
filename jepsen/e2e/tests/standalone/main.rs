//! End-to-end tests that need only this workspace's binaries, and run as an ordinary user.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod archive;
mod backup;
mod chains;
mod cluster;
mod corruption;
mod damage;
mod deployers;
mod diagnostics;
mod dns;
mod dns_client;
mod doctor;
mod grpc_limits;
mod grpc_rules;
mod http2;
mod http_limits;
mod inputs;
mod json;
mod json_gateway;
mod limits;
mod locks;
mod metrics;
mod offline;
mod permissions;
mod process;
mod proxy;
mod published_status;
mod referrals;
mod released;
mod remedies;
mod replace;
mod response_budget;
mod roles;
mod sockets;
mod stalled;
mod status_page;
mod threads;
mod tls_handshakes;
mod tls_migration;
mod tokens;
mod top;
mod unattended;
mod v2;
mod websocket;
mod wiped;
