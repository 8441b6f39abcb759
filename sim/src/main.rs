//! The simulator's command line. It parses the arguments and calls the subcommands in [`cairn_sim::cli`].

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use cairn_checkers::Violation;
use cairn_sim::cli::budget::Budget;
use cairn_sim::cli::exhaust::Exhaust;
use cairn_sim::cli::explain::explain;
use cairn_sim::cli::explore::explore;
use cairn_sim::cli::find::{Find, Runs};
use cairn_sim::cli::shrink::shrink;
use cairn_sim::cli::swarm::{self, Swarm};
use cairn_sim::cli::{arguments, report, speed, stability};
use cairn_sim::exhaustive::{SCENARIOS, Scenario};
use cairn_sim::options::{Route, Selection};
use cairn_sim::planted::{self, Bug};
use cairn_sim::{Options, accidents, archive, ctrl, migration, papers, tenants};

const USAGE: &str = "usage:
  cargo sim SEED [--seconds S] [--quiet] [--report]
      Runs one seed and prints its trace. Writes a report if the seed fails, or with --report.
      A route that explore has printed, SEED/TIME.MEMBER.NUMBER/..., may take the place of SEED, here and in
      shrink and explain.
  cargo sim explore [--minutes M] [--runs N] [--start S] [--jobs J]
      Searches for rare states and injects faults there, for 2 minutes by default. Prints a route for each failure.
  cargo sim exhaust [--full | --deviations N] [--scenario NAME [--schedule SCHEDULE]] [--jobs J]
      Runs every schedule of short scripts, up to a number of deviations. --schedule prints the trace of one.
  cargo sim swarm [--seeds N] [--start S] [--jobs J] [--seconds S]
      Runs many seeds and prints failures and coverage. With 1000 seeds or more, a coverage gap is a failure.
  cargo sim coverage [...]
      An alias of swarm.
  cargo sim check [SEED...] [--seeds N] [--start S] [--jobs J] [--seconds S] [--hashes]
      Runs each seed in two processes and compares the trace hashes. --hashes prints one hash per seed instead.
  cargo sim shrink SEED [--seconds S] [--minutes M]
      Removes faults and operations from a failing run as long as it still fails, for up to 2 minutes by default.
  cargo sim explain SEED [--seconds S] [--minutes M] [--jobs J]
      Finds the events that decide a failure, and plots its probability in the report, for up to 2 minutes by default.
  cargo sim migration [SEED] [--seeds N] [--start S]
      Simulates only the switch of a live migration. swarm includes this.
  cargo sim archive [SEED] [--seeds N] [--start S]
      Simulates the continuous archive: its writers, a faulty bucket, restores and clones.
  cargo sim accidents [SEED] [--seeds N] [--start S]
      Wipes, rolls back, clones, restores and forces any number of members, under a supervisor.
  cargo sim tenants [SEED] [--seeds N] [--start S]
      Limits and reverts the prefixes of tenants, while members restart and receive snapshots.
  cargo sim ctrl
      Tests recovery from every combination of corruption in four entries on three members.
  cargo sim papers [--jobs J]
      Runs the experiments of the directory papers, and rewrites their data, plots and tables.
  cargo sim speed [--seconds S]
      Measures simulated cluster-hours per CPU-minute.
  cargo sim stability [--hours N] [--start S]
      Simulates a healthy cluster with jitter, one hour per seed, and fails if its leader changes.
  cargo planted --help
      Describes the commands for injected bugs.";

/// The default of `--seconds`, the simulated duration of the fault phase.
const DEFAULT_SECONDS: u64 = 20;
/// The default of `--minutes`, the real time that exploring, shrinking or explaining may take.
const DEFAULT_MINUTES: u64 = 2;
const FAILURES_DIRECTORY: &str = "target/sim-failures";
const PAPERS_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../papers");

