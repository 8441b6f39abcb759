//! Performs a rolling upgrade of three members, a rolling downgrade, and a second upgrade.
//!
//! Meanwhile, writers write, watchers follow every change across member restarts, and clients keep leases
//! alive.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_harness::client::{Client, Event, prefix_range, prefix_watcher, revision};
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Binary, Cluster, Error, Result, TIMEOUT};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::workload::{Plan, WRITER_PREFIX, Workloads};
use crate::{control, report};

/// The TTL of the leases in seconds.
const LEASE_TTL: i64 = 5;
/// The pause before a watcher or a lease holder tries the next member.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The flags of `upgrade`.
#[derive(Clone, Debug, clap::Args)]
pub struct Upgrade {
    /// The older server binary, with which the cluster starts. It must differ from the binary under test.
    #[arg(long)]
    pub old: PathBuf,
    /// Number of concurrent writers.
    #[arg(long, default_value_t = 16)]
    pub writers: u32,
    /// Number of clients that watch every change.
    #[arg(long, default_value_t = 6)]
    pub watchers: usize,
    /// Number of clients that keep a lease alive.
    #[arg(long, default_value_t = 6)]
    pub leases: usize,
    /// No writer may fail for more than this many milliseconds; the default is two election timeouts.
    #[arg(long, default_value_t = 2_000)]
    pub fail_ms: u64,
    /// Operations between two member restarts.
    #[arg(long, default_value_t = 1_000)]
    pub between: usize,
    /// Seed of the writers' random choices.
    #[arg(long, default_value_t = 6)]
    pub seed: u64,
}

impl Upgrade {
    /// Runs the scenario with `binary` as the newer version.
    ///
    /// # Errors
    /// Both binaries are identical, a write or an event is lost, a lease expires, or a writer fails for too
    /// long.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let old = Binary::at(self.old.clone())?;
        if fs::read(&old.path)? == fs::read(&binary.path)? {
            let (old, new) = (old.path.display(), binary.path.display());
            return Err(Error::new(format!("--old must be another version: {old} is identical to {new}")));
        }
        let mut cluster = control::start_cluster(&old, 3, &[])?;
        let plan = Plan { writers: self.writers, keys: 64, value_bytes: 64, pause_ms: 2, seed: self.seed };
        let load = Workloads::start_writers(cluster.clients(), plan);
        let outcome = self.replace_all(&mut cluster, &load, [&old, binary]).await;
        load.finish(&cluster, outcome).await
    }

    async fn replace_all(
        &self,
        cluster: &mut Cluster,
        load: &Workloads,
        [old, new]: [&Binary; 2],
    ) -> Result<Figures> {
        let watchers: Vec<Watcher> =
            (0..self.watchers).map(|first| Watcher::start(cluster.clients(), first)).collect();
        let mut holders = Vec::new();
        for number in 0..self.leases {
            holders.push(LeaseHolder::start(cluster.clients(), number).await?);
        }
        let mut figures = Figures::default();
        for (step, binary) in [("upgrade", new), ("downgrade", old), ("second upgrade", new)] {
            for index in self.leader_last(cluster).await? {
                load.wait_for_operations(self.between, &format!("a restart in the {step}")).await?;
                let member = &mut cluster.members[index];
                control::terminate(member).await?;
                control::fault(member, step);
                member.binary.clone_from(&binary.path);
                control::spawn(member)?;
                member.wait_healthy_async(TIMEOUT).await?;
                cluster.wait_caught_up(index, (index + 1) % 3, TIMEOUT).await?;
            }
            figures.add(format!("{step}: longest outage of a writer"), ms(load.longest_failure()));
        }
        let longest = load.longest_failure();
        if longest > Duration::from_millis(self.fail_ms) {
            let what = format!("a writer failed for {}, longer than {} ms", ms(longest), self.fail_ms);
            return Err(Error::new(what).with(figures.to_string()));
        }
        let _paused = load.pause().await;
        figures.add("events seen by each watcher, once and in order", check_events(cluster, watchers).await?);
        for holder in holders {
            holder.finish(cluster).await?;
        }
        figures.add("leases kept", self.leases);
        Ok(figures)
    }

    /// Returns the members' indexes with the leader last, to minimize leader changes.
    async fn leader_last(&self, cluster: &Cluster) -> Result<Vec<usize>> {
        let leader = control::leader(cluster).await?.index;
        Ok((1..=3).map(|offset| (leader + offset) % 3).collect())
    }
}

