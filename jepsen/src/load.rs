//! Concurrent writers that record every operation.
//!
//! Each writer owns a set of keys and shares one counter with all other writers. A writer has one request in
//! flight at a time and never reuses a value; [`crate::check`] relies on both. After an error, the writer
//! switches to the next member. All random choices derive from the seed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_harness::client::{Client, Outcome, put_op, revision};
use cairn_harness::{Deadline, Error, Result, TIMEOUT};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::check::{COUNTER, Kind, Known, Op, kv};

/// The prefix of all keys that a load uses.
pub const PREFIX: &str = "cairn-jepsen/";

/// The timeout of a writer's request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The members or proxies that clients send requests to. Clones share the list, which may change while a load runs.
#[derive(Clone, Debug, Default)]
pub struct Endpoints(Arc<RwLock<Vec<Client>>>);

impl Endpoints {
    fn set(&self, urls: &[String]) {
        let clients = urls.iter().map(|url| Client::new(url, REQUEST_TIMEOUT)).collect();
        *self.0.write().expect("no holder of this lock can panic") = clients;
    }

    /// Returns a client of endpoint `number`, wrapping around at the end of the list.
    pub fn get(&self, number: usize) -> Client {
        let clients = self.0.read().expect("no holder of this lock can panic");
        clients[number % clients.len()].clone()
    }
}

/// The parameters of a load.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of writers.
    pub writers: u32,
    /// The number of keys that each writer cycles through.
    pub keys: u64,
    /// Bytes of padding in each value.
    pub value_bytes: usize,
    /// A writer's pause between two operations.
    pub pause: Duration,
    /// The seed of all random choices.
    pub seed: u64,
}

/// The instruction that a [`Load`] broadcasts to its writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Work,
    Pause,
    Stop,
}

/// A running load.
#[derive(Debug)]
pub struct Load {
    begin: Instant,
    endpoints: Endpoints,
    ops: Arc<Mutex<Vec<Op>>>,
    newest_acked_start: watch::Receiver<u64>,
    mode: watch::Sender<Mode>,
    /// The number of writers that are paused and have no request in flight.
    paused: watch::Receiver<u32>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the writers, which send their requests to `urls`.
    pub fn start(urls: &[String], plan: &Plan) -> Self {
        Self::start_with(urls.iter().map(|url| Client::new(url, REQUEST_TIMEOUT)).collect(), plan)
    }

    /// Like [`Self::start`], through the given clients.
    pub fn start_with(clients: Vec<Client>, plan: &Plan) -> Self {
        let endpoints = Endpoints(Arc::new(RwLock::new(clients)));
        let begin = Instant::now();
        let ops = Arc::new(Mutex::new(Vec::new()));
        let (acked, newest_acked_start) = watch::channel(0);
        let (mode, modes) = watch::channel(Mode::Work);
        let (paused_sender, paused) = watch::channel(0);
        let (acked, paused_sender) = (Arc::new(acked), Arc::new(paused_sender));
        let start_writer = |id| {
            let writer = Writer {
                id,
                plan: plan.clone(),
                endpoints: endpoints.clone(),
                chosen: id as usize,
                rng: Rng::new(plan.seed ^ (u64::from(id) << 32)),
                counter: None,
                begin,
                ops: ops.clone(),
                acked: acked.clone(),
                paused_sender: paused_sender.clone(),
            };
            tokio::spawn(writer.run(modes.clone()))
        };
        let tasks = (0..plan.writers).map(start_writer).collect();
        Self { begin, endpoints, ops, newest_acked_start, mode, paused, tasks }
    }

    /// Returns the list of endpoints that the writers use.
    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Directs all further requests to `urls`.
    pub fn set_endpoints(&self, urls: &[String]) {
        self.endpoints.set(urls);
    }

    /// Returns the instant from which the history's times are counted.
    pub fn begin(&self) -> Instant {
        self.begin
    }

    /// Returns the current time on the history's clock.
    pub fn now(&self) -> u64 {
        nanos(self.begin.elapsed())
    }

