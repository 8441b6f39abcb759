//! Plants differences in a shadow beside a large etcd, and checks that `cairnctl convert status` reports each.
//!
//! etcd is filled once and the shadow joins once. Each difference is written to the stopped shadow's database, and taken
//! back afterwards. The scenario also measures what the comparisons cost etcd's clients.

mod data;
mod latency;
mod plant;

use std::path::PathBuf;
use std::time::Duration;

use cairn_core::rng::Rng;
use cairn_harness::client::retry;
use cairn_harness::figures::{Figures, mib, ms};
use cairn_harness::http::{self, Request};
use cairn_harness::{Binary, Cluster, Deadline, Error, Member, Ports, Process, Result, programs};
use serde_json::Value;

use self::data::{Age, Data};
use self::plant::{Difference, Kind};
use crate::control;

const ETCD_FLAGS: [&str; 4] = [
    "--snapshot-count=1000",
    "--quota-backend-bytes=17179869184",
    "--strict-reconfig-check=false",
    "--bcrypt-cost=4",
];
/// With this interval, the shadow compares almost without a pause.
const CHECK_INTERVAL: &str = "--shadow-check-interval=20ms";
/// The limit for a step that handles all data.
const TIMEOUT: Duration = Duration::from_secs(600);
/// One of this many trials lasts until the shadow stops, which takes four snapshots. The others end once the command reports
/// the difference.
const TRIALS_PER_STOP: usize = 12;
/// The bound on the clients' p99 beside a shadow, as a multiple of that beside a learner of etcd.
const LATENCY_FACTOR_MAX: u32 = 2;

/// The flags of `verdicts`.
#[derive(Clone, Debug, clap::Args)]
pub struct Verdicts {
    /// The etcd binary.
    #[arg(long, value_name = "FILE")]
    pub etcd: PathBuf,
    /// Size of the values in etcd.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..=8000))]
    pub megabytes: u64,
    /// Number of differences to plant.
    #[arg(long, default_value_t = 50)]
    pub differences: usize,
    /// Seed of the data and of the differences.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

struct Site {
    /// Declared first, so that it exits before the cluster's directory is deleted.
    shadow: Member,
    etcd: Cluster,
    data: Data,
}

impl Verdicts {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A difference goes unnoticed, the intact shadow is not verified, or the comparisons delay etcd's clients too much.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let etcd = control::start_cluster(&Binary::at(self.etcd.clone())?, 3, &ETCD_FLAGS)?;
        let data = Data::fill(&etcd, self.megabytes, self.seed).await?;
        let mut shadow = etcd.new_member("shadow", Ports::free());
        (shadow.binary, shadow.flags) =
            (binary.path.clone(), vec![ETCD_FLAGS[1].to_owned(), CHECK_INTERVAL.to_owned()]);
        let mut site = Site { shadow, etcd, data };
        let outcome = self.examine(&mut site).await;
        outcome.map_err(|error| error.with(format!("seed: {}\n{}", self.seed, site.shadow.log_tail())))
    }

    async fn examine(&self, site: &mut Site) -> Result<Figures> {
        let mut figures = Figures::default();
        let status = site.etcd.client(0).status().await.or_fail("read the status")?;
        figures
            .add("etcd's database", format!("{} ({})", mib(status.db_size.unsigned_abs()), status.version));
        let duration = Duration::from_secs((self.megabytes / 20).max(10));
        let beside_etcd = site.measure_beside_learner(duration).await?;
        site.join().await?;
        let (beside_shadow, comparisons) = site.measure_beside_shadow(duration).await?;
        figures.add("p99 beside a learner of etcd", ms(beside_etcd));
        figures
            .add("p99 beside a comparing shadow", format!("{} ({comparisons} snapshots)", ms(beside_shadow)));
        print!("{figures}");

        site.data.add_recent(&site.etcd).await?;
        site.await_verified().await?;
        // The stop writes all entries to the database.
        site.shadow.terminate()?;
        // etcd 3.4 gives each member its own hash of a password.
        let kinds = Kind::ALL
            .into_iter()
            .filter(|kind| *kind != Kind::Password || !status.version.starts_with("3.4."));
        let (kinds, mut rng): (Vec<Kind>, _) = (kinds.collect(), Rng::new(self.seed));
        let (first, compaction) = (rng.below(kinds.len() as u64) as usize, self.differences / 2);
        for trial in 0..self.differences {
            let (round, position) = ((first + trial) / kinds.len(), (first + trial) % kinds.len());
            let age = if (round + position) % 2 == 0 { Age::Old } else { Age::Recent };
            let (kind, age) =
                if trial == compaction { (Kind::SurplusKey, Age::Old) } else { (kinds[position], age) };
            let difference =
                Difference::plant(kind, age, &site.shadow, &site.etcd, &site.data, &mut rng).await?;
            if trial == compaction {
                site.data.compact(&site.etcd).await?;
            }
            let phase = if trial < compaction { "before" } else { "after" };
            let name = format!("difference {}: {kind:?}, {age:?}, {phase} the compaction", trial + 1);
            let (started, must_stop) =
                (Deadline::after(TIMEOUT), trial % TRIALS_PER_STOP == 0 && kind != Kind::Password);
            let end = site.await_report(&difference, must_stop).await.map_err(|error| error.with(&name))?;
            println!("{name}: {end} in {:.1?}", started.elapsed());
            difference.take_back(&site.shadow)?;
        }
        figures.add("differences that were reported", self.differences);
        site.shadow.spawn()?;
        site.await_verified().await?;
        if beside_shadow > beside_etcd * LATENCY_FACTOR_MAX {
            return Err(Error::new("the comparisons have more than doubled the clients' p99").with(figures));
        }
        Ok(figures)
    }
}

