//! One round of `cold`. All clients use the leader, so that the other members do not count as concurrency.
//!
//! Invariant: each cold load starts without values in the page cache, and uses a key at most once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use cairn_core::rng::Rng;
use cairn_harness::{Binary, Member};
use tokio::sync::watch;
use tonic::Status;

use super::Cold;
use super::disk::{SlowDisk, reads};
use crate::connection::{Access, Connection, Connections, Link, RANGE};
use crate::drive::{Measurements, Plan, Worker, drive, drive_until};
use crate::error::BenchError;
use crate::range_rows;
use crate::security::Security;
use crate::session::LeaseWorker;
use crate::steady::{Class, Objects, Reader, Updater, Watcher};
use crate::testbed::Testbed;
use crate::unary::UnaryClient;
use crate::workload::{FILL_OPS, TXN};

/// Renewals per second, and cached gets per second.
const PROBE_RATE: f64 = 200.0;
/// The most renewals, and the most cached gets, in flight. Further ones wait, which counts towards their latency.
const PROBES_MAX: usize = 100;
const TTL_SECONDS: i64 = 3_600;
/// Nearly every leaf of the index has at least this many keys.
const LEAF_KEYS_MIN: usize = 20;
/// 2^64 divided by the golden ratio. Its multiples stay far apart, so they trigger no readahead.
const STRIDE: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Update,
    /// A get of one cached key, before which the client waits as long as a read of the disk takes.
    CachedGet(Duration),
}

/// A filled cluster on slow disks.
pub(super) struct Round<'a> {
    options: &'a Cold,
    members: Connections<UnaryClient>,
    /// The members are dropped before their disks.
    testbed: Testbed,
    disks: Vec<SlowDisk>,
    leader: usize,
    objects: Arc<Objects>,
    watchers: Vec<Watcher>,
    /// The number of cold requests so far.
    sent: u64,
    figures: Vec<(String, f64)>,
}

impl<'a> Round<'a> {
    pub(super) async fn start(options: &'a Cold, binary: &Binary) -> Result<Self, BenchError> {
        let (parent, size) = (options.dir.clone().unwrap_or_else(std::env::temp_dir), options.members.get());
        let mut disks = Vec::new();
        for _ in 0..size {
            disks.push(SlowDisk::create_in_memory(&parent).await?);
        }
        let mut unused = disks.iter();
        let place = |member: &mut Member| {
            member.flags.push(format!("--wal-dir={}", member.data_dir.with_extension("wal").display()));
            member.flags.extend(binary.cairn.then(|| "--scrub-interval=0".to_owned()));
            member.flags.extend_from_slice(&options.server_flags);
            member.data_dir = unused.next().expect("each member has a disk").data_dir();
            // A member that outlived a killed benchmark would keep its loop device.
            member.wrapper = ["setpriv", "--pdeathsig", "KILL"].map(str::to_owned).into();
        };
        let testbed = Testbed::start_with(&binary.path, &parent, size, Security::Open, place).await?;
        let members = Connections::open(&testbed.cluster.client_urls(), size, &Access::default()).await?;
        let mut objects = Objects::default();
        objects.grow(&members, Class::Large, options.keys as usize).await?;
        // A member keeps its last flush in memory, so the key of the cached gets has a flush of its own.
        testbed.settle().await?;
        objects.grow(&members, Class::Small, 1).await?;
        let (leader, objects) = (testbed.cluster.leader_async().await?.index, objects.into());
        let (watchers, figures) = Default::default();
        Ok(Self { options, members, testbed, disks, leader, objects, watchers, sent: 0, figures })
    }

    /// Runs the loads, and returns the named figures.
    pub(super) async fn measure(mut self) -> Result<Vec<(String, f64)>, BenchError> {
        let (one, many) = self.measure_rates("gets", Operation::Get).await?;
        self.add("gets", [("RATIO of the rates", many / one)]);
        let beside = self.compare_latencies().await?;
        // A server must not protect the probes by starving the cold gets.
        self.add(
            "gets beside the probes",
            [("RATIO of the rates", beside / one), ("share of their rate alone", beside / many)],
        );
        for index in 0..self.disks.len() {
            self.watchers.push(Watcher::open(&self.members.of(index), Class::Large, &self.objects).await?);
        }
        // The updates come last, because they bring values into memory.
        let (_, updates) = self.measure_rates("updates", Operation::Update).await?;
        // One client's updates do not wait for the previous values, so only its gets show the rate without overlap.
        self.add("updates", [("RATIO of the rates", updates / one)]);
        Ok(self.figures)
    }

