//! Tests of the simulator's public interface. Hand-written scenarios are in `simulation/tests`.
//!
//! A separate test target would make `cargo test` optimise the simulator twice.

mod disks;
mod seeds;
