//! Runs the probe on a simulated machine.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod differential;
mod isolation;
mod setup;