    /// Returns the rates of one client and of many.
    async fn measure_rates(&mut self, name: &str, operation: Operation) -> Result<(f64, f64), BenchError> {
        let clients = self.options.clients.get();
        self.cool().await?;
        let one = self.load(&format!("{name}, one client"), operation, 1).await?;
        self.cool().await?;
        let many = self.load(&format!("{name}, {clients} clients"), operation, clients).await?;
        Ok((one, many))
    }

    /// Returns the rate of the cold gets beside the probes.
    async fn compare_latencies(&mut self) -> Result<f64, BenchError> {
        let (url, duration) = (self.testbed.cluster.client_url(self.leader), self.options.duration);
        let (first, second) = (Probes::open(&url).await?, Probes::open(&url).await?);
        self.cool().await?;
        let idle = async {
            tokio::time::sleep(duration).await;
            Ok(())
        };
        let (alone, ()) = first.run_during(duration, idle).await?;
        let gets = self.load("gets beside the probes", Operation::Get, self.options.clients.get());
        let (beside, rate) = second.run_during(duration, gets).await?;
        // The control shows how much of the delay comes from sharing the CPU with that many clients.
        let cached = Operation::CachedGet(Duration::from_millis(self.options.read_ms));
        let gets = self.load("cached gets of the control", cached, self.options.clients.get());
        let (control, _) = Probes::open(&url).await?.run_during(duration, gets).await?;
        for (index, name) in ["renewals", "cached gets"].into_iter().enumerate() {
            for (label, quantile) in [("median", 0.5), ("p99", 0.99)] {
                let [alone, beside, control] = [&alone, &beside, &control]
                    .map(|run| run[index].latency.value_at_quantile(quantile) as f64 / 1e3);
                let figures = [
                    ("ms alone", alone),
                    ("ms beside cold gets", beside),
                    ("RATIO", beside / alone),
                    ("ms in the control", control),
                ];
                self.add(&format!("{name}, {label}"), figures);
            }
        }
        Ok(rate)
    }

    /// Evicts the databases and reads their indexes back, so that a request needs as many reads in every load.
    async fn cool(&mut self) -> Result<(), BenchError> {
        self.disks.iter().for_each(|disk| disk.image.delay_reads(Duration::ZERO));
        self.testbed.settle().await?;
        let warm_keys = if self.options.cold_index { 0 } else { self.options.keys as usize };
        let get = |range| RequestOp { request: Some(Request::RequestRange(range)) };
        let mut gets = vec![get(RangeRequest { key: Class::Small.key(0), ..RangeRequest::default() })];
        for key in (0..warm_keys).step_by(LEAF_KEYS_MIN).map(|number| Class::Large.key(number)) {
            gets.push(get(RangeRequest { key, count_only: true, ..RangeRequest::default() }));
        }
        for (index, (disk, pid)) in self.disks.iter_mut().zip(self.testbed.pids()).enumerate() {
            disk.evict(pid).await?;
            for batch in gets.chunks(FILL_OPS as usize) {
                let txn = TxnRequest { success: batch.to_vec(), ..TxnRequest::default() };
                self.members
                    .of(index)
                    .call(TXN, &txn)
                    .await
                    .map_err(BenchError::prepare("reading the index"))?;
            }
            disk.image.delay_reads(Duration::from_millis(self.options.read_ms));
        }
        Ok(())
    }

