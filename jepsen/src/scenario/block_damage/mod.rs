//! Applies each kind of damage that a device causes to every block of every file of a small member.
//!
//! Each case starts from copies of the members' directories. The member must either serve all acknowledged writes, or
//! refuse with advice that works.

mod plan;
mod run;
mod table;

use std::num::NonZeroU16;
use std::sync::Arc;

use cairn_core::rng::Rng;
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result, programs};

use self::plan::Plan;
use self::run::{Fixture, Setup};
use self::table::{Ending, Table};
use crate::report;
use crate::testbed::{Testbed, sandbox};

/// The number of failures whose logs are shown.
const DETAILED_FAILURES_MAX: usize = 3;

/// The flags of `block-damage`.
#[derive(Clone, Debug, clap::Args)]
pub struct BlockDamage {
    /// Seed of the values, the lengths of the runs, the garbage and the sample.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Run only this many cases for each of the four setups.
    #[arg(long, value_name = "CASES")]
    pub sample: Option<usize>,
    /// Run only the cases whose name contains this text, such as "single killed member/snap/db zeros".
    #[arg(long, value_name = "TEXT")]
    pub only: Option<String>,
    /// Number of cases that run at the same time.
    #[arg(long, default_value = "10")]
    pub jobs: NonZeroU16,
}

impl BlockDamage {
    /// Runs the scenario and prints its table.
    ///
    /// # Errors
    /// A case fails, or a member with healthy peers needs an operator.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        if !binary.cairn {
            return Err(Error::new("this scenario needs Cairn; `accidents --etcd` shows what etcd does"));
        }
        Testbed::check_requirements()?;
        programs::cairnctl()?;
        let build = |setup| Fixture::build(binary.path.clone(), setup, self.seed);
        let fixtures = sandbox::in_parallel(self.jobs, Setup::ALL.into_iter().map(build)).await?;
        let (mut table, mut failures, mut starts) = (Table::default(), Vec::new(), 0);
        for (number, fixture) in (0..).zip(fixtures) {
            let (fixture, mut rng) = (Arc::new(fixture?), Rng::derive(self.seed, &[number]));
            let mut plan = Plan::new(&fixture, &mut rng, &mut table);
            plan.select(self.only.as_deref(), self.sample, &mut rng, &mut table);
            println!("{}: {} different directories", fixture.setup, plan.groups.len());
            starts += plan.groups.len();
            let runs = plan.groups.iter().map(|(effect, cases)| {
                let (run, name) = (Arc::clone(&fixture).run(effect.clone()), cases[0].to_string());
                async move {
                    let outcome = run.await.map_err(|error| Error::new(format!("{name}: {error}")));
                    match &outcome {
                        Ok(Ending::Replaced) => println!("REFUSED {name}"),
                        Ok(_) => {}
                        Err(error) => {
                            println!("FAILED {}", error.to_string().lines().next().unwrap_or_default())
                        }
                    }
                    outcome
                }
            });
            for ((_, cases), outcome) in plan.groups.iter().zip(sandbox::in_parallel(self.jobs, runs).await?)
            {
                let ending = *outcome.as_ref().unwrap_or(&Ending::Failed);
                cases.iter().for_each(|case| table.add(case, ending));
                failures.extend(outcome.err());
            }
        }
        println!("\n{table}");
        if !failures.is_empty() {
            let error = Error::new(format!("{} of {starts} damaged directories failed", failures.len()));
            return Err(failures.iter().take(DETAILED_FAILURES_MAX).fold(error, Error::with));
        }
        match (starts, table.total(Ending::Replaced)) {
            (0, _) => return Err(Error::new("no case is selected")),
            (_, 0) => {}
            (_, count) => {
                return Err(Error::new(format!("in {count} cases, a member with peers was replaced")));
            }
        }
        report::holds("all acknowledged writes are served, or the advice works", starts as u64, "starts");
        let mut figures = Figures::default();
        figures.add("damaged directories that were started", starts);
        figures.extend(table.totals());
        Ok(figures)
    }
}
