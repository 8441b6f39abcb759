//! Corrupts a follower's log while the follower is down. The follower must fetch the entries from the other
//! members.
//!
//! The corruption is in one of the last entries written under load, so the backend usually does not contain
//! its effect yet.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster::{Cluster, EVENTUALLY};
use crate::load::{Load, Plan};
use crate::process::Binary;
use crate::scenario::ms;
use crate::{Failure, Figures};

const VALUE_BYTES: usize = 512;
/// The server's log messages when it has repaired the log and when it has found the corruption.
const REPAIRED: &str = "repaired the log from other members";
const DAMAGED: &str = "an entry of the log is damaged";

/// The flags of `rotten-log`.
#[derive(Clone, Debug, clap::Args)]
pub struct RottenLog {
    /// Number of times that a log is corrupted.
    #[arg(long, default_value_t = 10)]
    pub rounds: u32,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 8)]
    pub writers: u32,
    /// Operations before each corruption.
    #[arg(long, default_value_t = 1_000)]
    pub between: usize,
    /// Seed of the writers' random choices.
    #[arg(long, default_value_t = 6)]
    pub seed: u64,
}

impl RottenLog {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A write is lost, the members' data differs, or a member does not repair its log.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, Failure> {
        let mut cluster = Cluster::start(binary, 3, &[]).await?;
        let plan = Plan {
            writers: self.writers,
            keys: 500,
            value_bytes: VALUE_BYTES,
            pause: Duration::from_millis(1),
            seed: self.seed,
        };
        let load = Load::start(&cluster.endpoints, &plan);
        let outcome = self.faults(&mut cluster, &load).await;
        cluster.conclude(load, self.seed, outcome).await
    }

    async fn faults(&self, cluster: &mut Cluster, load: &Load) -> Result<Figures, Failure> {
        let mut figures = Figures::default();
        let mut repaired = 0;
        for round in 1..=self.rounds {
            if !load.progress(self.between, EVENTUALLY).await {
                return Err(Failure::new(format!("no load before round {round}")));
            }
            let (leader, ..) = cluster.leader(EVENTUALLY).await?;
            let rotten = (leader + 1) % 3;
            let server = &mut cluster.members[rotten];
            server.kill();
            rot(&server.data)?;
            server.fault("a byte of its log rots");
            server.start()?;
            server.healthy(EVENTUALLY).await?;
            let (name, log) = (server.name.clone(), server.log());
            cluster.caught_up(rotten, leader, EVENTUALLY).await?;
            // If the backend was flushed just before the kill, the entry is not needed and is not repaired.
            if let (Some(damaged), Some(whole)) = (time_of(&log, DAMAGED), time_of(&log, REPAIRED)) {
                repaired += 1;
                figures
                    .add(format!("round {round}: {name} repaired after"), ms(whole.saturating_sub(damaged)));
            }
        }
        if repaired * 2 < self.rounds {
            return Err(Failure::new(format!("only {repaired} of {} logs were repaired", self.rounds)));
        }
        Ok(figures)
    }
}

/// Flips a bit in one of the last values of the log.
fn rot(data: &Path) -> Result<(), Failure> {
    let mut segments: Vec<PathBuf> = fs::read_dir(data.join("member/wal"))?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .collect();
    segments.sort();
    let segment = segments.last().ok_or_else(|| Failure::new("no log to rot"))?;
    let mut bytes = fs::read(segment)?;
    let padding = [b'.'; VALUE_BYTES];
    // Skip the last values: corruption in the final batch looks like a torn write.
    let place = (0..bytes.len()).rev().filter(|at| bytes[*at..].starts_with(&padding)).nth(20);
    let place = place.ok_or_else(|| Failure::new("no values in the log"))?;
    bytes[place + 5] ^= 4;
    fs::write(segment, bytes)?;
    Ok(())
}

/// Returns the time of day of the first log line that contains `what`.
fn time_of(log: &str, what: &str) -> Option<Duration> {
    let line = log.lines().find(|line| line.contains(what))?;
    let (_, rest) = line.split_once("\"ts\":\"")?;
    let clock = rest.get(11..23)?;
    let mut parts = clock.split([':', '.']).map(|part| part.parse::<u64>().ok());
    let (hours, minutes, seconds, millis) = (parts.next()??, parts.next()??, parts.next()??, parts.next()??);
    Some(Duration::from_millis(((hours * 60 + minutes) * 60 + seconds) * 1000 + millis))
}
