//! Cairn's deterministic simulator.
//!
//! [`run`] simulates a whole cluster on one thread: production nodes, write-ahead logs and databases on
//! simulated disks, with a simulated network, clocks, clients and operator. A run is a pure function of its
//! [`Options`], which are drawn from a seed. It first injects faults and checks safety after every step. Then
//! the faults end, and the cluster must recover within fixed bounds.
//!
//! A [`Simulation`](simulation::Simulation) owns the following parts and dispatches events to them:
//!
//! - [`World`](world::World): simulated time, the event queue, the random generators and the trace.
//! - [`Cluster`](cluster::Cluster): the members, their processes and [`disk`]s, and the network.
//! - [`Clients`](clients::Clients) and [`Watchers`](clients::Watchers), which run a [`workload`] and send it
//!   through
//!   [`Requests`](clients::Requests).
//! - [`Nemesis`](nemesis::Nemesis), which injects each [`Fault`](fault::Fault).
//! - [`Operator`](operator::Operator), which changes the membership, replaces damaged members and upgrades
//!   members.
//! - [`Checks`](checks::Checks), which enforces each [`Rule`](rule::Rule) with the help of a reference
//!   [`model`].
//!
//! [`search`] chooses runs that reach rare states, [`exhaustive`] runs all schedules of short scripts, and
//! [`papers`] runs the published experiments.
//! [`accidents`], [`archive`], [`migration`], [`tenants`] and [`ctrl`] are separate, smaller simulations. [`cli`] implements the subcommands of `cargo
//! sim`. `README.md` explains how to add a fault, a workload, a check and an injected bug.

pub mod accidents;
pub mod archive;
pub mod checks;
pub mod cli;
pub mod clients;
pub mod cluster;
pub mod coverage;
pub mod ctrl;
pub mod disk;
pub mod exhaustive;
pub mod fault;
pub mod history;
pub mod judge;
mod kinds;
pub mod migration;
pub mod model;
pub mod nemesis;
pub mod operator;
pub mod options;
pub mod papers;
pub mod parallel;
pub mod planted;
pub mod random;
pub mod rule;
pub mod search;
pub mod simulation;
pub mod tenants;
#[cfg(test)]
mod tests;
pub mod time;
pub mod workload;
pub mod world;

pub use options::Options;
pub use simulation::{Report, run};
