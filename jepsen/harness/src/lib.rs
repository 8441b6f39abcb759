//! The test harness: launches Cairn and etcd as real processes and talks to them.
//!
//! End-to-end tests, differential tests, fault scenarios and benchmarks all start their servers here. The harness
//! knows a server only by its command line and its ports, so the same code drives Cairn and etcd.
//!
//! - [`Cluster`] is a set of members in a temporary directory. Most tests begin with [`Cluster::start`].
//!   It also finds and moves the leader, and adds members.
//! - [`Member`] is one server's configuration and files. It outlives its processes, so it can be killed,
//!   reconfigured and restarted.
//! - [`Process`] is any child process with a log file, such as a proxy. Dropping it kills the process.
//! - [`Archive`] is a continuous archive in a directory or on an [`S3Server`].
//! - [`programs`] finds binaries and runs commands. Under cargo it rebuilds `cairn` and `cairnctl` first, so a test
//!   never runs a stale binary.
//! - [`grpc`] and [`http`] are the test clients. [`client::Client`] adds timeouts and tells a rejected request from
//!   a request whose outcome is unknown.
//! - [`Binary`], [`usage`] and [`figures`] serve scenarios that measure Cairn and etcd side by side.
//! - [`plot`] draws the readings of a long run.
//! - [`poll`] and [`Deadline`] wait for a condition; [`Ports`] and [`free_port`] allocate loopback ports.
//! - [`fuse`] has the protocol for disks with delays and bad blocks.
//! - [`diff()`] formats the difference between two outputs.
//!
//! Failures are returned as an [`Error`] that includes the end of the relevant log. Blocking functions may be called
//! from async code; those that wait for long also have an `_async` form, which lets other tasks run meanwhile.

mod archive;
mod binary;
pub mod client;
mod cluster;
mod diff;
mod error;
pub mod figures;
pub mod fuse;
pub mod grpc;
pub mod http;
mod member;
pub mod plot;
mod ports;
mod process;
pub mod programs;
mod s3;
pub mod usage;
mod values;
mod wait;

pub use rustix::process::Signal;

pub use self::archive::Archive;
pub use self::binary::Binary;
pub use self::cluster::{Cluster, Leader};
pub use self::diff::diff;
pub use self::error::{Error, Result};
pub use self::member::{Member, initial_cluster};
pub use self::ports::{NESTED_VARIABLE, Ports, free_port, loopback_url};
pub use self::process::{Process, signal};
pub use self::s3::S3Server;
pub use self::values::random_text;
pub use self::wait::{Deadline, TIMEOUT, block_on, poll};
