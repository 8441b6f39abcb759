//! A trial is a run with its verdict. The user's check runs on the host, so it can be any shell command.
//!
//! A system call that is not simulated fails with an error, usually `ENOSYS`. If the program then fails, there is no
//! verdict, unless it gets the same errors in the run without faults and passes there.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_sim::parallel::map_in_parallel;

use crate::error::Error;
use crate::failure::{Culprit, Failure};
use crate::fault::{Faults, Plan};
use crate::lab::Lab;
use crate::record::{Record, Stream};
use crate::report_directory::STORE;
use crate::run::run;

/// The run without faults. Its seed is fixed, so that a seed draws the same faults in every range of seeds.
pub(crate) const CALM: Plan = Plan { seed: 0, faults: Faults(Vec::new()) };

#[derive(Clone, Debug)]
pub(crate) struct Trial {
    pub(crate) plan: Plan,
    pub(crate) record: Record,
}

impl Trial {
    pub(crate) fn new(lab: &Lab, plan: Plan) -> Result<Self, Error> {
        let mut record = run(lab, &plan)?;
        if let (Some(command), None) = (&lab.options.check, &record.failure) {
            record.failure = check(lab, command, &record)?;
        }
        let mut trial = Self { plan, record };
        trial.excuse(lab);
        Ok(trial)
    }

    /// Withdraws the blame from the program if the lab has refused it something that it may have needed.
    fn excuse(&mut self, lab: &Lab) {
        let Record { failure, tally, .. } = &mut self.record;
        let is_blamed = failure.as_ref().is_some_and(|failure| failure.culprit() == Culprit::Program);
        if !is_blamed || tally.refusals.is_empty() {
            return;
        }
        let none = BTreeSet::new();
        // A replay has no run without faults yet, but must come to the same verdict as the search.
        let find_harmless = || Self::new(lab, CALM).map(|calm| calm.harmless_refusals()).unwrap_or_default();
        let harmless =
            if self.plan == CALM { &none } else { lab.harmless_refusals.get_or_init(find_harmless) };
        let refusals: Vec<String> = tally.refusals.difference(harmless).cloned().collect();
        if !refusals.is_empty() {
            *failure =
                failure.take().map(|failure| Failure::AfterRefusal { failure: failure.into(), refusals });
        }
    }

    /// Returns the refusals despite which the program has passed.
    pub(crate) fn harmless_refusals(&self) -> BTreeSet<String> {
        if self.record.failure.is_none() { self.record.tally.refusals.clone() } else { BTreeSet::new() }
    }
}

/// Returns the lowest position below `count` for which `attempt` has a result, with that result.
///
/// Several jobs make the attempts. Each takes the lowest open position, so the result does not depend on their number.
pub(crate) fn first<T: Send>(
    jobs: usize,
    count: usize,
    attempt: impl Fn(usize) -> Option<T> + Sync,
) -> Option<(usize, T)> {
    let next = AtomicUsize::new(0);
    let work = |(): &()| loop {
        let position = next.fetch_add(1, Ordering::Relaxed);
        if position >= count {
            return None;
        }
        if let Some(result) = attempt(position) {
            next.fetch_max(count, Ordering::Relaxed);
            return Some((position, result));
        }
    };
    let jobs = jobs.min(count);
    let results = map_in_parallel(&vec![(); jobs], jobs as u64, work);
    results.into_iter().flatten().min_by_key(|(position, _)| *position)
}

/// Writes the files that a check sees.
pub(crate) fn write_results(lab: &Lab, record: &Record, directory: &Path) -> Result<(), Error> {
    for copy in lab.copies() {
        for (stream, extension) in [(Stream::Stdout, "out"), (Stream::Stderr, "err")] {
            let path = directory.join(copy.file_stem()).with_extension(extension);
            fs::write(&path, record.output(copy, &[stream])).map_err(Error::at(&path))?;
        }
    }
    if let Some(store) = &record.store {
        let path = directory.join(STORE);
        fs::write(&path, format!("{store:#}\n")).map_err(Error::at(&path))?;
    }
    Ok(())
}

fn check(lab: &Lab, command: &str, record: &Record) -> Result<Option<Failure>, Error> {
    let directory = tempfile::TempDir::with_prefix("cairn-lab-").map_err(Error::at(std::env::temp_dir()))?;
    write_results(lab, record, directory.path())?;
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(command).env("LAB_RUN", directory.path()).stdin(Stdio::null());
    let finished = shell.output().map_err(Error::at("/bin/sh"))?;
    let output = String::from_utf8_lossy(&[finished.stdout, finished.stderr].concat()).into_owned();
    Ok(match finished.status.code() {
        Some(0) => None,
        Some(1) => Some(Failure::Check { output }),
        _ => Some(Failure::BrokenCheck { status: finished.status.to_string(), output }),
    })
}