/// Compares the events that each watcher received with the complete change log.
async fn check_events(cluster: &Cluster, watchers: Vec<Watcher>) -> Result<usize> {
    let all = cluster.client(0).range(prefix_range(WRITER_PREFIX)).await.or_fail("read the last revision")?;
    let newest = all.kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
    let expected = cluster.client(0).events(WRITER_PREFIX, 1, newest).await?;
    let count = watchers.len();
    for (number, watcher) in watchers.into_iter().enumerate() {
        let seen = watcher.finish(newest).await?;
        if let Some(index) = (0..expected.len().max(seen.len())).find(|at| expected.get(*at) != seen.get(*at))
        {
            let (expected, seen) = (expected.get(index), seen.get(index));
            let what =
                format!("watcher {number} missed or repeated an event: expected {expected:?}, got {seen:?}");
            return Err(Error::new(what));
        }
    }
    report::holds("each watcher sees every change once, in order", (expected.len() * count) as u64, "events");
    Ok(expected.len())
}

/// A client that watches every change and resumes at the next member when its stream breaks.
struct Watcher {
    seen: Arc<Mutex<Vec<Event>>>,
    newest: watch::Receiver<i64>,
    task: JoinHandle<()>,
}

impl Watcher {
    fn start(members: Vec<Client>, first: usize) -> Self {
        let (reached, newest) = watch::channel(0);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let events = seen.clone();
        let task = tokio::spawn(async move {
            for member in members.iter().cycle().skip(first) {
                // The stream's error is irrelevant. The final comparison detects missing events.
                let _ = follow(member, &events, &reached).await;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
        Self { seen, newest, task }
    }

    async fn finish(mut self, newest: i64) -> Result<Vec<Event>> {
        let reached = self.newest.wait_for(|reached| *reached >= newest);
        let late = |_| Error::new(format!("a watcher has not reached revision {newest}"));
        tokio::time::timeout(TIMEOUT, reached)
            .await
            .map_err(late)?
            .map_err(|_| Error::new("a watcher panicked"))?;
        self.task.abort();
        Ok(std::mem::take(&mut *self.seen.lock().expect("no holder of this lock can panic")))
    }
}

/// Watches from the last received revision and appends events until the stream ends.
async fn follow(client: &Client, events: &Mutex<Vec<Event>>, reached: &watch::Sender<i64>) -> Result<()> {
    let last = *reached.borrow();
    let mut watch = client.watch(vec![prefix_watcher(WRITER_PREFIX, last + 1)]).await?;
    loop {
        let response = watch.next_events().await?;
        let new: Vec<Event> =
            response.iter().filter_map(|event| event.kv.as_ref()).map(Event::from).collect();
        if let Some(newest) = new.last().map(|event| event.revision) {
            events.lock().expect("no holder of this lock can panic").extend(new);
            reached.send_replace(newest);
        }
    }
}

/// A client that keeps a lease alive and switches to the next member after an error.
struct LeaseHolder {
    key: String,
    created: i64,
    task: JoinHandle<()>,
}

impl LeaseHolder {
    async fn start(members: Vec<Client>, number: usize) -> Result<Self> {
        let client = &members[number % members.len()];
        let lease = client.grant(LEASE_TTL).await.or_fail("grant a lease")?.id;
        let key = format!("held/{number}");
        let created = revision(&client.put_leased(&key, "", lease).await.or_fail("put a leased key")?.header);
        let task = tokio::spawn(async move {
            for member in members.iter().cycle().skip(number) {
                while renew(member, lease).await {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
        Ok(Self { key, created, task })
    }

    /// Checks that the leased key still exists. A lease expiry would have deleted the key.
    async fn finish(self, cluster: &Cluster) -> Result<()> {
        let found = cluster.client(0).read(&self.key).await.or_fail("read a leased key")?;
        self.task.abort();
        match found.kvs.first() {
            Some(kv) if kv.create_revision == self.created => Ok(()),
            _ => Err(Error::new(format!("the lease of {} expired although its client renewed it", self.key))),
        }
    }
}

async fn renew(client: &Client, lease: i64) -> bool {
    client.renew(lease).await.ok().is_some_and(|ttl| ttl > 0)
}
