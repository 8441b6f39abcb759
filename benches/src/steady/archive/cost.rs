//! Compares the steady load with and without an archive on S3.

use std::time::Duration;

use cairn_harness::figures::Figures;
use cairn_harness::{Archive, Binary, Member, S3Server};
use clap::Args;

use crate::error::BenchError;
use crate::median::median;
use crate::options::seconds;
use crate::security::Security;
use crate::steady::load::{INTERVALS, RATE, SteadyLoad};
use crate::testbed::Testbed;

const RATIO_MAX: f64 = 1.1;

/// The flags of `archive-cost`.
#[derive(Args, Clone, Debug)]
pub struct ArchiveCost {
    /// Number of runs on each side.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Number of keys of each kind.
    #[arg(long, default_value_t = 100_000)]
    pub keys: usize,
    /// Seconds between compactions; a run has three.
    #[arg(long, value_parser = seconds, default_value = "30")]
    pub compaction_interval: Duration,
    /// The members' --archive-base-interval. A short interval puts a base into each run.
    #[arg(long, default_value = "24h")]
    pub base_interval: String,
}

impl ArchiveCost {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A step fails, or the archive adds more than 10% to the median CPU time or p99.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, BenchError> {
        let mut samples: [Vec<[f64; 2]>; 2] = Default::default();
        for round in 0..self.rounds {
            for side in [round % 2, 1 - round % 2] {
                samples[side].push(self.measure(binary, side == 1).await?);
            }
        }
        let (mut figures, mut holds) = (Figures::default(), true);
        for (column, name) in ["CPU time per update", "p99"].into_iter().enumerate() {
            let [without, with] =
                samples.each_ref().map(|runs| runs.iter().map(|run| run[column]).collect::<Vec<_>>());
            let ratio = median(&with) / median(&without);
            figures.add(
                name,
                format!("{with:.0?} us with the archive, {without:.0?} us without; ratio {ratio:.3}"),
            );
            holds &= ratio <= RATIO_MAX;
        }
        super::verdict(figures, holds, "the archive costs more than 10%")
    }

    async fn measure(&self, binary: &Binary, archives: bool) -> Result<[f64; 2], BenchError> {
        let archive = archives.then(|| Archive::new(Some(S3Server::start()?))).transpose()?;
        let configure = |member: &mut Member| {
            member.flags.extend(archive.iter().flat_map(Archive::server_flags));
            member.flags.push(format!("--archive-base-interval={}", self.base_interval));
        };
        let testbed =
            Testbed::start_with(&binary.path, &std::env::temp_dir(), 3, Security::Open, configure).await?;
        let mut load = SteadyLoad::create(&testbed, self.keys, self.compaction_interval).await?;
        load.build_history(RATE).await?;
        let filled = load.revision().await?;
        archive.iter().try_for_each(|archive| archive.wait_for(filled))?;
        testbed.settle().await?;
        // The S3 server shares the disk, and has not synced the fill.
        rustix::fs::sync();
        let cpu = || {
            testbed
                .cluster
                .members
                .iter()
                .map(|member| Ok(member.usage()?.cpu))
                .sum::<Result<Duration, BenchError>>()
        };
        let before = cpu()?;
        let report = load.run(RATE, INTERVALS * self.compaction_interval).await?.report;
        let (used, last) = (cpu()? - before, load.revision().await?);
        archive.iter().try_for_each(|archive| archive.wait_for(last))?;
        if report.failures() > 0 {
            return Err(BenchError::Failed(format!("updates have failed\n{}", report.table())));
        }
        Ok([used.as_micros() as f64 / report.operations as f64, report.latency_us.p99 as f64])
    }
}
