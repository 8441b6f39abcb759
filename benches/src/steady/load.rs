//! Runs the steady load: updates, watchers and compactions.
//!
//! Invariant: a run ends only after its compactions have finished and all watchers have received its events, so the
//! servers' CPU time includes that work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::{CompactionRequest, RangeRequest, RangeResponse};
use cairn_core::rng::Rng;
use cairn_harness::client;
use serde::Serialize;
use tokio::sync::watch;
use tonic::{Code, Status};

use super::objects::{Class, Misses, Objects, Reader, Updater};
use super::watchers::Watcher;
use crate::connection::{Connections, RANGE, READY};
use crate::drive::{Measurements, Plan, drive, drive_until};
use crate::error::BenchError;
use crate::load::{check, read_usage, used};
use crate::maintenance::database_bytes;
use crate::median::median;
use crate::options::{Kind, LoadOptions};
use crate::report::{Report, mebibytes};
use crate::testbed::Testbed;
use crate::unary::UnaryClient;

/// The usual number of updates per second.
pub(crate) const RATE: f64 = 1_000.0;
/// The usual length of a run in compaction intervals.
pub(crate) const INTERVALS: u32 = 3;
/// The most updates in flight. Further updates wait, and the wait counts towards their latency.
const CLIENTS: usize = 1_000;
/// The timeout of work that runs beside the load.
pub(super) const WORK_TIMEOUT: Duration = Duration::from_secs(3_600);
/// etcd times a request out after 7 s, so the retries outlast a whole run.
const RETRIES_MAX: u32 = 20;
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const UPDATE: Kind = Kind::Txn { reads: 0, writes: 1 };

/// The measurements of one run of the steady load.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// The measurements of the updates.
    #[serde(flatten)]
    pub report: Report,
    /// The compactions, in order.
    pub compactions: Vec<Compaction>,
    /// The members' mean database size at the end.
    pub database_bytes: u64,
}

/// One physical compaction.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Compaction {
    /// The seconds from the start of the run to the request.
    pub at: f64,
    /// The seconds from the request to the response.
    pub seconds: f64,
}

impl Run {
    /// Returns the median duration of the compactions in milliseconds.
    pub fn compaction_ms(&self) -> f64 {
        median(&self.compactions.iter().map(|compaction| compaction.seconds * 1e3).collect::<Vec<_>>())
    }

    /// Renders the run as text.
    pub fn table(&self) -> String {
        format!(
            "{}{} compactions, median {:.0} ms; database {:.1} MiB\n",
            self.report.table(),
            self.compactions.len(),
            self.compaction_ms(),
            mebibytes(self.database_bytes)
        )
    }
}

/// The connections and the watchers of the steady load, which can be run repeatedly.
#[derive(Debug)]
pub(crate) struct SteadyLoad {
    cluster: LoadOptions,
    members: Connections<UnaryClient>,
    objects: Arc<Objects>,
    watchers: Vec<Watcher>,
    pub(super) misses: Arc<Misses>,
    pub(super) interval: Duration,
    /// The revision of the next compaction.
    marked: i64,
    /// The revision of the latest compaction.
    compacted: i64,
    /// The revision before the first update.
    opened: i64,
}

impl SteadyLoad {
    /// Writes `keys` objects of each kind to a new cluster, and opens the load.
    pub(crate) async fn create(
        testbed: &Testbed,
        keys: usize,
        interval: Duration,
    ) -> Result<Self, BenchError> {
        let cluster = describe(testbed);
        let objects = Objects::create(&connect(&cluster).await?, keys).await?;
        Self::open(cluster, objects.into(), interval).await
    }

    /// Connects to a cluster that has the objects, and creates the watchers.
    pub(super) async fn open(
        cluster: LoadOptions,
        objects: Arc<Objects>,
        interval: Duration,
    ) -> Result<Self, BenchError> {
        if interval.is_zero() || objects.of(Class::Small).revisions.is_empty() {
            return Err(BenchError::Options(
                "the steady load needs keys and a compaction interval".to_owned(),
            ));
        }
        let members = connect(&cluster).await?;
        let (mut watchers, mut marked) = (Vec::new(), 0);
        for member in (0..cluster.endpoints.len()).map(|index| members.of(index)) {
            // After this linearizable read, the member has no earlier write left to apply and to report.
            marked = current_revision(&member).await?;
            for class in Class::ALL {
                watchers.push(Watcher::open(&member, class, &objects).await?);
            }
        }
        Ok(Self {
            cluster,
            members,
            objects,
            watchers,
            misses: Arc::default(),
            interval,
            marked,
            compacted: 0,
            opened: marked,
        })
    }

