//! `cairn-jepsen SCENARIO [flags]` runs one fault scenario, prints its figures and writes an HTML report. The
//! exit status is 1 if the scenario failed. `cairn-jepsen --endpoints URL,...` tests a cluster that is
//! already running, and `cairn-jepsen check FILE` checks a recorded history.
//!
//! The scenarios are in [`cairn_jepsen::scenario`].

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result};
use cairn_jepsen::report;
use cairn_jepsen::scenario::{
    Accidents, BlockDamage, CheckFile, CountEvents, Environment, Leasing, Mixed, OddRequests, Parity,
    Running, Single, Transition, Upgrade, Verdicts, Watchers,
};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

/// The exit status for a file that is not a valid history. Wrong arguments have the same status.
const BAD_INPUT: u8 = 2;

/// Runs real server processes under faults and checks that they lose no data.
#[derive(Debug, Parser)]
#[command(name = "cairn-jepsen", version)]
struct Cli {
    /// Where to write the report [default: target/jepsen-reports/SCENARIO.html]
    #[arg(long, global = true, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Inject one kind of fault under load
    Single(Single),
    /// Kill leasing gRPC proxies of Cairn and etcd under load
    Leasing(Leasing),
    /// Damage every block of a small member's files in every way that a device does (Cairn only, needs root)
    BlockDamage(BlockDamage),
    /// Reproduce the manual's table of accidents, for Cairn and optionally for etcd (needs root)
    Accidents(Accidents),
    /// Perform a rolling upgrade, a downgrade and a second upgrade under load
    Upgrade(Upgrade),
    /// Run ten thousand watchers while two clients stop reading
    Watchers(Watchers),
    /// Test a full disk, corrupt files and a data directory that is in use
    Environment(Environment),
    /// Check that no real client fares worse than on the last release or on etcd (needs root; see .ci/parity)
    Parity(Parity),
    /// Mix partitions, pauses, disk faults, kills and membership changes on five members (needs root)
    Mixed(Mixed),
    /// Mix partitions, kills and replacements on three members of etcd and Cairn (needs root)
    Transition(Transition),
    /// Send generated, odd requests to etcd and to a Cairn voter, and compare their states
    OddRequests(OddRequests),
    /// Plant differences in a shadow beside a large etcd, and check that it reports each
    Verdicts(Verdicts),
    /// Check a recorded history
    Check(CheckFile),
    /// Test a running Cairn or etcd cluster at --endpoints
    Running(Running),
    /// The client process that the `watchers` scenario suspends
    #[command(hide = true)]
    CountEvents(CountEvents),
}

#[tokio::main]
async fn main() -> ExitCode {
    let begin = Instant::now();
    let mut args: Vec<String> = std::env::args().collect();
    if args.get(1).is_some_and(|arg| arg.starts_with("--endpoints")) {
        args.insert(1, "running".to_owned());
    }
    let command = args.iter().skip(1).fold("cairn-jepsen".to_owned(), |all, arg| all + " " + arg);
    let matches = Cli::command().get_matches_from(args);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Command::CountEvents(count) = cli.command {
        return exit_code(count.run().await.err());
    }
    let scenario = matches.subcommand_name().unwrap_or_default();
    let path = cli.report.unwrap_or_else(|| report::default_path(scenario));
    let outcome = match cli.command {
        Command::Check(check) => match check.read(&path) {
            Ok(history) => report::record(async { CheckFile::run(history) }, &command, &path).await,
            Err(error) => {
                eprintln!("error: {error}");
                return ExitCode::from(BAD_INPUT);
            }
        },
        scenario => report::record(run_until_signal(scenario, &path), &command, &path).await,
    };
    match outcome {
        Ok(figures) => {
            print!("{figures}");
            println!("report: {}", path.display());
            println!("PASSED in {:.1} s", begin.elapsed().as_secs_f64());
            exit_code(None)
        }
        Err(error) => exit_code(Some(error)),
    }
}

fn exit_code(error: Option<Error>) -> ExitCode {
    match error {
        None => ExitCode::SUCCESS,
        Some(error) => {
            eprintln!("FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}

/// A signal drops the scenario, which ends its processes and deletes its files.
async fn run_until_signal(command: Command, report: &Path) -> Result<Figures> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        biased;
        _ = interrupt.recv() => Err(Error::new("interrupted")),
        _ = terminate.recv() => Err(Error::new("terminated")),
        outcome = run(command, report) => outcome,
    }
}

async fn run(command: Command, report: &Path) -> Result<Figures> {
    if let Command::Running(scenario) = command {
        return scenario.run().await;
    }
    let binary = Binary::under_test()?;
    println!("binary: {} ({})", binary.path.display(), binary.label());
    match command {
        Command::Single(scenario) => scenario.run(&binary).await,
        Command::Leasing(scenario) => scenario.run(&binary).await,
        Command::BlockDamage(scenario) => scenario.run(&binary).await,
        Command::Accidents(scenario) => scenario.run(&binary).await,
        Command::Upgrade(scenario) => scenario.run(&binary).await,
        Command::Watchers(scenario) => scenario.run(&binary, &std::env::current_exe()?).await,
        Command::Environment(scenario) => scenario.run(&binary).await,
        Command::Parity(scenario) => scenario.run(&binary, &report.with_extension("runs")).await,
        Command::Mixed(scenario) => scenario.run(&binary).await,
        Command::Transition(scenario) => scenario.run(&binary).await,
        Command::OddRequests(scenario) => scenario.run(&binary).await,
        Command::Verdicts(scenario) => scenario.run(&binary).await,
        Command::Check(_) | Command::Running(_) | Command::CountEvents(_) => Ok(Figures::default()),
    }
}