    /// Waits until a write that started after `at` is acknowledged, and returns the time since `at`.
    pub async fn acked_after(&mut self, at: u64) -> Option<Duration> {
        let newer = self.newest_acked_start.wait_for(|start| *start > at);
        tokio::time::timeout(TIMEOUT, newer).await.ok()?.ok()?;
        Some(Duration::from_nanos(self.now() - at))
    }

    /// Lets each writer finish its operation and pauses it until [`Load::resume`].
    ///
    /// # Errors
    /// A writer does not finish in time.
    pub async fn pause(&mut self) -> Result<()> {
        self.mode.send_replace(Mode::Pause);
        let writers = u32::try_from(self.tasks.len()).unwrap_or(u32::MAX);
        match tokio::time::timeout(TIMEOUT, self.paused.wait_for(|paused| *paused == writers)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Error::new(format!("the writers have not paused after {TIMEOUT:?}"))),
        }
    }

    /// Resumes the paused writers.
    pub fn resume(&self) {
        self.mode.send_replace(Mode::Work);
    }

    /// Waits until `count` more operations have completed.
    ///
    /// # Errors
    /// The load makes too little progress. The message names `next_step`.
    pub async fn wait_for_operations(&self, count: usize, next_step: &str) -> Result<()> {
        let (goal, deadline) = (self.count() + count, Deadline::after(TIMEOUT));
        while self.count() < goal {
            deadline.pause_async(format!("{count} operations before {next_step}")).await?;
        }
        Ok(())
    }

    /// Returns the longest time from the start of a failed attempt to the same writer's next success.
    pub fn longest_failure(&self) -> Duration {
        let mut failing: BTreeMap<u32, u64> = BTreeMap::new();
        let mut longest = 0;
        for op in self.ops.lock().expect("no holder of this lock can panic").iter() {
            if matches!(op.known, Known::Refused(_) | Known::Unknown(_)) {
                failing.entry(op.writer).or_insert(op.start);
            } else if let Some(since) = failing.remove(&op.writer) {
                longest = longest.max(op.end - since);
            }
        }
        let now = self.now();
        Duration::from_nanos(failing.into_values().map(|since| now - since).fold(longest, u64::max))
    }

    /// Returns the number of completed operations.
    pub fn count(&self) -> usize {
        self.ops.lock().expect("no holder of this lock can panic").len()
    }

    /// Formats the last `count` completed operations, one per line.
    pub fn tail(&self, count: usize) -> String {
        let ops = self.ops.lock().expect("no holder of this lock can panic");
        ops.iter().skip(ops.len().saturating_sub(count)).map(|op| format!("  {op}\n")).collect()
    }

    /// Lets each writer finish its operation and returns the complete history.
    pub async fn stop(&mut self) -> Vec<Op> {
        self.mode.send_replace(Mode::Stop);
        for task in self.tasks.drain(..) {
            // A writer's panic has already been printed. Its last operation is then missing from the history,
            // so the checker may report a change without a writer.
            let _ = task.await;
        }
        std::mem::take(&mut *self.ops.lock().expect("no holder of this lock can panic"))
    }
}

struct Writer {
    id: u32,
    plan: Plan,
    endpoints: Endpoints,
    chosen: usize,
    rng: Rng,
    /// The counter's last known value and modification revision, for the next compare-and-swap.
    counter: Option<(u64, i64)>,
    begin: Instant,
    ops: Arc<Mutex<Vec<Op>>>,
    acked: Arc<watch::Sender<u64>>,
    paused_sender: Arc<watch::Sender<u32>>,
}

