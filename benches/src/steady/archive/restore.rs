//! Compares the restore of a database alone with its restore after an hour of the steady load.
//!
//! One member without syncs receives that hour's updates and compactions at full speed, and archives to a directory.

use std::process::Command;
use std::time::{Duration, Instant};

use cairn_harness::figures::{Figures, mib};
use cairn_harness::{Archive, Binary, Deadline, Member, Process, programs, usage};
use clap::Args;

use crate::error::BenchError;
use crate::security::Security;
use crate::steady::load::{RATE, SteadyLoad, WORK_TIMEOUT};
use crate::testbed::Testbed;

const COMPACTION_INTERVAL: Duration = Duration::from_secs(30);
const RATIO_MAX: u32 = 5;
/// A restore within this time passes at any ratio.
const QUICK: Duration = Duration::from_secs(60);
const MEMORY_BYTES_MAX: u64 = 512 << 20;

/// The flags of `archive-restore`.
#[derive(Args, Clone, Debug)]
pub struct ArchiveRestore {
    /// Number of keys of each kind; the default makes 2 GB.
    #[arg(long, default_value_t = 570_000)]
    pub keys: usize,
    /// Minutes of the load.
    #[arg(long, default_value_t = 60)]
    pub minutes: u32,
    /// Updates per second of that load.
    #[arg(long, default_value_t = RATE)]
    pub rate: f64,
}

impl ArchiveRestore {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A step fails, or the second restore takes too long or too much memory.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, BenchError> {
        let archive = Archive::new(None)?;
        let quick = |member: &mut Member| member.flags.push("--unsafe-no-fsync".to_owned());
        let mut testbed =
            Testbed::start_with(&binary.path, &std::env::temp_dir(), 1, Security::Open, quick).await?;
        let load = SteadyLoad::create(&testbed, self.keys, COMPACTION_INTERVAL).await?;
        testbed.cluster.members[0].flags.extend(archive.server_flags());
        testbed.restart_all().await?;
        let mut load = load.reopen(&testbed).await?;
        let first = load.revision().await?;
        archive.wait_for(first)?;
        load.fast_forward(self.rate, 2 * self.minutes).await?;
        let last = load.revision().await?;
        archive.wait_for(last)?;
        let mut figures = Figures::default();
        figures.add("updates", last - first);
        figures.add("bases", testbed.cluster.members[0].log().matches("wrote a base").count());
        drop(testbed);

        let (alone, _) = restore(&archive, first, "the database alone", &mut figures)?;
        let (with_log, memory) = restore(&archive, last, "with the load", &mut figures)?;
        figures.add("ratio", format!("{:.2}", with_log.div_duration_f64(alone)));
        let holds = with_log <= QUICK.max(RATIO_MAX * alone) && memory < MEMORY_BYTES_MAX;
        super::verdict(figures, holds, "the restore takes more than five times as long, or 512 MiB")
    }
}

/// Exports a revision and restores a data directory from it. Returns the total time and the peak memory.
fn restore(
    archive: &Archive,
    revision: i64,
    name: &str,
    figures: &mut Figures,
) -> Result<(Duration, u64), BenchError> {
    let directory = tempfile::tempdir().map_err(BenchError::io("creating a directory"))?;
    let (mut total, mut memory) = (Duration::ZERO, 0);
    let mut measure = |step: &str, command: &mut Command| -> Result<(), BenchError> {
        let (started, mut peak) = (Instant::now(), 0);
        let mut process = Process::spawn(command.current_dir(&directory), &directory.path().join("log"))?;
        let status = Deadline::after(WORK_TIMEOUT).poll(step, || {
            peak = usage::of(process.pid()).map_or(peak, |usage| usage.rss_peak_bytes.max(peak));
            process.exit_status()
        })?;
        figures.add(format!("{name}: {step}"), format!("{:.1?}, {}", started.elapsed(), mib(peak)));
        (total, memory) = (total + started.elapsed(), memory.max(peak));
        if status.success() { Ok(()) } else { Err(BenchError::Failed(process.log_tail())) }
    };
    rustix::fs::sync();
    measure(
        "backup export",
        archive.command("export").args(["snapshot.db", &format!("--revision={revision}")]),
    )?;
    measure(
        "snapshot restore",
        programs::command(programs::cairnctl()?).args(["snapshot", "restore", "snapshot.db"]),
    )?;
    Ok((total, memory))
}
