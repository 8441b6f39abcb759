//! Fault scenarios for real server processes, in the style of Jepsen.
//!
//! A scenario starts a cluster with [`cairn_harness`], runs concurrent clients, injects faults and then checks the
//! clients' history. It uses only a server's sockets, signals and files, so most scenarios run against both Cairn
//! and etcd.
//!
//! - [`scenario`] has one type per scenario, such as [`scenario::Single`]. Its fields are the scenario's flags.
//! - [`workload`] runs the clients, records every operation through [`endpoint`] and [`wire`], and checks the history.
//! - [`control`] starts and kills members and records these events.
//! - [`testbed`] is a cluster with partitions, pauses and disk faults.
//! - [`report`] writes the history, the faults and the verdicts as an HTML page.
//!
//! Scenarios poll for readiness and sleep only to pace a load. A writer sends each request once and records an
//! unknown outcome as such, because a retry would hide the behaviour under test.

pub mod control;
mod damage;
pub mod endpoint;
pub mod proxy;
pub mod report;
pub mod scenario;
pub mod testbed;
pub mod wire;
pub mod workload;
