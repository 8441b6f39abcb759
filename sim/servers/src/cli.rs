//! The commands of `cargo servers`.

use std::path::PathBuf;
use std::process::{self, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_sim::parallel::map_in_parallel;
use cairn_sim::time::SECOND;
use clap::{Args, Parser, Subcommand, ValueEnum as _, value_parser};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use crate::judge::Excuse;
use crate::pairs::{self, Pairs};
use crate::programs::{Programs, Server};
use crate::report::Report;
use crate::run::{Verbosity, run};

/// With this many seeds, `swarm` must reach every possible pair.
const SEEDS_FOR_ALL_PAIRS: usize = 3000;

const SEEDS_MAX: u64 = 1_000_000;
/// No machine is faster than this.
const SEEDS_PER_MINUTE_MAX: u64 = 1000;

/// Simulates whole servers, their clients and their operator. See sim/servers/README.md.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo servers")]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Directory with cairn, cairnctl and cairn-guest [default: build them].
    #[arg(long, global = true)]
    programs: Option<PathBuf>,
    /// Server of the previous release, with which some seeds start.
    #[arg(long, global = true)]
    previous: Option<PathBuf>,
    /// Server of etcd 3.7, with which some seeds start.
    #[arg(long, global = true)]
    etcd: Option<PathBuf>,
    /// Server of etcd 3.4, with which some seeds compare Cairn.
    #[arg(long, global = true)]
    old_etcd: Option<PathBuf>,
    /// Runs only this server, under the settings and the events that both servers support.
    #[arg(long, global = true, value_enum, requires_if("etcd", "etcd"))]
    only: Option<Server>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs one seed, and prints what happens.
    Run {
        seed: u64,
        /// What to print; each level includes the earlier ones.
        #[arg(long, value_enum, default_value = "events")]
        show: Verbosity,
    },
    /// Runs many seeds, and prints their failures and the pairs of modes and events that they have reached.
    Swarm(Seeds),
    /// Runs each seed here and in a second process, and compares the traces.
    Check(Seeds),
    /// Prints the cases in which the judge demands less, each with its end and its basis in the manual.
    Excuses,
    /// Searches for a seed that fails only with an injected bug. `cargo planted` runs this command.
    #[command(hide = true, args_override_self = true)]
    Find {
        #[arg(long)]
        bug: String,
        #[command(flatten)]
        seeds: Seeds,
    },
}

#[derive(Debug, Args)]
struct Seeds {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    start: u32,
    /// Number of seeds [default: 100, or as many as --minutes allows].
    #[arg(long, value_parser = value_parser!(u64).range(1..=SEEDS_MAX))]
    seeds: Option<u64>,
    /// CPU time of all jobs after which no further seed starts.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    minutes: Option<u64>,
    /// Number of seeds that run at once, each on one core.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..=256))]
    jobs: u64,
}

impl Seeds {
    fn map<T: Send>(&self, map: impl Fn(u64) -> Option<T> + Sync) -> Vec<T> {
        let count = self.seeds.unwrap_or(
            self.minutes.map_or(100, |minutes| minutes.saturating_mul(SEEDS_PER_MINUTE_MAX).min(SEEDS_MAX)),
        );
        let seeds: Vec<u64> = (u64::from(self.start)..).take(count as usize).collect();
        let before = cpu_seconds();
        let is_spent = || self.minutes.is_some_and(|minutes| cpu_seconds().abs_diff(before) / 60 >= minutes);
        let results =
            map_in_parallel(
                &seeds,
                self.jobs,
                |seed| {
                    if is_spent() { None } else { map(*seed).map(Box::new) }
                },
            );
        results.into_iter().flatten().map(|result| *result).collect()
    }
}

