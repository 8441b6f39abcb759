//! `cargo mutated`: measures the simulations and the tests on random small mistakes in the product.
//!
//! - [`find`] lists each [`Mutant`]: a place in the source and a small change to it.
//! - [`sample`] orders the mutants pseudo-randomly, so that a prefix is a stable sample.
//! - [`instrument`] inserts mutants into a file. The environment variable `CAIRN_MUTANT` enables one of them.
//! - [`build`] writes and compiles the instrumented copy of the workspace.
//! - [`stages`] lists the runs of the simulations and the tests, [`mod@run`] executes one, and [`journal`] keeps its result.
//! - [`mod@check`] gives the mutants to one stage, and [`score`] collects their outcomes.

mod build;
mod check;
mod find;
mod instrument;
mod journal;
mod run;
mod sample;
mod score;
mod stages;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser};

use self::build::TestProgram;
use self::check::Stage;
use self::find::Mutant;
use self::journal::Journal;
use self::run::{Outcome, Record};
use self::score::{Outcomes, with_interval};
use self::stages::{Sizes, of_core};
use crate::jobs::in_parallel;
use crate::tree::{self, root};

/// Measures the simulations and the tests on mutants. See papers/mutants.md.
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
    /// Gives each mutant of the sample to the simulations, and their survivors to the tests. Fails if the simulations detect
    /// less than 85%. A run of the whole sample writes papers/data/mutant-outcomes.txt.
    Check {
        #[command(flatten)]
        trial: Trial,
        /// Includes the test targets `external`, which need root and the programs that .ci/external provides.
        #[arg(long)]
        external: bool,
        /// Reuses the results of the last command's runs. The code and the sample must be unchanged; the budgets may differ.
        #[arg(long)]
        resume: bool,
        #[command(flatten)]
        sizes: Sizes,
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
    /// Number of simulations or tests that run at once. Each needs an idle core.
    #[arg(long, default_value = "2")]
    jobs: std::num::NonZero<usize>,
    /// Cargo's profile. With dev, the build takes half the time, and each mutant gets fewer runs.
    #[arg(long, default_value = "release")]
    profile: String,
}

const DETECTED_PERCENT_MIN: usize = 85;
/// The committed sample.
const SAMPLE: &str = "sim/bugs/mutants/sample.txt";
/// The committed result of the last measurement. It names its mutants, so it stays valid when the sample changes.
const OUTCOMES: &str = "papers/data/mutant-outcomes.txt";
/// The prefix of an indented remark that marks the mutant above it as undetectable by any test.
const EQUIVALENT: &str = "equivalent:";

/// Runs the command, whose name is the first argument, and returns whether its checks have passed.
pub(crate) fn run(args: &[String]) -> Result<bool, String> {
    match Command::parse_from(args) {
        Command::Sample { count, seed } => print_sample(count, seed),
        Command::Check { trial, external, resume, sizes } => check(trial, external, resume, &sizes),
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
    found.ok_or(format!(
        "{SAMPLE}: the code of this mutant is gone; delete its line, and leave {OUTCOMES} as it is: {name}"
    ))
}

impl Trial {
    /// Selects the mutants. Returns the whole sample, the directory of its programs, and the tests among `targets`.
    fn build(&mut self, targets: &[&str]) -> Result<(Vec<Mutant>, PathBuf, Vec<TestProgram>), String> {
        let text = tree::read(root(), SAMPLE)?;
        let names = read(&text);
        let mutants = names.iter().map(|(name, _)| locate(name)).collect::<Result<Vec<_>, _>>()?;
        if self.numbers.is_empty() {
            self.numbers.extend((1..=names.len()).filter(|number| !names[number - 1].1));
        } else if !self.numbers.iter().all(|number| (1..=names.len()).contains(number)) {
            return Err(format!("the sample has the numbers 1 to {}", names.len()));
        }
        let (programs, tests) = build::programs(root(), &mutants, &self.profile, targets)?;
        Ok((mutants, programs, tests))
    }
}

fn check(mut trial: Trial, has_external: bool, is_resumed: bool, sizes: &Sizes) -> Result<bool, String> {
    let is_whole_sample = trial.numbers.is_empty();
    let targets: &[&str] =
        if has_external { &["--bins --tests", "--test=external"] } else { &["--bins --tests"] };
    let (mutants, programs, tests) = trial.build(targets)?;
    let path = programs.join("journal");
    let journal = Journal::open(&path, is_resumed).map_err(|error| format!("{}: {error}", path.display()))?;
    let (mut outcomes, mut summary) = (Outcomes::new(&trial.numbers), String::new());
    // Returns whether the unmodified code has passed, and the score so far.
    let mut run_stage = |stage: &Stage| {
        let (attempts, failures) = stage.check(&outcomes.survivors(), &journal, trial.jobs.get());
        outcomes.add(stage.name, attempts);
        let (runs, score) = (stage.runs.len(), with_interval(outcomes.score()));
        let mut lines = format!("# After {} ({runs} runs): {score}\n", stage.name);
        lines
            .extend(failures.iter().map(|what| format!("#     left out, FAILED without a mutant: {what}\n")));
        eprint!("{lines}");
        summary += &lines;
        (failures.is_empty(), outcomes.score())
    };
    let simulated =
        sizes.simulations(&programs, Duration::from_secs(trial.seconds)).map(|stage| run_stage(&stage));
    let (_, by_all) = run_stage(&sizes.tests(&tests)?);
    let [.., (_, by_simulations)] = simulated;
    let [first, second] = [by_simulations, by_all].map(with_interval);
    let text = format!(
        "{}{summary}# The simulations detect {first}.\n# The simulations and the tests detect {second}.\n",
        outcomes.describe(&mutants)
    );
    print!("{text}");
    if is_whole_sample {
        std::fs::write(root().join(OUTCOMES), text).map_err(|error| format!("{OUTCOMES}: {error}"))?;
    }
    let (detected, count) = by_simulations;
    Ok(simulated.iter().all(|(is_clean, _)| *is_clean) && 100 * detected >= DETECTED_PERCENT_MIN * count)
}

fn compare(mut trial: Trial) -> Result<bool, String> {
    let (mutants, programs, _) = trial.build(&[])?;
    trial.numbers.retain(|number| mutants[number - 1].file.starts_with("core/"));
    let methods = ["batch --seeds 1000000", "explore --jobs 1 --minutes 1000000"]
        .map(|command| of_core(&programs, command));
    let times = |number| {
        methods.each_ref().map(|method| match method.execute(number, Duration::from_secs(trial.seconds)) {
            Record { outcome: Outcome::Failed(_), time, .. } => format!("{:.2}", time.as_secs_f64()),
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