    /// Runs a closed loop of cold requests, adds its figures and returns its rate.
    async fn load(&mut self, name: &str, operation: Operation, clients: usize) -> Result<f64, BenchError> {
        let Cold { keys, duration, .. } = *self.options;
        let client = |number| {
            let (member, objects) = (self.members.of(self.leader), self.objects.clone());
            let updater = Updater { member, objects, rng: Rng::new(number as u64), misses: Arc::default() };
            ColdClient { updater, operation, keys, first: self.sent }
        };
        let plan = Plan { total: Some(keys / 4), duration: Some(duration), rate: None };
        let (count_before, time_before) = reads(&self.disks)?;
        let measured =
            drive((0..clients).map(client).collect(), |_| self.members.runtime(self.leader), plan).await;
        let (measured, responded) = (check(name, measured)?, Instant::now());
        // A server may read the previous value after its response, so the load lasts until the last event.
        for watcher in &mut self.watchers {
            watcher.catch_up(&self.objects).await?;
        }
        let rate = measured.done() as f64 / (measured.elapsed + responded.elapsed()).as_secs_f64();
        let (count, time) = reads(&self.disks)?;
        let (count, time) = ((count - count_before) as f64, time - time_before);
        if !matches!(operation, Operation::CachedGet(_)) {
            self.sent += measured.done();
        }
        self.add(
            name,
            [
                ("per second", rate),
                ("reads per request", count / measured.done() as f64),
                ("ms per read", time.as_secs_f64() * 1e3 / count.max(1.0)),
            ],
        );
        Ok(rate)
    }

    fn add<const N: usize>(&mut self, name: &str, figures: [(&str, f64); N]) {
        self.figures.extend(figures.map(|(unit, value)| (format!("{name}: {unit}"), value)));
    }
}

/// A client that gets or updates scattered keys.
struct ColdClient {
    updater: Updater,
    operation: Operation,
    keys: u64,
    /// The position of the load's first request in the order of the keys.
    first: u64,
}

impl Worker for ColdClient {
    async fn operate(&mut self, request: u64) -> Result<(), Status> {
        let fraction = (self.first + request).wrapping_mul(STRIDE);
        let scattered = ((u128::from(fraction) * u128::from(self.keys)) >> 64) as usize;
        let number = match self.operation {
            Operation::Get => scattered,
            Operation::Update => return self.updater.update(Class::Large, scattered).await,
            Operation::CachedGet(pause) => {
                tokio::time::sleep(pause).await;
                0
            }
        };
        let get = RangeRequest { key: Class::Large.key(number), ..RangeRequest::default() };
        match range_rows::count(&self.updater.member.call(RANGE, &get).await?) {
            Some(1) => Ok(()),
            _ => Err(Status::not_found("keys that were written are missing")),
        }
    }
}

/// The clients that need no disk. They have their own connections and thread.
struct Probes {
    connection: Connections<Connection>,
    renewers: Vec<LeaseWorker>,
    readers: Vec<Reader>,
}

impl Probes {
    async fn open(url: &str) -> Result<Self, BenchError> {
        let url = url.to_owned();
        let connection = Connections::open(std::slice::from_ref(&url), 1, &Access::default()).await?;
        let opening =
            connection.runtime(0).spawn(async move { UnaryClient::open(&url, &Access::default()).await });
        let member = opening.await.expect("connecting does not panic")?;
        let (mut renewers, mut readers) = (Vec::new(), Vec::new());
        for _ in 0..PROBES_MAX {
            renewers.push(LeaseWorker::open(connection.of(0), TTL_SECONDS).await?);
            readers.push(Reader { member: member.clone(), keys: 1 });
        }
        Ok(Self { connection, renewers, readers })
    }

    /// Measures renewals and cached gets in open loops, until `work` or `duration` ends.
    async fn run_during<T>(
        self,
        duration: Duration,
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<([Measurements; 2], T), BenchError> {
        let plan = Plan { total: None, duration: Some(duration), rate: Some(PROBE_RATE) };
        let (runtime, (work_state, running)) = (self.connection.runtime(0), watch::channel(()));
        let (worked, renewals, gets) = tokio::join!(
            async move {
                let _running = running;
                work.await
            },
            drive_until(self.renewers, |_| runtime, plan, work_state.closed()),
            drive_until(self.readers, |_| runtime, plan, work_state.closed()),
        );
        let result = worked?;
        Ok(([check("renewals", renewals)?, check("cached gets", gets)?], result))
    }
}

fn check(name: &str, measured: Measurements) -> Result<Measurements, BenchError> {
    if measured.errors.is_empty() && measured.done() > 0 {
        return Ok(measured);
    }
    Err(BenchError::Failed(format!("{name}: {} succeeded; errors: {:?}", measured.done(), measured.errors)))
}
