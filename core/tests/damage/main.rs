//! Exhaustive tests of damage. They start thousands of members, so they use the optimised library.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod blocks;
mod entries;

use cairn_core::api::{PutRequest, Request};

fn put(key: &str, value: &str) -> Request {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}
