//! The command line.

use std::path::PathBuf;
use std::process::ExitCode;

use cairn_machine::{Conditions, world};
use cairn_servers::Programs;
use clap::Parser;

use crate::cluster::{Failure, Setup};
use crate::scenarios::Scenario;

/// Runs a scenario against a server. Exits with 1 if a seed shows the fault, and with 2 if the scenario cannot run.
#[derive(Debug, Parser)]
struct Arguments {
    scenario: Scenario,
    /// Server of etcd or of Cairn.
    server: PathBuf,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Directory with cairn-guest, instead of a new build.
    #[arg(long)]
    programs: Option<PathBuf>,
    /// Print the servers' logs.
    #[arg(long)]
    logs: bool,
}

pub(crate) fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(has_fault) => ExitCode::from(u8::from(has_fault)),
        Err(failure) => {
            eprintln!("error: {}", failure.0);
            ExitCode::from(2)
        }
    }
}

fn run(arguments: Arguments) -> Result<bool, Failure> {
    let server = arguments.server.canonicalize();
    let server = server.map_err(|error| Failure(format!("{}: {error}", arguments.server.display())))?;
    let programs = Programs::find(arguments.programs).map_err(Failure)?;
    let mut has_fault = false;
    for seed in (arguments.start..).take(arguments.seeds as usize) {
        let setup = Setup {
            seed,
            programs: programs.clone(),
            server: server.clone(),
            conditions: Conditions::default(),
            prints_logs: arguments.logs,
        };
        let (finding, trace) = world::run(seed, async || arguments.scenario.run(setup).await);
        let finding = finding?;
        let verdict = if finding.is_fault { "FAULT" } else { "ok" };
        println!("seed {seed}, trace {:016x}: {verdict}: {}", trace.hash, finding.text);
        has_fault |= finding.is_fault;
    }
    Ok(has_fault)
}
