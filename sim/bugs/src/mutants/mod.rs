//! `cargo mutated`: measures the simulations on random small mistakes in the product.
//!
//! - [`find`] lists each [`Mutant`]: a place in the source and a small change to it.
//! - [`sample`] orders the mutants pseudo-randomly, so that a prefix is a stable sample.
//! - [`instrument`] inserts mutants into a file. The environment variable `CAIRN_MUTANT` enables one of them.
//! - [`build`] writes and compiles the instrumented copy of the workspace.
//! - [`mod@check`] runs the simulations against each mutant.

mod build;
mod check;
mod find;
mod instrument;
mod sample;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser};

use self::check::{Outcome, Simulation};
use self::find::Mutant;
use crate::jobs::in_parallel;
use crate::tree::{self, root};

/// Measures the simulations on mutants. See papers/mutants.md.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo mutated")]
enum Command {
    /// Prints a sample of mutants that compile, for sim/bugs/mutants/sample.txt.
    Sample {
        /// Number of mutants.
        #[arg(long, default_value_t = 100)]
        count: usize,
        /// Selects the sample.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Runs both simulations against each mutant of the sample, and fails if they detect less than 85%.
    Check {
        #[command(flatten)]
        trial: Trial,
        /// Number of seeds of the core's simulation.
        #[arg(long, default_value_t = 500)]
        seeds: usize,
        /// Number of seeds of whole servers.
        #[arg(long, default_value_t = 100)]
        server_seeds: usize,
        /// Flags for the simulation of whole servers, such as --etcd.
        #[arg(last = true)]
        flags: Vec<String>,
    },
    /// Prints the seconds in which swarm and explore detect each mutant of the core, as CSV. A miss is an empty field.
    Compare(Trial),
}

#[derive(Debug, Args)]
struct Trial {
    /// Numbers of mutants, counted from 1 in the sample [default: all that are not equivalent].
    numbers: Vec<usize>,
    /// Time after which a simulation gives up on a mutant.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of simulations that run at once. Each needs an idle core.
    #[arg(long, default_value = "2")]
    jobs: std::num::NonZero<usize>,
    /// Cargo's profile. With dev, the build takes half the time, and each mutant gets fewer runs.
    #[arg(long, default_value = "release")]
    profile: String,
}

const DETECTED_PERCENT_MIN: usize = 85;
/// The committed sample.
const SAMPLE: &str = "sim/bugs/mutants/sample.txt";
/// The prefix of an indented remark that marks the mutant above it as undetectable by any test.
const EQUIVALENT: &str = "equivalent:";

/// Runs the command, whose name is the first argument, and returns whether its checks have passed.
pub(crate) fn run(args: &[String]) -> Result<bool, String> {
    match Command::parse_from(args) {
        Command::Sample { count, seed } => print_sample(count, seed),
        Command::Check { trial, seeds, server_seeds, flags } => check(trial, [seeds, server_seeds], flags),
        Command::Compare(trial) => compare(trial),
    }
}

/// Returns the names in a sample, and whether each mutant is equivalent to the unmodified code.
fn read(text: &str) -> Vec<(&str, bool)> {
    let mut names: Vec<(&str, bool)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix("    "), names.last_mut()) {
            (Some(remark), Some(last)) => last.1 |= remark.starts_with(EQUIVALENT),
            _ => names.push((line, false)),
        }
    }
    names
}

/// Finds a mutant of the sample in the sources. Its name starts with its file.
fn locate(name: &str) -> Result<Mutant, String> {
    let file = name.split(' ').next().unwrap_or_default();
    let source = tree::read(root(), file).unwrap_or_default();
    let mutants = find::mutants(file, &source).map_err(|error| format!("{file}: {error}"))?;
    let found = mutants.into_iter().find(|mutant| mutant.name == name);
    found.ok_or(format!("{SAMPLE}: the code of this mutant is gone; rename or delete it: {name}"))
}

impl Trial {
    /// Selects the mutants. Returns the whole sample, and the directory of its programs.
    fn build(&mut self) -> Result<(Vec<Mutant>, PathBuf), String> {
        let text = tree::read(root(), SAMPLE)?;
        let names = read(&text);
        let mutants = names.iter().map(|(name, _)| locate(name)).collect::<Result<Vec<_>, _>>()?;
        if self.numbers.is_empty() {
            self.numbers.extend((1..=names.len()).filter(|number| !names[number - 1].1));
        } else if !self.numbers.iter().all(|number| (1..=names.len()).contains(number)) {
            return Err(format!("the sample has the numbers 1 to {}", names.len()));
        }
        build::programs(root(), &mutants, &self.profile).map(|programs| (mutants, programs))
    }
}