    /// Connects again after a restart of the members.
    pub(crate) async fn reopen(self, testbed: &Testbed) -> Result<Self, BenchError> {
        let Self { objects, interval, marked, compacted, opened, .. } = self;
        Ok(Self { marked, compacted, opened, ..Self::open(describe(testbed), objects, interval).await? })
    }

    /// Omits the compactions from all further runs.
    pub(crate) fn stop_compacting(&mut self) {
        self.interval = 2 * WORK_TIMEOUT;
    }

    /// Gives each further call of [`Self::run_during`] one compaction, at its start.
    pub(crate) fn compact_only_at_start(&mut self) {
        self.interval = WORK_TIMEOUT;
    }

    /// Returns the connection to the first member.
    pub(crate) fn member(&self) -> UnaryClient {
        self.members.of(0)
    }

    /// Returns the oldest readable revision. At the end of a run of whole intervals, it is two intervals old.
    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Brings the history to the updates of two intervals at `rate`, so that the first compaction of the next run
    /// removes as much as any later one. Missing updates are sent as fast as possible, and a surplus is compacted.
    pub(crate) async fn build_history(&mut self, rate: f64) -> Result<(), BenchError> {
        let per_interval = (rate * self.interval.as_secs_f64()) as i64;
        let current = current_revision(&self.member()).await?;
        let missing = 2 * per_interval - (current - self.compacted.max(self.opened));
        self.marked = current + missing.max(0) - per_interval;
        if missing < 0 {
            self.compact_to(self.marked - per_interval).await?;
        } else {
            let plan = Plan { total: Some(missing.unsigned_abs()), duration: None, rate: None };
            let mut updaters = self.updaters(current);
            // With all clients, a slow server's watchers would fall behind.
            updaters.truncate(CLIENTS / 10);
            let measured = drive(updaters, |client| self.members.runtime(client), plan).await;
            if let Some(error) = measured.errors.keys().next() {
                return Err(BenchError::Failed(format!("an update before the load failed: {error}")));
            }
        }
        self.catch_up().await
    }

    /// Returns the cluster's revision.
    pub(super) async fn revision(&self) -> Result<i64, BenchError> {
        current_revision(&self.member()).await
    }

    /// Sends the updates and the compactions of two or more intervals as fast as possible.
    pub(super) async fn fast_forward(&mut self, rate: f64, intervals: u32) -> Result<(), BenchError> {
        self.build_history(rate).await?;
        for _ in 2..intervals {
            self.compact_to(self.marked).await?;
            self.build_history(rate).await?;
        }
        Ok(())
    }

    /// Runs the load. Each whole interval of `duration` starts with a compaction.
    pub(crate) async fn run(&mut self, rate: f64, duration: Duration) -> Result<Run, BenchError> {
        self.run_until(rate, duration, std::future::pending()).await
    }

