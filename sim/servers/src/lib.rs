//! The deterministic simulation of whole servers.
//!
//! [`run()`] starts the real `cairn` and `cairnctl` on the machines of [`cairn_machine`], and sees them as a user does: through
//! responses, logs, exit codes and files. A run is a pure function of its seed and its [`Programs`]. The workloads, the kinds
//! of faults and the checkers are those of the core's simulation.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

pub mod cli;
mod client;
mod judge;
mod pairs;
mod plan;
mod programs;
mod report;
mod run;

pub use self::programs::{Programs, Server, is_etcd_database};
pub use self::report::{Audits, Report};
pub use self::run::{Verbosity, run};
