//! Checks that no client and no operator fares worse on the server under test than on the last release or on etcd.
//!
//! A *case* is a fault or a procedure. A *run* applies it to one server, while many *cells*, each a client in a
//! deployment, use the cluster. A *round* is one run for each server.
//!
//! [`sick_member`] and [`half_failures`] supply cases, and [`limits`] judges their faults by absolute limits too.

mod balancer;
mod cases;
mod cell;
mod clients;
mod comparison;
mod half_failures;
mod known;
mod limits;
mod load;
mod operator;
mod run;
mod selection;
mod server;
mod sick_member;
mod site;
mod step;
mod table;
mod tally;
mod verdict;

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result};

use self::cases::{Case, SAMPLE, SAMPLE_CELLS};
use self::cell::Cell;
use self::clients::Clients;
use self::comparison::Comparison;
use self::known::KNOWN;
use self::limits::{Limit, Measurement};
pub use self::selection::Part;
use self::selection::is_selected;
use self::server::Server;
use self::verdict::Verdict;
use crate::testbed::{Testbed, sandbox};

/// Cases without cells mostly wait, so this many of them count as one job.
const PROCEDURES_PER_JOB: NonZeroU16 = NonZeroU16::new(3).expect("three is not zero");

/// A case's name and its result.
type Outcome<T = Verdict> = (String, Result<T>);

/// The flags of `parity`.
#[derive(Clone, Debug, clap::Args)]
pub struct Parity {
    /// The server of the last release [default: the first path of CAIRN_RELEASED_BINS]
    #[arg(long, value_name = "BINARY")]
    pub release: Option<PathBuf>,
    /// The etcd to compare with [default: the one in CAIRN_ETCD_DIR, or else on the PATH]
    #[arg(long, value_name = "BINARY")]
    pub etcd: Option<PathBuf>,
    /// Run only the cases whose name, such as cut.follower.3s, has one of these parts between its dots.
    #[arg(long, value_delimiter = ',', value_name = "PART,...")]
    pub only: Vec<String>,
    /// Run only these clients, deployments or cells, such as node, balancer or go/all.
    #[arg(long, value_delimiter = ',', value_name = "PART,...")]
    pub cells: Vec<String>,
    /// Run only three short cases, with six cells.
    #[arg(long, conflicts_with = "only")]
    pub sample: bool,
    /// Run only the Kth of N parts of the cases.
    #[arg(long, default_value = "1/1", value_name = "K/N")]
    pub part: Part,
    /// Print the selected cases with their cells, and run nothing.
    #[arg(long)]
    pub list: bool,
    /// Fail for the cells that are known to be worse, too.
    #[arg(long)]
    pub strict: bool,
    /// A cell counts as worse if it is worse in this many rounds in a row.
    #[arg(long, default_value = "3")]
    pub rounds: NonZeroU16,
    /// Cases that proceed at the same time. Each needs up to two cores.
    #[arg(long, default_value = "1")]
    pub jobs: NonZeroU16,
}

impl Parity {
    /// Runs the scenario and prints a table. The table and the logs of each run stay in `directory`.
    ///
    /// # Errors
    /// A case has no result, a limit is missed, or a cell is repeatably worse without a known reason.
    pub async fn run(&self, binary: &Binary, directory: &Path) -> Result<Figures> {
        let (cases, limits) = self.cases()?;
        if self.list {
            for case in &cases {
                let cells: String = case.cells.iter().map(|cell| format!(" {cell}")).collect();
                println!("{}:{cells}", case.name);
            }
            limits.iter().for_each(|limit| println!("{limit}:"));
            return Ok(Figures::default());
        }
        Testbed::check_requirements()?;
        std::fs::create_dir_all(directory)?;
        let programs = cases.iter().flat_map(|case| &case.cells).map(|cell| cell.program).collect();
        let comparison = Comparison {
            servers: Server::all(binary, self.release.clone(), self.etcd.clone())?,
            clients: Arc::new(Clients::build(&programs)?),
            known: if self.strict { &[] } else { KNOWN },
            rounds: self.rounds,
            logs: directory.to_owned(),
        };
        if limits.iter().any(|limit| matches!(limit, Limit::Guarantee(_))) {
            comparison.clients.build_application()?;
        }
        let (head, comparison) = (table::head(&comparison.servers), Arc::new(comparison));
        print!("\n{head}");
        let outcomes = self.judge_all(&comparison, cases).await?;
        let measured = self.measure_all(&comparison, limits).await?;
        let mut rows: String = outcomes.iter().map(|(name, outcome)| table::rows(name, outcome)).collect();
        rows.extend(measured.iter().map(|(name, outcome)| table::limit_row(name, outcome)));
        let reasons = table::reasons(outcomes.iter().flat_map(|(_, outcome)| outcome));
        std::fs::write(directory.join("table.tsv"), format!("{head}{rows}{reasons}"))?;
        println!("\n{reasons}\nthe table and the logs of the runs: {}", directory.display());
        conclude(&outcomes, &measured)
    }