impl Writer {
    async fn run(mut self, mut modes: watch::Receiver<Mode>) {
        let mut number = 0;
        loop {
            if *modes.borrow() == Mode::Pause {
                self.paused_sender.send_modify(|paused| *paused += 1);
                let resumed = modes.wait_for(|mode| *mode != Mode::Pause).await.is_ok();
                self.paused_sender.send_modify(|paused| *paused -= 1);
                if !resumed {
                    return;
                }
            }
            if *modes.borrow() == Mode::Stop {
                return;
            }
            number += 1;
            let client = self.endpoints.get(self.chosen);
            let start = nanos(self.begin.elapsed());
            let (key, kind, known) = self.operate(&client, number).await;
            let end = nanos(self.begin.elapsed());
            let failed = matches!(known, Known::Refused(_) | Known::Unknown(_));
            let endpoint = client.url.trim_start_matches("http://").to_owned();
            let op = Op { writer: self.id, endpoint, key, kind, start, end, known };
            if matches!(op.known, Known::Wrote(_)) {
                self.acked.send_if_modified(|newest| {
                    let newer = start > *newest;
                    *newest = start.max(*newest);
                    newer
                });
            }
            self.ops.lock().expect("no holder of this lock can panic").push(op);
            if failed {
                self.chosen += 1;
                // Back off, or the writers would use all CPU time on refused connections.
                tokio::time::sleep(Duration::from_millis(5 + self.rng.below(10))).await;
            }
            if !self.plan.pause.is_zero() {
                tokio::time::sleep(self.plan.pause).await;
            }
        }
    }

    async fn operate(&mut self, client: &Client, number: u64) -> (String, Kind, Known) {
        let own = format!("{PREFIX}kv/{:03}/{:05}", self.id, number % self.plan.keys);
        let unique = format!("w{}n{number}", self.id);
        match (self.rng.below(10), self.counter) {
            (0, _) => {
                let known = read(client, &own).await;
                (own, Kind::Read, known)
            }
            (1, _) | (2, None) => {
                let known = read(client, COUNTER).await;
                self.learn_counter(&known);
                (COUNTER.to_owned(), Kind::Read, known)
            }
            (2, Some((count, at))) => {
                let value = format!("{}#{unique}", count + 1);
                let known = swap(client, at, &value).await;
                match &known {
                    Known::Wrote(revision) => self.counter = Some((count + 1, *revision)),
                    _ => self.learn_counter(&known),
                }
                (COUNTER.to_owned(), Kind::Swap(at, value), known)
            }
            _ => {
                let value = format!("{unique}{:.<1$}", "", self.plan.value_bytes);
                let known = match client.put(&own, &value).await {
                    Outcome::Ok(response) => Known::Wrote(revision(&response.header)),
                    other => not_known(other),
                };
                (own, Kind::Put(value), known)
            }
        }
    }

    fn learn_counter(&mut self, known: &Known) {
        self.counter = match known {
            Known::Saw(_, None) => Some((0, 0)),
            Known::Saw(_, Some(kv)) => {
                let count = kv.value.split('#').next().and_then(|count| count.parse().ok());
                count.map(|count| (count, kv.mod_revision))
            }
            _ => None,
        };
    }
}

async fn read(client: &Client, key: &str) -> Known {
    match client.read(key).await {
        Outcome::Ok(response) => read_outcome(&response),
        other => not_known(other),
    }
}

/// Writes the counter if its modification revision is `compared` and reads it otherwise, in one transaction.
async fn swap(client: &Client, compared: i64, value: &str) -> Known {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Mod.into(),
        key: COUNTER.into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(compared)),
        ..Default::default()
    };
    let read = pb::RangeRequest { key: COUNTER.into(), ..Default::default() };
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(read)) };
    let success = vec![put_op(COUNTER, value)];
    match client.txn(pb::TxnRequest { compare: vec![compare], success, failure: vec![read] }).await {
        Outcome::Ok(response) if response.succeeded => Known::Wrote(revision(&response.header)),
        Outcome::Ok(response) => match response.responses.into_iter().next().and_then(|op| op.response) {
            Some(pb::response_op::Response::ResponseRange(mut range)) => {
                // Only the outer header has the transaction's revision.
                range.header = response.header;
                read_outcome(&range)
            }
            other => Known::Unknown(format!("unexpected transaction response: {other:?}")),
        },
        other => not_known(other),
    }
}

fn read_outcome(response: &pb::RangeResponse) -> Known {
    Known::Saw(revision(&response.header), response.kvs.first().map(kv))
}

fn not_known<T>(outcome: Outcome<T>) -> Known {
    match outcome {
        Outcome::Refused(error) => Known::Refused(error),
        Outcome::Unknown(error) => Known::Unknown(error),
        Outcome::Ok(_) => Known::Unknown("unexpected response type".to_owned()),
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).expect("no run lasts five hundred years")
}
