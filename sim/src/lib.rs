//! Cairn's deterministic simulator: cluster, network, disks, workloads, checkers.
//!
//! One thread and one heap of events; everything that a run does is a function of its seed.
//! [`run`] is the entry: chaos first, with every safety check after every step, then the faults end
//! and the cluster has to recover.

pub mod checks;
pub mod cli;
pub mod clients;
pub mod cluster;
pub mod coverage;
pub mod ctrl;
pub mod disk;
pub mod fault;
pub mod history;
pub mod migration;
pub mod model;
pub mod nemesis;
pub mod operator;
pub mod options;
pub mod simulation;
pub mod workload;
pub mod world;

pub use options::Options;
pub use simulation::{Cluster, Report, run};
