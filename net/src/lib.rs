//! Cairn's wire layer: gRPC services, HTTP, peer transport and conversions.

pub mod admission;
pub mod audit;
pub mod auth;
pub mod budget;
pub mod call_report;
mod clock;
pub mod connection_threads;
pub mod convert;
pub mod fair;
pub mod follow;
mod framing;
pub mod handle;
pub mod http;
pub mod http2;
pub mod http_response;
pub mod listener;
pub mod panics;
pub mod peer;
pub mod reply;
pub mod routes;
pub mod row_frames;
pub mod services;
pub mod stages;
pub mod trace;
mod wake_flag;
