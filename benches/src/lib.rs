//! Benchmarks for Cairn, and the library behind `cairn-bench`.
//!
//! - [`load::run`] runs one load, described by [`options::LoadOptions`], and returns a [`report::Report`].
//!   [`drive`] schedules the operations of [`drive::Worker`]s in a closed or an open loop.
//! - [`runner`] runs rows on etcd and on Cairn and checks the ratios. [`table`] has the rows, and
//!   [`testbed::Testbed`] starts their servers.
//! - [`steady`] is a load with the shape of Kubernetes' requests, with a soak test and a test of a large database.
//! - [`cold`] measures requests that miss all caches, on disks with slow reads.
//! - [`scenario`] has the stress scenarios, such as a greedy client or a million keys.
//! - [`world`] is the in-memory cluster for the Criterion benchmarks in `benches/`.
//!
//! The load generator uses only etcd's public API, so it measures etcd and Cairn in the same way. It reads a server's
//! resource usage from `/proc`. The generator shares the machine with the servers, so loads use their own lean
//! clients ([`unary`], [`connection`], [`http1`]) instead of the test clients of [`cairn_harness`].
//!
//! Invariant: an operation counts as done only after a successful response. Every other result is reported as an
//! error with its message.

pub mod access;
pub mod cold;
pub mod connection;
mod disk;
pub mod drive;
pub mod error;
mod frames;
pub mod http1;
pub mod load;
mod log_syncs;
mod machine;
mod maintenance;
mod median;
pub mod options;
mod range_rows;
pub mod recorded;
pub mod report;
pub mod runner;
pub mod scenario;
pub mod security;
pub mod session;
pub mod size;
mod slow_disk;
pub mod steady;
pub mod table;
pub mod testbed;
pub mod unary;
pub mod watch;
pub mod workload;
pub mod world;
pub mod zipf;
