//! Scenarios that drive a simulation by hand.

mod aimed;
mod cold;
mod damage;
mod network;
mod replace;
mod upgrade;
mod workloads;

use super::*;

/// Runs `body` on a new simulation, and fails the test on a violation.
fn simulate<T: Send>(
    options: Options,
    body: impl FnOnce(&mut Simulation) -> Result<T, Violation> + Send,
) -> T {
    let seed = options.seed;
    let result = Runtime::run(seed, |runtime| body(&mut Simulation::new(World::new(options, runtime, None))));
    result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
}
