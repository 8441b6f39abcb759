//! Fills three members with recorded pods and as much history. Patches, watchers and compactions then run through a
//! restart of the leader, a backup and the join of a new member.
//!
//! Invariant: the run fails unless every patch succeeds and reaches every watcher.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{
    CompactionRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use cairn_core::rng::Rng;
use cairn_harness::client::revision;
use cairn_harness::figures::{Figures, mib, ms};
use cairn_harness::{Binary, Member, TIMEOUT};
use clap::Args;
use futures::future::try_join_all;
use prost::Message as _;
use tokio::sync::watch;
use tonic::Status;

use super::read_recording;
use crate::connection::{self, Access, Connections, RANGE, READY};
use crate::drive::{Plan, Worker, drive_until};
use crate::error::BenchError;
use crate::maintenance::{database_bytes, snapshot};
use crate::options::seconds;
use crate::security::Security;
use crate::steady::add_member;
use crate::testbed::Testbed;
use crate::unary::UnaryClient;
use crate::workload::{PUT, TXN};

const PREFIX: &str = "/registry/pods/";
const POD_BYTES: std::ops::RangeInclusive<usize> = 10_000..=20_000;
const FILLERS: u64 = 6;
const FILL_PODS: u64 = 32;
const PATCHERS: usize = 200;
const RATE: f64 = 100.0;
const WATCHERS: usize = 10;

/// The flags of `pods`.
#[derive(Args, Clone, Debug)]
pub struct Pods {
    /// A file from benches/record-kubernetes --pod-size 3.
    pub recording: PathBuf,
    /// Plain size of the values in GB, half of which is history.
    #[arg(long, default_value_t = 30.0)]
    pub gigabytes: f64,
    /// Seconds of the load before the restart. Each third of them has a compaction, and so has each such time later.
    #[arg(long, value_parser = seconds, default_value = "60")]
    pub duration: Duration,
    /// Parent of the data directories [default: the temporary directory].
    #[arg(long)]
    pub dir: Option<PathBuf>,
}

/// The keys, and the values that are drawn for them.
#[derive(Debug)]
struct Objects {
    keys: u64,
    values: Vec<Bytes>,
}

impl Objects {
    fn put(&self, number: u64, rng: &mut Rng) -> PutRequest {
        let name = Rng::new(number).next_u64();
        let key = format!("{PREFIX}namespace-{}/application-{name:016x}", name % 1000).into();
        let value = self.values[rng.below(self.values.len() as u64) as usize].clone();
        PutRequest { key, value, ..PutRequest::default() }
    }

    /// Writes each key once.
    async fn write_all(&self, members: &Connections<UnaryClient>, round: u64) -> Result<(), Status> {
        let fill = async |filler: u64| {
            let (member, mut rng) = (members.of(filler as usize), Rng::derive(round, &[filler]));
            for first in (filler * FILL_PODS..self.keys).step_by((FILLERS * FILL_PODS) as usize) {
                let put =
                    |number| RequestOp { request: Some(Request::RequestPut(self.put(number, &mut rng))) };
                let success = (first..self.keys.min(first + FILL_PODS)).map(put).collect();
                member.call(TXN, &TxnRequest { success, ..TxnRequest::default() }).await?;
            }
            Ok::<_, Status>(())
        };
        try_join_all((0..FILLERS).map(fill)).await.map(drop)
    }
}

struct Patcher {
    member: UnaryClient,
    objects: Arc<Objects>,
    rng: Rng,
}

impl Worker for Patcher {
    async fn operate(&mut self, _: u64) -> Result<(), Status> {
        let put = self.objects.put(self.rng.below(self.objects.keys), &mut self.rng);
        self.member.call(PUT, &put).await.map(drop)
    }
}

/// The clients, which use the members that keep running.
struct Load {
    members: Connections<UnaryClient>,
    objects: Arc<Objects>,
    /// The number of events that each watcher has received.
    watchers: Vec<watch::Receiver<u64>>,
    patches: u64,
    interval: Duration,
    /// The last revision of the first versions, and the last one that is compacted.
    first_versions: i64,
    compacted: i64,
}