fn main() -> ExitCode {
    if !cfg!(madsim) {
        eprintln!(
            "cairn-sim was built without --cfg madsim. A RUSTFLAGS variable overrides that flag, so unset it."
        );
        return ExitCode::from(2);
    }
    keep_freed_memory();
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let Err(error) = arguments::check(&args) {
        eprintln!("{error}");
        return usage();
    }
    let option = |name: &str| args.iter().position(|arg| arg == name).and_then(|at| args.get(at + 1));
    let number =
        |name: &str, default: u64| option(name).and_then(|text| text.parse().ok()).unwrap_or(default);
    let seconds = number("--seconds", DEFAULT_SECONDS);
    let budget = Budget::minutes(number("--minutes", DEFAULT_MINUTES));
    let seed = |at: usize| args.get(at).and_then(|text| text.parse::<u64>().ok());
    let swarm = |seeds: u64| Swarm {
        start: number("--start", 1),
        seeds: number("--seeds", seeds),
        jobs: number("--jobs", 2),
        seconds,
    };
    let bug = option("--bug").and_then(|name| planted::bug(name));
    let selection =
        || Selection::parse(option("--faults").map(String::as_str), option("--ops").map(String::as_str));
    let route = |at: usize| args.get(at).and_then(|text| text.parse::<Route>().ok());
    let drawn = |route: &Route| {
        let options = if route.detours.is_empty() {
            Options::draw(route.seed, seconds)
        } else {
            Options::of_route(route)
        };
        Options { bug, selection: selection(), ..options }
    };
    let command = |route: &Route| {
        let duration = if route.detours.is_empty() { format!(" --seconds {seconds}") } else { String::new() };
        match bug {
            Some(bug) => format!("cargo planted {route}{duration} --bug {bug}"),
            None => format!("cargo sim {route}{duration}"),
        }
    };
    let exhaust = Exhaust {
        scenarios: option("--scenario")
            .and_then(|name| Scenario::named(name))
            .map_or(SCENARIOS, std::slice::from_ref),
        is_full: args.iter().any(|arg| arg == "--full"),
        deviations: option("--deviations").and_then(|text| text.parse().ok()),
        bug,
        jobs: number("--jobs", 2),
    };
    match (args.first().map(String::as_str), route(0)) {
        (_, Some(route)) => {
            let verbose = !args.iter().any(|arg| arg == "--quiet");
            let report = args.iter().any(|arg| arg == "--report");
            run_seed(
                Options { verbose, ..drawn(&route) },
                &format!("{}{}", command(&route), selection()),
                report,
            )
        }
        (Some("shrink"), _) => match route(1) {
            Some(route) => shrink(drawn(&route), &command(&route), budget),
            None => usage(),
        },
        (Some("explain"), _) => match route(1) {
            Some(route) => {
                let directory = Path::new(FAILURES_DIRECTORY).join(route.seed.to_string());
                let command = format!("{}{}", command(&route), selection());
                explain(drawn(&route), &command, number("--jobs", 2), budget, &directory)
            }
            None => usage(),
        },
        (Some("explore"), _) => {
            explore(number("--start", 1), bug, number("--jobs", 2), budget, number("--runs", u64::MAX))
        }
        (Some("exhaust"), _) => match option("--schedule").and_then(|text| text.parse().ok()) {
            Some(schedule) => exhaust.replay(&schedule),
            None => exhaust.run(),
        },
        (Some("batch"), _) => {
            swarm::batch(number("--start", 1), number("--seeds", 1), seconds);
            ExitCode::SUCCESS
        }
        (Some("swarm" | "coverage"), _) => swarm(1000).run(),
        (Some("check"), _) if args.iter().any(|arg| arg == "--hashes") => swarm(100).hashes(),
        (Some("check"), _) => {
            let seeds: Vec<u64> = (1..args.len()).map_while(seed).collect();
            swarm(if seeds.is_empty() { 100 } else { 0 }).check(&seeds)
        }
        (Some("papers"), _) => match papers::regenerate(Path::new(PAPERS_DIRECTORY), number("--jobs", 2)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{error}");
                ExitCode::FAILURE
            }
        },
        (Some("find"), _) => {
            let (bug, runs) = match (bug, args.get(1).map(String::as_str)) {
                (Some(bug), Some("swarm")) => (bug, Runs::Swarm),
                (Some(bug), Some("migration")) => (bug, Runs::Migration),
                (Some(bug), Some("archive")) => (bug, Runs::Archive),
                (Some(bug), Some("accidents")) => (bug, Runs::Accidents),
                (Some(bug), Some("tenants")) => (bug, Runs::Tenants),
                (Some(bug), Some("explore")) => {
                    (bug, Runs::Explore(Budget::minutes(number("--minutes", 10))))
                }
                (Some(_), Some("exhaust")) => return Exhaust { is_full: true, ..exhaust }.find(),
                _ => return usage(),
            };
            let Swarm { start, seeds, .. } = swarm(1000);
            Find { bug, runs, recorded: route(2), seeds: start..start + seeds, seconds }.run()
        }
        (Some(name @ ("accidents" | "archive" | "migration" | "tenants")), _) => {
            let run = match name {
                "accidents" => accidents::run,
                "archive" => archive::run,
                "tenants" => tenants::run,
                _ => migration::run,
            };
            let Swarm { start, seeds, .. } = swarm(10_000);
            run_separate(run, seed(1).map_or(start..start + seeds, |seed| seed..seed + 1), bug)
        }
        (Some("ctrl"), _) => {
            let table = ctrl::run();
            println!("{table}");
            ExitCode::from(u8::from(!table.is_right()))
        }
        (Some("stability"), _) => stable_hours(number("--start", 1), number("--hours", 1)),
        (Some("speed"), _) => {
            println!("{}", speed::measure(number("--seconds", 3600)));
            ExitCode::SUCCESS
        }
        _ => usage(),
    }
}