    /// Runs the load for as long as `work` takes. Returns the work's result and duration too.
    pub(crate) async fn run_during<T>(
        &mut self,
        rate: f64,
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<(T, Duration, Run), BenchError> {
        let mut finished = None;
        let timed = async {
            let started = Instant::now();
            finished = Some((work.await, started.elapsed()));
        };
        let run = self.run_until(rate, WORK_TIMEOUT, timed).await?;
        let (result, took) =
            finished.ok_or_else(|| BenchError::Failed("the work beside the load timed out".to_owned()))?;
        Ok((result?, took, run))
    }

    /// Returns an open loop of linearizable gets at all members, which can run beside the load.
    pub(crate) fn gets(&self, rate: f64, duration: Duration) -> impl Future<Output = Measurements> + use<> {
        let (members, keys) = (self.members.clone(), self.objects.of(Class::Small).revisions.len());
        let readers = (0..CLIENTS / 5).map(|client| Reader { member: members.of(client), keys }).collect();
        let plan = Plan { total: None, duration: Some(duration), rate: Some(rate) };
        async move { drive(readers, |client| members.runtime(client), plan).await }
    }

    /// Like [`Self::run`], but ends early when `stop` completes.
    pub(super) async fn run_until(
        &mut self,
        rate: f64,
        duration: Duration,
        stop: impl Future<Output = ()>,
    ) -> Result<Run, BenchError> {
        let conns = self.cluster.endpoints.len();
        let options = LoadOptions { rate: Some(rate), conns, clients: CLIENTS, ..self.cluster.clone() };
        check(UPDATE, &options)?;
        let plan = Plan { total: None, duration: Some(duration), rate: Some(rate) };
        let updaters = self.updaters(current_revision(&self.member()).await?);
        let (members, (running, ended)) = (self.members.clone(), watch::channel(()));
        let before = read_usage(&options)?;
        let updates = async {
            let measured = drive_until(updaters, |client| members.runtime(client), plan, stop).await;
            drop(running);
            measured
        };
        let (measured, compactions) = tokio::join!(biased; updates, self.compact(duration, ended));
        let compactions = compactions?;
        self.catch_up().await?;
        let mut report = Report::new(UPDATE, &options, &measured, used(&options, before, measured.done())?);
        "steady".clone_into(&mut report.load);
        let mut total_bytes = 0;
        for index in 0..conns {
            total_bytes += database_bytes(&self.members.of(index)).await?;
        }
        Ok(Run { report, compactions, database_bytes: total_bytes / conns as u64 })
    }

    /// Returns new clients. The seed is a revision, so that no run repeats the keys and values of an earlier one.
    fn updaters(&self, seed: i64) -> Vec<Updater> {
        let updater = |client: usize| Updater {
            member: self.members.of(client),
            objects: self.objects.clone(),
            misses: self.misses.clone(),
            rng: Rng::derive(seed.unsigned_abs(), &[client as u64]),
        };
        (0..CLIENTS).map(updater).collect()
    }

    /// Compacts at the start of each whole interval, until `ended` loses its sender. A slow compaction delays the
    /// next one.
    async fn compact(
        &mut self,
        duration: Duration,
        mut ended: watch::Receiver<()>,
    ) -> Result<Vec<Compaction>, BenchError> {
        let (start, member, mut compactions) = (Instant::now(), self.member(), Vec::new());
        let mut ticks = tokio::time::interval(self.interval);
        for interval in 0..duration.as_nanos() / self.interval.as_nanos() {
            tokio::select! {
                biased;
                _ = ended.changed(), if interval > 0 => break,
                _ = ticks.tick() => {}
            }
            let revision = std::mem::replace(&mut self.marked, current_revision(&member).await?);
            if revision > self.compacted {
                // With a short interval, the compaction could overtake a watcher and cancel it.
                self.catch_up().await?;
                let requested = Instant::now();
                self.compact_to(revision).await?;
                let (at, seconds) = ((requested - start).as_secs_f64(), requested.elapsed().as_secs_f64());
                compactions.push(Compaction { at, seconds });
            }
        }
        Ok(compactions)
    }

    async fn compact_to(&mut self, revision: i64) -> Result<(), BenchError> {
        let (member, request) = (self.member(), CompactionRequest { revision, physical: true });
        match retry_unavailable(|| member.call(COMPACT, &request)).await {
            // An attempt that timed out has taken effect.
            (Err(status), retries) if retries > 0 && status.code() == Code::OutOfRange => {}
            (response, _) => drop(response.map_err(BenchError::prepare("a compaction"))?),
        }
        self.compacted = revision;
        Ok(())
    }

    async fn catch_up(&mut self) -> Result<(), BenchError> {
        for watcher in &mut self.watchers {
            watcher.catch_up(&self.objects).await?;
        }
        Ok(())
    }
}

/// Returns the endpoints, the processes and the credentials of all members.
pub(super) fn describe(testbed: &Testbed) -> LoadOptions {
    LoadOptions {
        endpoints: testbed.cluster.client_urls(),
        server_pids: testbed.pids(),
        access: testbed.access.clone(),
        ..LoadOptions::default()
    }
}

/// Opens one connection to each member.
pub(super) async fn connect(cluster: &LoadOptions) -> Result<Connections<UnaryClient>, BenchError> {
    check(UPDATE, cluster)?;
    let access = cluster.access.open(&cluster.endpoints[0]).await?;
    Connections::open(&cluster.endpoints, cluster.endpoints.len(), &access).await
}

async fn current_revision(member: &UnaryClient) -> Result<i64, BenchError> {
    let get = RangeRequest { key: READY.into(), ..RangeRequest::default() };
    let (response, _) = retry_unavailable(|| member.request::<RangeResponse>(RANGE, &get)).await;
    Ok(client::revision(&response.map_err(BenchError::prepare("reading the revision"))?.header))
}

/// Repeats a request that times out, so that an overloaded server yields its latencies instead of a failed run. Returns
/// the last result and the number of retries.
async fn retry_unavailable<T, F>(attempt: impl Fn() -> F) -> (Result<T, Status>, u32)
where
    F: Future<Output = Result<T, Status>>,
{
    let mut retries = 0;
    loop {
        match attempt().await {
            Err(status) if status.code() == Code::Unavailable && retries < RETRIES_MAX => retries += 1,
            result => return (result, retries),
        }
    }
}