/// Runs the command line, and returns the exit code.
pub fn main() -> ExitCode {
    execute(Cli::parse()).map(|has_passed| ExitCode::from(u8::from(!has_passed))).unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn execute(cli: Cli) -> Result<bool, String> {
    if matches!(cli.command, Command::Excuses) {
        print_excuses();
        return Ok(true);
    }
    let absolute =
        |path: Option<PathBuf>| path.map(std::path::absolute).transpose().map_err(|error| error.to_string());
    let (previous, etcd) = (absolute(cli.previous)?, absolute(cli.etcd)?);
    let programs = Programs {
        previous,
        etcd,
        old_etcd: absolute(cli.old_etcd)?,
        only: cli.only,
        ..Programs::find(absolute(cli.programs)?)?
    };
    programs.check()?;
    Ok(match cli.command {
        Command::Run { seed, show } => {
            let report = run(seed, &programs, show);
            println!("{report}");
            report.violation.is_none()
        }
        Command::Swarm(seeds) => swarm(&seeds, &programs),
        Command::Check(seeds) => check(&seeds, &programs),
        Command::Excuses => unreachable!("this command needs no programs"),
        Command::Find { bug, seeds } => find(bug, &seeds, &programs),
    })
}

/// Returns the CPU time of this process and of its ended children.
fn cpu_seconds() -> i64 {
    let usages = [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN].into_iter().flat_map(getrusage);
    usages.map(|usage| (usage.user_time() + usage.system_time()).num_milliseconds()).sum::<i64>() / 1000
}

fn run_quietly(seed: u64, programs: &Programs) -> Report {
    let report = run(seed, programs, Verbosity::Nothing);
    if report.violation.is_some() {
        println!("{report}");
    }
    report
}

fn swarm(seeds: &Seeds, programs: &Programs) -> bool {
    let before = cpu_seconds();
    summarize(&seeds.map(|seed| Some(run_quietly(seed, programs))), programs, cpu_seconds() - before)
}

/// Returns whether the runs have passed, and have reached enough.
fn summarize(reports: &[Report], programs: &Programs, cpu_seconds: i64) -> bool {
    let sum = |field: fn(&Report) -> u64| reports.iter().map(field).sum::<u64>();
    let failures = sum(|report| report.violation.is_some().into());
    println!(
        "{} seeds, {failures} failed; {} simulated seconds, {} responses, {} system calls; {cpu_seconds} s of CPU time",
        reports.len(),
        sum(|report| report.duration) / SECOND,
        sum(|report| report.responses),
        sum(|report| report.trace.calls),
    );
    print_demands(reports);
    if failures > 0 {
        println!("Replay a seed with the same programs: cargo servers run SEED --show logs");
    }
    if programs.only.is_some() {
        return failures == 0;
    }
    let reached: Pairs = reports.iter().flat_map(|report| report.pairs.iter().copied()).collect();
    let possible = pairs::possible(programs);
    let missing = &possible - &reached;
    println!(
        "{} of {} pairs of a mode and an event were reached",
        possible.len() - missing.len(),
        possible.len()
    );
    let needs_all = reports.len() >= SEEDS_FOR_ALL_PAIRS;
    if needs_all || missing.len() <= possible.len() / 20 {
        missing.iter().for_each(|(mode, event)| println!("not reached: {event:?} with {mode:?}"));
    }
    failures == 0 && (missing.is_empty() || !needs_all)
}

/// Prints how much the judge has demanded, and how often it has used each excuse.
fn print_demands(reports: &[Report]) {
    let sum = |field: fn(&Report) -> u64| reports.iter().map(field).sum::<u64>();
    println!("{} runs had all final checks", sum(|report| report.has_final_checks.into()));
    let under_faults = sum(|report| report.audits.under_faults);
    let eased = sum(|report| report.audits.eased);
    let calm = sum(|report| report.audits.calm);
    let demanding = under_faults + eased + calm;
    let all = demanding + sum(|report| report.audits.empty);
    println!(
        "{demanding} of {all} audits ({}%) demanded service: {under_faults} under the faults that they found, \
         {eased} after ending faults until a majority was back, and {calm} without faults",
        100 * demanding / all.max(1)
    );
    println!("{:>6} {:>5}  excuse", "uses", "seeds");
    for excuse in Excuse::ALL {
        let uses = Vec::from_iter(reports.iter().filter_map(|report| report.excuses.get(excuse)));
        println!("{:6} {:5}  {excuse:?}", uses.iter().copied().sum::<u64>(), uses.len());
    }
}

fn print_excuses() {
    for excuse in Excuse::ALL {
        let row = excuse.row();
        let (page, sentence) = row.basis;
        println!("{excuse:?}\n  waives: {}\n  until:  {}\n  docs/{page}: {sentence}", row.waives, row.until);
    }
}

fn check(seeds: &Seeds, programs: &Programs) -> bool {
    let before = cpu_seconds();
    let results = seeds.map(|seed| {
        let report = run_quietly(seed, programs);
        let mut command = process::Command::new("/proc/self/exe");
        command.args(["run", &seed.to_string(), "--show=nothing", "--programs"]).arg(&programs.directory);
        for (flag, path) in [
            ("--previous", &programs.previous),
            ("--etcd", &programs.etcd),
            ("--old-etcd", &programs.old_etcd),
        ] {
            command.args(path.iter().flat_map(|path| [flag.as_ref(), path.as_os_str()]));
        }
        let only = programs.only.and_then(|server| server.to_possible_value());
        command.args(only.map(|server| format!("--only={}", server.get_name())));
        let second = command
            .output()
            .map_or_else(|error| error.to_string(), |output| String::from_utf8_lossy(&output.stdout).into());
        let is_equal = second == format!("{report}\n");
        if !is_equal {
            println!("the traces differ:\n  {report}\n  {second}");
        }
        Some((report, usize::from(is_equal)))
    });
    let (reports, equal): (Vec<Report>, Vec<usize>) = results.into_iter().unzip();
    let has_passed = summarize(&reports, programs, cpu_seconds() - before);
    println!(
        "{} of {} seeds have the same trace in a second process",
        equal.iter().sum::<usize>(),
        equal.len()
    );
    has_passed && !equal.contains(&0)
}

fn find(bug: String, seeds: &Seeds, programs: &Programs) -> bool {
    let faulty = Programs { env: vec![("CAIRN_BUG".to_owned(), bug)], ..programs.clone() };
    let is_found = AtomicBool::new(false);
    let tried = seeds.map(|seed| {
        (!is_found.load(Ordering::Relaxed)).then(|| {
            if let Some(violation) = run_quietly(seed, &faulty).violation
                && run_quietly(seed, programs).violation.is_none()
            {
                println!("servers, seed {seed} after {} s: {}", cpu_seconds(), violation.rule);
                is_found.store(true, Ordering::Relaxed);
            }
        })
    });
    if !is_found.load(Ordering::Relaxed) {
        println!("{} seeds in {} s", tried.len(), cpu_seconds());
    }
    is_found.into_inner()
}
