//! Checks that an application with etcd's Go client and all endpoints does not notice one sick member.
//!
//! Each case has a new cluster and mostly waits, so several cases proceed in parallel.

mod application;
pub(super) mod case;
pub(super) mod illness;
mod run;
mod verdict;

use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result};

use self::case::{Case, NOT_HELD};
use self::verdict::Verdict;
use super::clients::build_go;
use super::selection::is_selected;
use crate::testbed::{Testbed, sandbox};

/// A start takes more CPU time than the rest of a run, so the starts are spread out.
const START_INTERVAL: Duration = Duration::from_secs(2);

/// The flags of `sick-member`.
#[derive(Clone, Debug, clap::Args)]
pub struct SickMember {
    /// Run only the cases whose name, such as cut.leader.5, has one of these parts between its dots.
    #[arg(long, value_delimiter = ',', value_name = "PART,...")]
    pub only: Vec<String>,
    /// Run the twelve cases of the manual's table, also with this etcd (3.6 or later).
    #[arg(long, value_name = "BINARY")]
    pub etcd: Option<PathBuf>,
    /// Cases that proceed at the same time.
    #[arg(long, default_value = "5")]
    pub jobs: NonZeroU16,
}

impl SickMember {
    /// Runs the scenario and prints a Markdown table. Each run leaves its logs in `directory`.
    ///
    /// # Errors
    /// A case cannot be set up, or the server under test misses a demand.
    pub async fn run(&self, binary: &Binary, directory: &Path) -> Result<Figures> {
        Testbed::check_requirements()?;
        let mut servers = vec![binary.clone()];
        servers.extend(self.etcd.clone().map(Binary::at).transpose()?);
        let cases = self.cases(self.etcd.is_some() || !binary.cairn)?;
        let build = tempfile::tempdir()?;
        let program = build_go(build.path(), "sick")?;
        let start = tokio::time::Instant::now();
        let runs = cases.iter().flat_map(|case| servers.iter().map(|server| (*case, server.clone())));
        let runs = runs.zip(0..).map(|((case, server), number)| {
            let run = run_and_print(case, server, program.clone(), directory.to_owned());
            async move {
                tokio::time::sleep_until(start + START_INTERVAL * number).await;
                run.await
            }
        });
        let outcomes = sandbox::in_parallel(self.jobs, runs).await?;

        let names: Vec<_> =
            servers.iter().map(|server| if server.cairn { "Cairn" } else { "etcd" }).collect();
        println!("\n| Fault | {} |\n|---|{}", names.join(" | "), "---|".repeat(names.len()));
        let mut failed = Vec::new();
        for (case, row) in cases.iter().zip(outcomes.chunks(servers.len())) {
            let cells = row.iter().map(|outcome| match outcome {
                Some(Ok(verdict)) => verdict.cell(),
                Some(Err(_)) => "**not set up**".to_owned(),
                None => "not run".to_owned(),
            });
            println!("| {} | {} |", case.title(), cells.collect::<Vec<_>>().join(" | "));
            let has_missed = matches!(&row[0], Some(Ok(verdict)) if !verdict.misses().is_empty());
            if has_missed || row.iter().flatten().any(Result::is_err) {
                failed.push(case.to_string());
            }
        }
        println!("\nthe logs of the runs: {}", directory.display());
        if !failed.is_empty() {
            return Err(Error::new(format!(
                "{} of {} cases: {}",
                failed.len(),
                cases.len(),
                failed.join(",")
            )));
        }
        let mut figures = Figures::default();
        figures.add("cases", cases.len());
        for (mode, reason) in NOT_HELD {
            figures.add(format!("no case holds {mode}"), reason);
        }
        Ok(figures)
    }

    fn cases(&self, has_etcd: bool) -> Result<Vec<Case>> {
        let mut cases = Case::all();
        cases.retain(|case| is_selected(&case.to_string(), &self.only));
        cases.retain(|case| !has_etcd || case.is_compared());
        if cases.is_empty() { Err(Error::new("--only matches no case")) } else { Ok(cases) }
    }
}

async fn run_and_print(
    case: Case,
    server: Binary,
    program: PathBuf,
    directory: PathBuf,
) -> Option<Result<Verdict>> {
    if !server.cairn && !case.sickness.affects_etcd() {
        return None;
    }
    let name = format!("{case}.{}", server.label());
    let outcome = run::run(case, server, program, directory.join(&name)).await;
    match &outcome {
        Ok(verdict) => println!("{name}: {verdict}"),
        Err(error) => println!("{name}: not set up: {error}"),
    }
    Some(outcome)
}