fn of_core(programs: &Path, command: &str) -> Simulation {
    Simulation {
        program: programs.join("cairn-sim"),
        args: command.split(' ').chain(["--start"]).map(str::to_owned).collect(),
    }
}

fn check(mut trial: Trial, seeds: [usize; 2], mut flags: Vec<String>) -> Result<bool, String> {
    let (mutants, programs) = trial.build()?;
    flags.extend([
        format!("--programs={}", programs.display()),
        "run".to_owned(),
        "--show=nothing".to_owned(),
    ]);
    let servers = Simulation { program: programs.join("cairn-servers"), args: flags };
    let (mut alive, mut runs, mut is_clean) = (trial.numbers.clone(), vec![Vec::new(); mutants.len()], true);
    for (name, simulation, seeds) in
        [("core", of_core(&programs, "batch"), seeds[0]), ("servers", servers, seeds[1])]
    {
        let (attempts, failures) =
            simulation.check(&alive, seeds, Duration::from_secs(trial.seconds), trial.jobs.get());
        failures.iter().for_each(|failure| println!("FAILED: {name}, {failure}"));
        is_clean &= failures.is_empty();
        for attempt in attempts {
            runs[attempt.number - 1].push(format!("{} seeds of {name}", attempt.runs));
            if let Some(what) = attempt.failure {
                println!(
                    "detected {:3} {}\n    by {name}, {what}",
                    attempt.number,
                    mutants[attempt.number - 1].name
                );
                alive.retain(|number| *number != attempt.number);
            }
        }
    }
    for number in &alive {
        let Mutant { name, line, .. } = &mutants[number - 1];
        println!("SURVIVES {number:3} {name}\n    in line {line}, after {}", runs[number - 1].join(" and "));
    }
    let (detected, count) = (trial.numbers.len() - alive.len(), trial.numbers.len());
    println!("{detected} of {count} mutants were detected");
    Ok(is_clean && 100 * detected >= DETECTED_PERCENT_MIN * count)
}

fn compare(mut trial: Trial) -> Result<bool, String> {
    let (mutants, programs) = trial.build()?;
    trial.numbers.retain(|number| mutants[number - 1].file.starts_with("core/"));
    let methods = ["batch --seeds 1000000", "explore --jobs 1 --minutes 1000000"]
        .map(|command| of_core(&programs, command));
    let times = |number| {
        methods.each_ref().map(|method| match method.run(1, number, Duration::from_secs(trial.seconds)) {
            (Outcome::Failed(_), time) => format!("{:.2}", time.as_secs_f64()),
            _ => String::new(),
        })
    };
    // This number enables no mutant, and records nothing.
    if times(usize::MAX) != ["", ""] {
        return Err("a simulation fails without a mutant".to_owned());
    }
    println!("mutant,swarm,explore");
    in_parallel(trial.numbers.len(), trial.jobs.get(), |at| {
        let row = times(trial.numbers[at]).join(",");
        println!("{},{row}", trial.numbers[at]);
    });
    Ok(true)
}

fn print_sample(count: usize, seed: u64) -> Result<bool, String> {
    let all = sample::all(root(), seed)?;
    let chosen = build::compiling(root(), &all, count)?;
    println!("# {} of {} mutants, by `cargo mutated sample --seed {seed}`.", chosen.len(), all.len());
    chosen.iter().for_each(|mutant| println!("{}", mutant.name));
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_of_the_sample_still_applies() {
        let text = tree::read(root(), SAMPLE).unwrap();
        let errors = Vec::from_iter(read(&text).iter().filter_map(|(name, _)| locate(name).err()));
        assert!(errors.is_empty(), "{}", errors.join("\n"));
    }

    #[test]
    fn a_remark_belongs_to_the_mutant_above_it() {
        let text = "# two\na\n    equivalent: both are the same\nb\n    survives: no test covers it\n";
        assert_eq!(read(text), [("a", true), ("b", false)]);
    }
}