/// Executes this program again with other settings of glibc's allocator. By default, it returns the memory of each run to
/// the kernel, and page faults take a third of the time.
fn keep_freed_memory() {
    const TRIM: &str = "MALLOC_TRIM_THRESHOLD_";
    if let (None, Ok(program)) = (std::env::var_os(TRIM), std::env::current_exe()) {
        let mut command = Command::new(program);
        command
            .args(std::env::args_os().skip(1))
            .env(TRIM, "2147483648")
            .env("MALLOC_MMAP_THRESHOLD_", "33554432");
        // After a failure, this process continues with the default settings.
        let _ = command.exec();
    }
}

/// Runs one of the smaller simulations. A single seed prints its trace.
fn run_separate<T>(
    run: fn(u64, Option<Bug>, bool) -> Result<T, Violation>,
    seeds: std::ops::Range<u64>,
    bug: Option<Bug>,
) -> ExitCode {
    let (count, mut failures) = (seeds.end - seeds.start, 0);
    for seed in seeds {
        if let Err(violation) = run(seed, bug, count == 1) {
            failures += 1;
            println!("FAILED seed {seed}: {violation}");
        }
    }
    println!("{count} seeds, {failures} failures");
    ExitCode::from(u8::from(failures > 0))
}

/// Runs the stability check for one simulated hour per seed.
fn stable_hours(start: u64, hours: u64) -> ExitCode {
    let (mut operations, mut failures) = (0, 0);
    for seed in start..start + hours {
        match stability::check(seed, 3600) {
            Ok(count) => operations += count,
            Err(violation) => {
                failures += 1;
                println!("FAILED seed {seed}: {violation}");
            }
        }
    }
    println!("{hours} hours, {operations} operations, {failures} failures");
    ExitCode::from(u8::from(failures > 0))
}

fn usage() -> ExitCode {
    eprintln!("{USAGE}");
    ExitCode::from(2)
}

/// Runs one seed. Writes a report directory if the seed fails or `report` is set.
fn run_seed(options: Options, command: &str, report: bool) -> ExitCode {
    let seed = options.seed;
    let run = report::record(options, command.to_owned());
    let (directory, code) = match &run.outcome {
        Ok(report) => {
            println!("{report}");
            ("target/sim-reports", ExitCode::SUCCESS)
        }
        Err(violation) => {
            println!("FAILED seed {seed}: {violation}");
            (FAILURES_DIRECTORY, ExitCode::FAILURE)
        }
    };
    if report || run.outcome.is_err() {
        let directory = Path::new(directory).join(seed.to_string());
        match run.write(&directory) {
            Ok(page) => println!("report: {}\nreplay: {command}", page.display()),
            Err(error) => println!("no report: {}: {error}", directory.display()),
        }
    }
    code
}
