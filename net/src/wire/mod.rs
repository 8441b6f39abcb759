//! Stage 1: turns the bytes of a protocol into a call to the [API](crate::api), and the call's responses into bytes.
//!
//! [`grpc`] serves gRPC, and [`gateway`] serves JSON over HTTP and over a WebSocket. These protocols differ in no later stage.

pub(crate) mod body;
pub mod gateway;
pub mod grpc;
mod messages;
pub mod timeout;
