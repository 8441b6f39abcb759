//! From etcd to Cairn and back with all data: restored from a snapshot, taken over in place, live, and the way back. Each test
//! fills a real etcd with keys, deletions, a compaction, leases, users, roles and v2 keys, and compares what clients see.
//!
//! `CAIRN_MIGRATION_KEYS=100000` makes the tests larger.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

mod back;
mod histories;
mod live;
mod lives;
mod preflight;
mod refusals;
mod restore;
mod site;
mod switch;
mod takeover;
mod undo;
