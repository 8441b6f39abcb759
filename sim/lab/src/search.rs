//! The steps of the command: a run without faults, the seeds, the shrinking of the first failure, and its replay.

use std::sync::Mutex;

use clap::ValueEnum as _;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use crate::draw::Limits;
use crate::error::Error;
use crate::failure::{Culprit, Failure};
use crate::fault::{Kind, Plan};
use crate::lab::Lab;
use crate::progress::Progress;
use crate::report::{self, say};
use crate::seconds;
use crate::shrink::shrink;
use crate::tally::{self, Tally, counted};
use crate::trial::{self, CALM, Trial};

const UNPOISONED: &str = "no holder of the lock panics";

/// Tests the program, prints the result, and returns who has failed.
pub(crate) fn test(lab: &Lab) -> Result<Option<Culprit>, Error> {
    say(&report::title(lab));
    if lab.options.check.is_none() {
        say("There is no --check, so only crashes, exit codes and hangs can fail a run.");
    }
    let trial = match &lab.options.replay {
        Some(faults) => Trial::new(lab, Plan { seed: lab.options.seed, faults: faults.clone() })?,
        None => search(lab)?,
    };
    report::present(lab, &trial)?;
    Ok(trial.record.failure.as_ref().map(Failure::culprit))
}

/// Returns the trial to report: the simplest failing one, or else that of the first seed.
fn search(lab: &Lab) -> Result<Trial, Error> {
    let progress = Progress::new("Without faults", 1);
    let calm = Trial::new(lab, CALM)?;
    drop(progress);
    if let Some(failure) = &calm.record.failure {
        if failure.culprit() != Culprit::Lab {
            confirm(lab, &calm)?;
        }
        return Ok(calm);
    }
    say(&format!(
        "Without faults, the program passes in {} simulated seconds.",
        seconds::short(calm.record.ended_at)
    ));
    lab.harmless_refusals.get_or_init(|| calm.harmless_refusals());
    let options = &lab.options;
    let kinds = if options.faults.is_empty() { Kind::value_variants() } else { &options.faults };
    let limits = Limits {
        kinds: kinds.to_vec(),
        copies: options.copies,
        members: options.members,
        period: calm.record.ended_at,
        duration_max: options.longest_fault,
        ttls: calm.record.tally.ttls,
        steps: calm.record.tally.steps,
    };
    explain_ttls(&limits);
    let trial = try_seeds(lab, &limits)?;
    match &trial.record.failure {
        Some(failure) if failure.culprit() != Culprit::Lab => {
            let simplest = simplify(lab, &trial, failure);
            confirm(lab, &simplest)?;
            Ok(simplest)
        }
        _ => Ok(trial),
    }
}

fn explain_ttls(limits: &Limits) {
    let short = limits.short_ttls().into_iter().collect();
    let long = &limits.ttls - &short;
    if !short.is_empty() {
        say(&format!("Some faults will outlast the TTL of its leases, {}.", tally::list_ttls(&short)));
    }
    if !long.is_empty() {
        say(&format!("No fault will outlast the TTL of {}; see --longest-fault.", tally::list_ttls(&long)));
    }
}

/// Returns the trial of the lowest failing seed, or else that of the first seed.
fn try_seeds(lab: &Lab, limits: &Limits) -> Result<Trial, Error> {
    let count = lab.options.seeds as usize;
    let started = cpu_seconds();
    let progress = Progress::new("Seeds", count);
    let tally = Mutex::new(Tally::default());
    let sample = Mutex::new(None);
    let failed = trial::first(lab.jobs, count, |position| {
        let seed = lab.options.seed.wrapping_add(position as u64);
        let trial = match Trial::new(lab, limits.draw(seed)) {
            Ok(trial) if trial.record.failure.is_none() => trial,
            result => return Some(result),
        };
        progress.step(format!("seed {seed} passed with {}", counted(trial.record.faults.len(), "fault")));
        tally.lock().expect(UNPOISONED).add(&trial.record.tally);
        if position == 0 {
            *sample.lock().expect(UNPOISONED) = Some(trial);
        }
        None
    });
    drop(progress);
    if let Some((_, result)) = failed {
        return result;
    }
    let cost = (cpu_seconds() - started) / count as f64;
    say(&format!("PASSED: {}, at {cost:.1} CPU-seconds a seed.", counted(count, "seed")));
    let tally = tally.into_inner().expect(UNPOISONED);
    let counts: Vec<String> = tally.faults.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    say(&format!("Faults: {}.", if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }));
    tally.summary(lab).iter().for_each(|line| say(line));
    report::list_refusals(&tally);
    Ok(sample.into_inner().expect(UNPOISONED).expect("the first seed has passed"))
}

/// Returns the simplest trial of the same seed that fails in the same way.
fn simplify(lab: &Lab, original: &Trial, failure: &Failure) -> Trial {
    let Plan { seed, faults } = original.plan.clone();
    let runs_max = lab.options.shrink_runs;
    if runs_max == 0 {
        return original.clone();
    }
    say(&format!(
        "Seed {seed} fails with {}. Looking for fewer and shorter ones.",
        counted(original.record.faults.len(), "fault")
    ));
    let progress = Progress::new("Shrinking", runs_max);
    let mut simplest = original.clone();
    shrink(faults, runs_max, |candidates| {
        let (position, trial) = trial::first(lab.jobs, candidates.len(), |position| {
            let faults = &candidates[position];
            // An error in a candidate does not make the known failure less real.
            let trial = Trial::new(lab, Plan { seed, faults: faults.clone() }).ok()?;
            let fails = trial.record.failure.as_ref().is_some_and(|other| failure.resembles(other));
            progress.step(format!("{} with {faults}", if fails { "fails" } else { "does not fail" }));
            fails.then_some(trial)
        })?;
        simplest = trial;
        Some(position)
    });
    simplest
}

/// Runs a trial again, and warns if the replay command does not repeat it.
fn confirm(lab: &Lab, trial: &Trial) -> Result<(), Error> {
    let progress = Progress::new("Replaying", 1);
    let again = Trial::new(lab, trial.plan.clone())?;
    drop(progress);
    if again.record.trace != trial.record.trace {
        say(
            "Warning: a replay made other system calls. The program depends on something that the lab does not control, \
             such as a file that changes, the processor's random numbers, or memory addresses in a container.",
        );
    } else if again.record.failure.is_none() {
        say("Warning: the check passed in an identical replay, so the check is not deterministic.");
    }
    Ok(())
}

/// Returns the CPU time of this process and of its finished children.
fn cpu_seconds() -> f64 {
    let usages = [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN].into_iter().flat_map(getrusage);
    let millis: i64 = usages.map(|usage| (usage.user_time() + usage.system_time()).num_milliseconds()).sum();
    millis as f64 / 1000.0
}