impl Site {
    async fn measure_beside_learner(&mut self, duration: Duration) -> Result<Duration> {
        let mut learner = self.etcd.new_member("learner", Ports::free());
        let id = self.etcd.announce(&learner, true).await?;
        learner.spawn()?;
        self.etcd.members.push(learner);
        // After a snapshot, a member of etcd starts to serve only once it has applied a further entry.
        while self.etcd.wait_caught_up(3, 0, Duration::from_secs(1)).await.is_err() {
            self.etcd.members[3].process().check_running()?;
            drop(self.etcd.client(0).revoke(-1).await);
        }
        let p99 = latency::p99(&self.etcd.client_urls()[..3], duration).await?;
        let client = self.etcd.client(0);
        retry("remove the learner", || client.member_remove(id)).await?;
        let mut learner = self.etcd.members.remove(3);
        learner.kill();
        std::fs::remove_dir_all(&learner.data_dir)?;
        Ok(p99)
    }

    async fn join(&mut self) -> Result<()> {
        self.etcd.announce(&self.shadow, true).await?;
        self.shadow.spawn()?;
        self.await_verified().await
    }

    /// Also returns the number of comparisons of the whole state.
    async fn measure_beside_shadow(&mut self, duration: Duration) -> Result<(Duration, u64)> {
        let (before, urls) = (self.passed().await, self.etcd.client_urls());
        // On a busy host, a comparison may outlast the load.
        let mut p99 = Duration::ZERO;
        for _ in 0..4 {
            p99 = p99.max(latency::p99(&urls, duration).await?);
            if let comparisons @ 1.. = self.passed().await - before {
                return Ok((p99, comparisons));
            }
        }
        Err(Error::new(format!("no comparison has passed under load: {}", self.status().await)))
    }

    /// Returns null while the shadow does not respond.
    async fn status(&self) -> Value {
        let request = Request::new("GET", &format!("{}/shadow", self.shadow.client_url()));
        let response = http::send_async(&request, TIMEOUT).await;
        response.ok().and_then(|response| serde_json::from_slice(&response.body).ok()).unwrap_or_default()
    }

    async fn passed(&self) -> u64 {
        self.status().await["state"]["passed"].as_u64().unwrap_or_default()
    }

    /// Waits until the shadow has applied all entries, and has a result.
    async fn await_verified(&mut self) -> Result<()> {
        let applied = self.etcd.client(0).status().await.or_fail("read the status")?.raft_index;
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let status = self.status().await;
            self.shadow.process().check_running()?;
            if status["stopped"].is_string() {
                return Err(Error::new(format!("the intact shadow has stopped: {status}")));
            } else if status["failure"].is_null() && status["applied"].as_u64() >= Some(applied) {
                return Ok(());
            }
            deadline.pause_async(format!("the shadow to be verified: {status}")).await?;
        }
    }

    /// Starts the shadow, and repeats the command until it reports the difference. No run may succeed.
    async fn await_report(&mut self, difference: &Difference, must_stop: bool) -> Result<&'static str> {
        self.shadow.spawn()?;
        let mut command = programs::command(programs::cairnctl()?);
        command.args(["--endpoints", &self.shadow.client_url(), "convert", "status"]);
        let deadline = Deadline::after(TIMEOUT);
        let end = loop {
            let finished = programs::run(&mut command)?;
            if finished.success() {
                return Err(Error::new("the command has succeeded").with(finished.text()));
            } else if finished.stderr.contains("has stopped: the shadow differs") {
                break "stopped";
            } else if !must_stop && finished.stderr.contains(difference.problem) {
                break "reported";
            }
            self.shadow.process().check_running()?;
            deadline
                .pause_async(format!("the command to report the difference:\n{}", finished.text()))
                .await?;
        };
        // A hash names no key, so the details of a small database come later.
        let is_named = |process: &Process| process.log().contains(&difference.detail).then_some(());
        self.shadow.process().wait_for(&format!("the log to name {}", difference.detail), is_named)?;
        self.shadow.kill();
        Ok(end)
    }
}
