//! Reproduces the table of accidents in `docs/damage.md`.
//!
//! For Cairn, each accident has a required outcome, and the operator's steps are followed until all acknowledged writes
//! are served. For etcd, the outcome is only recorded.

mod cause;
mod full_disk;
mod outcome;

use std::num::NonZeroU16;
use std::path::PathBuf;

use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result, programs};

use self::cause::Accident;
use crate::damage::observe::{self, QUICK_SCRUB};
use crate::report;
use crate::testbed::{Testbed, sandbox};

/// The flags of `accidents`.
#[derive(Clone, Debug, clap::Args)]
pub struct Accidents {
    /// Also record what this etcd binary does.
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// Run only the accidents whose name contains this text.
    #[arg(long, value_name = "TEXT")]
    pub only: Option<String>,
    /// Number of accidents that run at the same time.
    #[arg(long, default_value = "6")]
    pub jobs: NonZeroU16,
    /// Seed of the values and the garbage.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl Accidents {
    /// Runs the scenario. The figures have the outcome of each accident for each server.
    ///
    /// # Errors
    /// Cairn has another outcome than the manual states, or the operator's steps do not bring all writes back.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        Testbed::check_requirements()?;
        programs::cairnctl()?;
        let servers = [Some(binary.clone()), self.etcd.clone().map(Binary::at).transpose()?];
        let mut runs = Vec::new();
        for accident in Accident::all() {
            if self.only.as_ref().is_none_or(|text| accident.to_string().contains(text)) {
                runs.extend(servers.iter().flatten().map(|server| (accident, server.clone())));
            }
        }
        if runs.is_empty() {
            return Err(Error::new("no accident is selected"));
        }
        let futures = runs.iter().map(|(accident, server)| run(*accident, server.clone(), self.seed));
        let outcomes = sandbox::in_parallel(self.jobs, futures).await?;
        let (mut figures, mut failures) = (Figures::default(), Vec::new());
        for ((accident, server), outcome) in runs.iter().zip(outcomes) {
            let name = format!("{accident}: {}", server.label());
            let text = outcome.unwrap_or_else(|error| {
                failures.push(format!("==== {name}: {error}"));
                format!("FAILED: {}", error.to_string().lines().next().unwrap_or_default())
            });
            figures.add(name, text);
        }
        if !failures.is_empty() {
            let error = Error::new(format!("{} of {} runs failed", failures.len(), runs.len()));
            return Err(failures.iter().fold(error.with(figures), Error::with));
        }
        report::holds("each accident has its way back", runs.len() as u64, "runs");
        Ok(figures)
    }
}

async fn run(accident: Accident, server: Binary, seed: u64) -> Result<String> {
    sandbox::run(async move |directory| {
        // etcd rebuilds a lost database from its log until it has taken a snapshot, as every member in use has.
        let flag = if server.cairn { QUICK_SCRUB } else { "--snapshot-count=10" };
        let mut cluster = sandbox::cluster(&directory, &server.path, accident.initial_size(), &[flag])?;
        let mut outcome = match accident {
            Accident::FullDisk => full_disk::run(&mut cluster, server.cairn, seed).await,
            _ => match accident.cause(&mut cluster, seed).await {
                Ok(scene) if server.cairn => outcome::of_cairn(accident, &mut cluster, scene).await,
                Ok(scene) => outcome::of_etcd(accident, &mut cluster, scene).await,
                Err(error) => Err(error),
            },
        };
        if server.cairn {
            outcome = observe::check_no_panic(&cluster).and(outcome);
        }
        outcome.map_err(|error| error.with(cluster.log_tails()))
    })
    .await
}
