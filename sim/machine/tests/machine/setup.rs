//! Runs one program on one machine.

use std::net::Ipv4Addr;
use std::path::Path;

use cairn_core::rng::Rng;
use cairn_machine::world::{self, Trace};
use cairn_machine::{Conditions, Finished, Machine, Program, Volume};
use cairn_sim::time::SECOND;

pub(crate) const PROBE: &str = env!("CARGO_BIN_EXE_cairn-probe");
/// A program that still runs after this simulated time gets SIGTERM, and after twice this time SIGKILL.
const TIMEOUT: u64 = 30 * SECOND;

pub(crate) fn program(path: impl AsRef<Path>, args: &[&str]) -> Program {
    let args = args.iter().map(|arg| (*arg).to_owned()).collect();
    Program { launcher: PROBE.into(), path: path.as_ref().to_owned(), args, env: Vec::new() }
}

/// With a working directory, the machine sees the host's files.
pub(crate) fn simulate(
    program: Program,
    directory: Option<&Path>,
    conditions: Conditions,
) -> (Finished, Trace) {
    world::run(1, async move || {
        let machine =
            Machine::new(Ipv4Addr::new(192, 0, 2, 1), Volume::new(1 << 30), conditions, Rng::new(1));
        if let Some(directory) = directory {
            machine.show_host_files(directory);
        }
        let (process, output) = machine.spawn(program);
        madsim::task::spawn(async move {
            world::sleep(TIMEOUT).await;
            process.terminate();
            world::sleep(TIMEOUT).await;
            process.kill();
        });
        Finished::collect(output).await
    })
}