impl Pods {
    /// Runs the measurement.
    ///
    /// # Errors
    /// A step or a patch fails. The message includes the figures up to then.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, BenchError> {
        let is_pod = |key: &Bytes, value: &Bytes| {
            key.starts_with(PREFIX.as_bytes()) && POD_BYTES.contains(&value.len())
        };
        let writes = read_recording(&self.recording)?.into_iter();
        let values: Vec<Bytes> = writes.filter(|it| is_pod(&it.key, &it.value)).map(|it| it.value).collect();
        let mean_bytes = values.iter().map(Bytes::len).sum::<usize>().checked_div(values.len());
        let mean_bytes = mean_bytes
            .ok_or_else(|| BenchError::Options("the recording has no pod of 10 to 20 kB".into()))?;
        let objects =
            Objects { keys: (self.gigabytes * 1e9 / 2.0 / mean_bytes as f64).ceil() as u64, values };
        let parent = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        let unlimited = |member: &mut Member| member.flags.push("--quota-backend-bytes=-1".to_owned());
        let mut testbed = Testbed::start_with(&binary.path, &parent, 3, Security::Open, unlimited).await?;
        let mut figures = Figures::default();
        figures.add("pods, mean size", format!("{}, {mean_bytes} B", objects.keys));
        match self.measure(&mut testbed, objects, &mut figures).await {
            Ok(()) => Ok(figures),
            Err(error) => Err(BenchError::Failed(format!("{error}\n{figures}"))),
        }
    }

    async fn measure(
        &self,
        testbed: &mut Testbed,
        objects: Objects,
        figures: &mut Figures,
    ) -> Result<(), BenchError> {
        let (started, leader) = (Instant::now(), testbed.cluster.leader_async().await?.index);
        let mut urls = testbed.cluster.client_urls();
        urls.remove(leader);
        let members = Connections::open(&urls, urls.len(), &Access::default()).await?;
        objects.write_all(&members, 0).await.map_err(BenchError::prepare("writing the pods"))?;
        let first_versions = current_revision(&members.of(0)).await?;
        objects.write_all(&members, 1).await.map_err(BenchError::prepare("writing the history"))?;
        figures.add("writing", ms(started.elapsed()));
        add_memory(figures, "writing", testbed)?;
        figures.add("database", mib(database_bytes(&members.of(0)).await?));

        let watchers = try_join_all((0..WATCHERS).map(|number| open_watcher(members.of(number)))).await?;
        let (objects, interval) = (Arc::new(objects), self.duration / 3);
        let mut load = Load {
            members,
            objects,
            watchers,
            patches: 0,
            interval,
            first_versions,
            compacted: first_versions,
        };
        let steady = async {
            tokio::time::sleep(self.duration).await;
            Ok(())
        };
        load.run_during(figures, "load", steady).await?;
        add_memory(figures, "load", testbed)?;
        let restart = async {
            let stopping = testbed.cluster.members.remove(leader);
            let stopped =
                tokio::task::spawn_blocking(move || stop(stopping)).await.expect("a stop does not panic");
            testbed.cluster.members.insert(leader, stopped?);
            testbed.restart(leader).await.map(drop)
        };
        load.run_during(figures, "restart", restart).await?;
        let maintenance = MaintenanceClient::new(connection::connect(&urls[0], &Access::default()).await?);
        let backup = async { snapshot(maintenance).await.map_err(BenchError::prepare("the backup")) };
        let bytes = load.run_during(figures, "backup", backup).await?;
        figures.add("backup: size", mib(bytes));
        load.run_during(figures, "new member", add_member(&mut testbed.cluster)).await?;
        add_memory(figures, "new member", testbed)
    }
}

