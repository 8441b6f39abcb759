//! Fault scenarios for real server processes, in the style of Jepsen.
//!
//! A scenario starts a cluster with [`cairn_harness`], runs concurrent clients, injects faults and then checks the
//! clients' history. It uses only a server's sockets, signals and files, so most scenarios run against both Cairn
//! and etcd.
//!
//! - [`scenario`] has one type per scenario, such as [`scenario::KillLeader`]. Its fields are the scenario's flags.
//! - [`load::Load`] runs the writers and records every operation.
//! - [`control`] starts and kills members and records these events.
//! - [`testbed`] is a cluster with partitions, pauses and disk faults. Its clients use [`endpoint`] and [`wire`].
//! - [`workload`] has the register, append, lease, lock and watch workloads for a testbed.
//! - [`verify`] collects the members' final state, and [`check`] runs the checkers of `cairn-checkers` on it.
//! - [`report`] writes the history, the faults and the verdicts as an HTML page.
//!
//! Scenarios poll for readiness and sleep only to pace a load. A writer sends each request once and records an
//! unknown outcome as such, because a retry would hide the behaviour under test.

pub mod check;
pub mod control;
mod damage;
pub mod endpoint;
pub mod load;
pub mod proxy;
pub mod report;
pub mod scenario;
pub mod testbed;
pub mod verify;
pub mod wire;
pub mod workload;
