//! Mixes partitions, pauses, slow and hung disks, kills and membership changes at random on five members, under
//! all workloads, and runs every checker on the history. A variant runs on three members of etcd and Cairn.

mod nemesis;
mod replacement;
mod schedule;
mod transition;

use std::path::PathBuf;
use std::time::Duration;

use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result};

use self::nemesis::Nemesis;
use crate::report;
use crate::testbed::Testbed;
use crate::workload::Workloads;

const MEMBERS: usize = 5;

/// The flags of `mixed`.
#[derive(Clone, Debug, clap::Args)]
pub struct Mixed {
    /// Duration of the faults in seconds.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// Seed of the faults and of the clients' random choices.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Additional flags for the members.
    #[arg(last = true)]
    pub flags: Vec<String>,
}

impl Mixed {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A checker finds a violation, a member crashes or does not recover, or a workload does too little.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        // A short log makes members catch up from snapshots. Older versions of etcd lack the second flag.
        let mut flags = vec!["--snapshot-count=100"];
        flags.extend(binary.cairn.then_some("--snapshot-catchup-entries=50"));
        flags.extend(self.flags.iter().map(String::as_str));
        let (duration, seed) = (Duration::from_secs(self.seconds.into()), self.seed);
        let is_cairn = binary.cairn;
        let outcome = Testbed::run(binary, MEMBERS, &flags, async move |testbed: &mut Testbed| {
            run(testbed, duration, seed, is_cairn, None).await
        });
        outcome.await.map_err(|error| error.with(format!("seed {seed}")))
    }
}

/// The flags of `transition`.
#[derive(Clone, Debug, clap::Args)]
pub struct Transition {
    /// The server of etcd [default: `etcd` on the PATH]
    #[arg(long, value_name = "BINARY")]
    pub etcd: Option<PathBuf>,
    /// Least duration of the faults in seconds.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// Seed of the faults and of the clients' random choices.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl Transition {
    /// Runs the scenario.
    ///
    /// # Errors
    /// As [`Mixed::run`], or a Cairn member differs from etcd.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let etcd =
            self.etcd.as_ref().map_or_else(Binary::etcd, |path| Binary::at(std::path::absolute(path)?))?;
        if etcd.cairn || !binary.cairn {
            return Err(Error::new("the scenario needs Cairn as the server under test, and etcd as --etcd"));
        }
        let (duration, seed, cairn) = (Duration::from_secs(self.seconds.into()), self.seed, binary.clone());
        let outcome = Testbed::run(&etcd, 3, &transition::FLAGS, async move |testbed: &mut Testbed| {
            let transition = transition::Transition::prepare(testbed, cairn).await?;
            run(testbed, duration, seed, false, Some(transition)).await
        });
        outcome.await.map_err(|error| error.with(format!("seed {seed}")))
    }
}

async fn run(
    testbed: &mut Testbed,
    duration: Duration,
    seed: u64,
    repeats_locks: bool,
    transition: Option<transition::Transition>,
) -> Result<Figures> {
    let mut workloads = Workloads::start(testbed.endpoints(), seed, repeats_locks);
    let mut nemesis = Nemesis::new(testbed, &workloads, seed, transition);
    let survived = nemesis.run(duration).await;
    let mut figures = nemesis.figures();
    let etcd_members = nemesis.etcd_members();
    workloads.stop().await?;
    workloads.check_grants(&etcd_members)?;
    let checked = async {
        survived?;
        workloads.settle(&testbed.endpoints()[0]).await?;
        workloads.check(&testbed.cluster().clients(), None).await?;
        workloads.check_progress()
    };
    let checked = checked.await;
    figures.extend(workloads.figures());
    match checked {
        Ok(()) => Ok(figures),
        Err(error) => {
            let error = error.with(&figures);
            report::figures(figures);
            Err(error)
        }
    }
}
