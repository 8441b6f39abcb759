//! Runs the steady load for a long time on three members, at a share of their highest rate.
//!
//! Compaction keeps up if each compaction finishes within its interval. Memory and database size level off if their
//! peak in the last third of the run is at most a tenth above their peak in the middle third.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_harness::Binary;
use cairn_harness::figures::Figures;
use cairn_harness::plot::{self, GROWTH_MAX, Series, late_peaks};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::load::{Run, SteadyLoad, connect, describe};
use super::search::highest_rate;
use crate::error::BenchError;
use crate::machine::Machine;
use crate::maintenance::database_bytes;
use crate::options::{minutes, seconds};
use crate::report::mebibytes;
use crate::security::Security;
use crate::testbed::Testbed;

const SAMPLES_PER_INTERVAL: u32 = 6;

/// The flags of `soak`.
#[derive(Args, Clone, Debug)]
pub struct Soak {
    /// Duration in minutes.
    #[arg(long = "minutes", value_parser = minutes, default_value = "30")]
    pub duration: Duration,
    /// The load's rate as a percentage of the highest rate.
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub percent: u8,
    /// The highest rate in updates per second [default: search for it on a separate cluster].
    #[arg(long)]
    pub highest_rate: Option<f64>,
    /// Seconds for each rate of that search.
    #[arg(long, value_parser = seconds, default_value = "5")]
    pub step: Duration,
    /// Seconds between compactions.
    #[arg(long, value_parser = seconds, default_value = "30")]
    pub compaction_interval: Duration,
    /// Number of keys of each kind.
    #[arg(long, default_value_t = 100_000)]
    pub keys: usize,
    /// Parent of the data directories [default: the temporary directory].
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Directory for the results (text, JSON and plot), named by date and commit.
    #[arg(long)]
    pub results: PathBuf,
}

/// The result of a soak test that ran to its end.
#[derive(Debug, Default)]
pub struct SoakOutcome {
    /// The measurements.
    pub figures: Figures,
    /// The checks that failed.
    pub problems: Vec<String>,
}

impl SoakOutcome {
    /// Returns the figures if all checks passed.
    ///
    /// # Errors
    /// A check failed. The message includes the figures.
    pub fn verdict(self) -> Result<Figures, BenchError> {
        match self.problems.is_empty() {
            true => Ok(self.figures),
            false => Err(BenchError::Failed(format!("{}\n{}", self.problems.join("; "), self.figures))),
        }
    }
}

/// The largest values among the members at one time.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Reading {
    at: f64,
    rss_mib: f64,
    database_mib: f64,
}

impl Soak {
    /// Runs the test and writes its results, also if a check fails.
    ///
    /// # Errors
    /// The load did not run to its end, or the results cannot be written.
    pub async fn run(&self, binary: &Binary) -> Result<SoakOutcome, BenchError> {
        if self.duration < 3 * self.compaction_interval {
            return Err(BenchError::Options("--minutes must cover three compaction intervals".to_owned()));
        }
        let creating = BenchError::io(format!("creating {}", self.results.display()));
        std::fs::create_dir_all(&self.results).map_err(creating)?;
        let machine = Machine::inspect();
        let highest = match self.highest_rate {
            Some(rate) => rate,
            None => {
                // The search leaves a large database, which would hide growth.
                let (_testbed, mut load) = self.start(&binary.path).await?;
                highest_rate(&mut load, self.step).await?
            }
        };
        let rate = highest * f64::from(self.percent) / 100.0;
        let (testbed, mut load) = self.start(&binary.path).await?;
        let (run, readings) = tokio::join!(load.run(rate, self.duration), self.sample(&testbed));
        let (run, readings) = (run?, readings?);
        let panels = panels(&run, &readings);

        let mut outcome = SoakOutcome::default();
        outcome.figures.add("highest rate, updates/s", format!("{highest:.0}"));
        outcome.figures.add("offered rate, updates/s", format!("{rate:.0}"));
        self.check(&run, &panels[..2], &mut outcome);
        let problems = &outcome.problems;
        let verdict = if problems.is_empty() { "PASSED".to_owned() } else { problems.join("\n") };
        let data = json!({ "machine": machine, "rate": rate, "run": run, "readings": readings, "problems": problems });
        for (extension, text) in [
            ("txt", format!("{}{}{verdict}\n", run.table(), outcome.figures)),
            ("json", format!("{data}\n")),
            ("svg", plot::svg(&panels, self.duration.as_secs_f64())),
        ] {
            let path = self.results.join(format!("{}-{}-soak.{extension}", machine.date, machine.commit));
            std::fs::write(&path, text).map_err(BenchError::io(format!("writing {}", path.display())))?;
        }
        Ok(outcome)
    }

    async fn start(&self, binary: &Path) -> Result<(Testbed, SteadyLoad), BenchError> {
        let parent = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        let testbed = Testbed::start(binary, &parent, 3, Security::Open).await?;
        let load = SteadyLoad::create(&testbed, self.keys, self.compaction_interval).await?;
        Ok((testbed, load))
    }

    async fn sample(&self, testbed: &Testbed) -> Result<Vec<Reading>, BenchError> {
        let members = connect(&describe(testbed)).await?;
        let (start, mut readings) = (Instant::now(), Vec::new());
        let mut ticks = tokio::time::interval(self.compaction_interval / SAMPLES_PER_INTERVAL);
        while start.elapsed() < self.duration {
            ticks.tick().await;
            let mut reading = Reading { at: start.elapsed().as_secs_f64(), ..Reading::default() };
            for (index, member) in testbed.cluster.members.iter().enumerate() {
                let database = database_bytes(&members.of(index)).await?;
                reading.database_mib = reading.database_mib.max(mebibytes(database));
                reading.rss_mib = reading.rss_mib.max(mebibytes(member.usage()?.rss_bytes));
            }
            readings.push(reading);
        }
        Ok(readings)
    }

    fn check(&self, run: &Run, levels: &[Series], SoakOutcome { figures, problems }: &mut SoakOutcome) {
        figures.add("p99, us", run.report.latency_us.p99);
        problems
            .extend(run.report.errors.iter().map(|(text, count)| format!("{count} updates failed: {text}")));
        let longest = run.compactions.iter().map(|compaction| compaction.seconds).fold(0.0, f64::max);
        figures.add("longest compaction, s", format!("{longest:.2}"));
        if longest >= self.compaction_interval.as_secs_f64() {
            problems.push("compaction does not keep up".to_owned());
        }
        for (name, points) in levels {
            let [middle, last] = late_peaks(points, self.duration.as_secs_f64());
            figures.add(*name, format!("{middle:.1} in the middle third, {last:.1} in the last"));
            if last > middle * GROWTH_MAX {
                problems.push(format!("{name} does not level off"));
            }
        }
    }
}

fn panels(run: &Run, readings: &[Reading]) -> [Series; 4] {
    let over_time =
        |value: fn(&Reading) -> f64| readings.iter().map(|reading| (reading.at, value(reading))).collect();
    // The last second is incomplete.
    let seconds = run.report.per_second.split_last().map_or(&[][..], |(_, whole)| whole);
    [
        ("RSS of the largest member, MiB", over_time(|reading| reading.rss_mib)),
        ("largest database, MiB", over_time(|reading| reading.database_mib)),
        ("compaction, ms", run.compactions.iter().map(|one| (one.at, one.seconds * 1e3)).collect()),
        ("updates/s", seconds.iter().enumerate().map(|(at, done)| (at as f64, *done as f64)).collect()),
    ]
}
