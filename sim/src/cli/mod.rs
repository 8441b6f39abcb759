//! The subcommands of `cargo sim`.

pub mod planted;
pub mod report;
pub mod shrink;
pub mod speed;
pub mod swarm;
