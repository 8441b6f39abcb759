//! Tests of the simulator's public interface. Hand-written scenarios are in `simulation/tests`.
//! The fixed seeds are in `jepsen/smoke`, so that a plain `cargo test` runs them.

mod disks;
mod switches;