impl Load {
    /// Patches and compacts for as long as `work` takes.
    async fn run_during<T>(
        &mut self,
        figures: &mut Figures,
        name: &str,
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<T, BenchError> {
        let (members, started, mut result) = (self.members.clone(), Instant::now(), None);
        let patcher = |client: usize| Patcher {
            member: members.of(client),
            objects: self.objects.clone(),
            rng: Rng::derive(self.patches, &[client as u64]),
        };
        let patchers = (0..PATCHERS).map(patcher).collect();
        let stop = async {
            result = Some(tokio::select! {
                done = work => done,
                error = self.compact_for_ever() => Err(error),
            });
        };
        let plan = Plan { total: None, duration: None, rate: Some(RATE) };
        let measured = drive_until(patchers, |client| members.runtime(client), plan, stop).await;
        let [p99, max] =
            [0.99, 1.0].map(|quantile| measured.latency.value_at_quantile(quantile) as f64 / 1e3);
        figures.add(
            format!("{name}: time, p99, max"),
            format!("{}, {p99:.1} ms, {max:.0} ms", ms(started.elapsed())),
        );
        if let Some((text, count)) = measured.errors.first_key_value() {
            return Err(BenchError::Failed(format!("{name}: {count} patches failed: {text}")));
        }
        self.patches += measured.done();
        for watcher in &mut self.watchers {
            if !matches!(
                tokio::time::timeout(TIMEOUT, watcher.wait_for(|seen| *seen == self.patches)).await,
                Ok(Ok(_))
            ) {
                return Err(BenchError::Failed(format!(
                    "{name}: a watcher lacks some of {} events",
                    self.patches
                )));
            }
        }
        result.expect("only the end of the work ends the load")
    }

    /// Removes as many old versions in each interval as the patches add, but never overtakes a watcher.
    async fn compact_for_ever(&mut self) -> BenchError {
        let step = (self.interval.as_secs_f64() * RATE / FILL_PODS as f64).ceil() as i64;
        loop {
            tokio::time::sleep(self.interval).await;
            self.compacted += step;
            let request = CompactionRequest { revision: self.compacted, physical: false };
            if self.compacted <= self.first_versions + (self.objects.keys / FILL_PODS) as i64
                && let Err(status) = self.members.of(0).call("/etcdserverpb.KV/Compact", &request).await
            {
                return BenchError::prepare("a compaction")(status);
            }
        }
    }
}

fn stop(mut member: Member) -> Result<Member, BenchError> {
    member.terminate()?;
    Ok(member)
}

async fn current_revision(member: &UnaryClient) -> Result<i64, BenchError> {
    let get = RangeRequest { key: READY.into(), ..RangeRequest::default() };
    let response = member.request::<RangeResponse>(RANGE, &get).await;
    Ok(revision(&response.map_err(BenchError::prepare("reading the revision"))?.header))
}

/// Returns the count of the later events that have their previous value.
async fn open_watcher(member: UnaryClient) -> Result<watch::Receiver<u64>, BenchError> {
    let (key, range_end) = (PREFIX.into(), cairn_core::types::prefix_end(PREFIX.as_bytes()).into());
    let start_revision = current_revision(&member).await? + 1;
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (sender, seen) = watch::channel(0);
    let count = move |message: Bytes| {
        let events = WatchResponse::decode(message).unwrap_or_default().events;
        sender.send_modify(|seen| {
            *seen += events.iter().filter(|event| event.prev_kv.is_some()).count() as u64
        });
    };
    let ended = member.subscribe("/etcdserverpb.Watch/Watch", &request, count);
    tokio::spawn(ended.map_err(BenchError::prepare("creating a watcher"))?);
    Ok(seen)
}

fn add_memory(figures: &mut Figures, name: &str, testbed: &Testbed) -> Result<(), BenchError> {
    let usages = testbed.cluster.members.iter().map(Member::usage).collect::<Result<Vec<_>, _>>()?;
    let [now, peak] =
        usages.iter().fold([0, 0], |[now, peak], it| [now.max(it.rss_bytes), peak.max(it.rss_peak_bytes)]);
    figures.add(format!("{name}: highest RSS, peak"), format!("{}, {}", mib(now), mib(peak)));
    Ok(())
}
