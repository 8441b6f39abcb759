//! An in-memory driver for [`Node`](crate::node::Node), shared by tests, benchmarks and the fuzzer.
//!
//! - [`Driver`] runs one node and performs its storage work synchronously, on the caller's thread.
//! - [`TestCluster`] connects several drivers with a message queue and a virtual clock, and injects simple
//!   faults on request.
//! - [`Log`] is the driver's write-ahead log: [`MemLog`], [`NoLog`] or a real [`Wal`](crate::wal::Wal).
//!
//! Like the rest of the crate, this module is deterministic and does no I/O. The server does not use it, and the
//! simulator has its own driver, which adds random delays and faults.
//!
//! ```
//! use std::time::Duration;
//!
//! use cairn_core::api::{PutRequest, Request};
//! use cairn_core::testing::TestCluster;
//!
//! let mut cluster = TestCluster::new(3, |_| {});
//! cluster.run(Duration::from_secs(4));
//! let put = PutRequest { key: "a".into(), ..PutRequest::default() };
//! assert!(cluster.call(cluster.follower(), Request::Put(put)).is_ok());
//! ```

mod cluster;
mod driver;
mod log;

pub use cluster::{Faults, TestCluster, membership};
pub use driver::{Driver, Task, bootstrap};
pub use log::{Log, MemLog, NoLog};