    fn cases(&self) -> Result<(Vec<Case>, Vec<Limit>)> {
        let (mut cases, mut limits) = (Case::all(), Limit::all());
        let case_names: Vec<String> =
            cases.iter().map(|case| case.name.clone()).chain(limits.iter().map(Limit::to_string)).collect();
        let cell_names: Vec<String> = Cell::all().iter().map(Cell::to_string).collect();
        check_patterns("--only", &self.only, &case_names)?;
        check_patterns("--cells", &self.cells, &cell_names)?;
        cases.retain(|case| is_selected(&case.name, &self.only));
        cases.retain(|case| !self.sample || SAMPLE.contains(&case.name.as_str()));
        for case in &mut cases {
            case.cells.retain(|cell| is_selected(&cell.to_string(), &self.cells));
            case.cells.retain(|cell| !self.sample || is_selected(&cell.to_string(), &SAMPLE_CELLS));
        }
        cases.retain(|case| self.cells.is_empty() || !case.cells.is_empty());
        limits.retain(|limit| {
            !self.sample && self.cells.is_empty() && is_selected(&limit.to_string(), &self.only)
        });
        let (cases, limits) = (self.part.of(cases), self.part.of(limits));
        if cases.is_empty() && limits.is_empty() {
            return Err(Error::new("the flags select no case"));
        }
        Ok((cases, limits))
    }

    /// Prints the rows of each case as soon as it ends.
    async fn judge_all(&self, comparison: &Arc<Comparison>, cases: Vec<Case>) -> Result<Vec<Outcome>> {
        let judge = |case: Case| {
            let comparison = comparison.clone();
            async move {
                let name = case.name.clone();
                let outcome = comparison.judge(case).await;
                print!("{}", table::rows(&name, &outcome));
                (name, outcome)
            }
        };
        let (procedures, faults): (Vec<_>, Vec<_>) =
            cases.into_iter().partition(|case| case.cells.is_empty());
        let mut outcomes = sandbox::in_parallel(self.jobs, faults.into_iter().map(judge)).await?;
        let jobs = self.jobs.saturating_mul(PROCEDURES_PER_JOB);
        outcomes.extend(sandbox::in_parallel(jobs, procedures.into_iter().map(judge)).await?);
        Ok(outcomes)
    }

    async fn measure_all(
        &self,
        comparison: &Arc<Comparison>,
        limits: Vec<Limit>,
    ) -> Result<Vec<Outcome<Measurement>>> {
        let measure = |limit: Limit| {
            let comparison = comparison.clone();
            async move {
                let (name, outcome) = (limit.to_string(), limit.measure(&comparison).await);
                print!("{}", table::limit_row(&name, &outcome));
                (name, outcome)
            }
        };
        sandbox::in_parallel(self.jobs.saturating_mul(PROCEDURES_PER_JOB), limits.into_iter().map(measure))
            .await
    }
}

fn check_patterns(flag: &str, patterns: &[String], names: &[String]) -> Result<()> {
    match patterns.iter().find(|pattern| !names.iter().any(|name| is_selected(name, &[pattern]))) {
        Some(pattern) => {
            Err(Error::new(format!("{flag} {pattern} matches nothing; --list prints the names")))
        }
        None => Ok(()),
    }
}

fn conclude(outcomes: &[Outcome], measured: &[Outcome<Measurement>]) -> Result<Figures> {
    let mut failures = Vec::new();
    for (name, outcome) in outcomes {
        match outcome {
            Ok(verdict) => {
                let cells: BTreeSet<&str> =
                    verdict.worse().map(|difference| difference.cell.as_str()).collect();
                if !cells.is_empty() {
                    failures.push(format!("{name} is worse for {}", Vec::from_iter(cells).join(",")));
                }
            }
            Err(error) => failures.push(format!("{name} has no result: {error}")),
        }
    }
    for (name, outcome) in measured {
        match outcome {
            Ok(measurement) if measurement.misses.is_empty() => {}
            Ok(measurement) => failures.push(format!("{name}: {}", measurement.misses.join("; "))),
            Err(error) => failures.push(format!("{name} has no result: {error}")),
        }
    }
    let count = outcomes.len() + measured.len();
    if !failures.is_empty() {
        return Err(Error::new(format!("{} of {count} cases", failures.len())).with(failures.join("\n")));
    }
    let mut figures = Figures::default();
    figures.add("cases", count);
    Ok(figures)
}
