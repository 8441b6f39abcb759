//! End-to-end tests that take long or depend on real times. The README lists the requirements.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod check_perf;
mod lab_page;
mod networks;
mod packages;
