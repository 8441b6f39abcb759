//! Stream wrappers that work on the bytes of an HTTP/2 connection, below the HTTP library.
//!
//! `authority` repairs the invalid `:authority` that some clients send, `pings` enforces the minimum ping
//! interval, and `small_frames` joins small DATA frames. All other frames pass through unchanged.

pub(crate) mod authority;
mod frame;
pub mod hpack;
pub(crate) mod pings;
pub(crate) mod small_frames;
