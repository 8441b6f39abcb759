//! The tests of `cairn-lab` that need long runs or many runs.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod faults;
mod python;
mod store;
#[path = "../lab/user.rs"]
mod user;
mod verdicts;
