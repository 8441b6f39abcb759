//! Tests of the simulator's public interface. Hand-written scenarios are in `src/simulation/tests`.

mod disks;
mod seeds;
