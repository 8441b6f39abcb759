//! Performs a rolling upgrade of three members, a rolling downgrade, and a second upgrade.
//!
//! Meanwhile, writers write, watchers follow every change across member restarts, and clients keep leases
//! alive. The scenario enables the downgrade with the `Downgrade` call first, as an operator would.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_net::proto::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;

use crate::client::{Client, Event, prefix_end, prefix_range, watch_create};
use crate::cluster::{Cluster, EVENTUALLY};
use crate::load::{Endpoints, Load, PREFIX, Plan};
use crate::process::{Binary, POLL};
use crate::scenario::ms;
use crate::{Failure, Figures, report};

/// The TTL of the leases in seconds.
const LEASE_TTL: i64 = 5;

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
    pub async fn run(&self, binary: &Binary) -> Result<Figures, Failure> {
        let old = Binary::at(self.old.clone())?;
        let mut cluster = Cluster::start(&old, 3, &[]).await?;
        let plan = Plan {
            writers: self.writers,
            keys: 64,
            value_bytes: 64,
            pause: Duration::from_millis(2),
            seed: self.seed,
        };
        let mut load = Load::start(&cluster.endpoints, &plan);
        let outcome = self.replace_all(&mut cluster, &mut load, [&old, binary]).await;
        cluster.conclude(load, self.seed, outcome).await
    }

    async fn replace_all(
        &self,
        cluster: &mut Cluster,
        load: &mut Load,
        [old, new]: [&Binary; 2],
    ) -> Result<Figures, Failure> {
        let followers: Vec<Follower> =
            (0..self.watchers).map(|first| Follower::start(&cluster.endpoints, first)).collect();
        let mut holders = Vec::new();
        for number in 0..self.leases {
            holders.push(Holder::start(&cluster.endpoints, number).await?);
        }
        let mut figures = Figures::default();
        for (way, binary) in [("forward", new), ("back", old), ("forward again", new)] {
            let back = way == "back";
            if back {
                self.downgrade(cluster).await?;
            }
            for place in self.leader_last(cluster).await? {
                if !load.progress(self.between, EVENTUALLY).await {
                    return Err(Failure::new(format!("no load before a replacement, {way}")));
                }
                let member = &mut cluster.members[place];
                member.terminate(EVENTUALLY).await?;
                member.fault(&format!("another binary, {way}"));
                member.replace_binary(binary);
                member.start()?;
                member.healthy(EVENTUALLY).await?;
                cluster.caught_up(place, (place + 1) % 3, EVENTUALLY).await?;
            }
            if way != "forward" && downgrading(cluster).await? {
                // The downgrade stays enabled if the older version supports downgrades too, or if it ran too
                // briefly to write to the database, which is how the newer version detects completion. An
                // operator cancels the downgrade in that case.
                let cancelled = cluster.client(0).downgrade(DowngradeAction::Cancel, "").await;
                cancelled.or_fail("cancel the downgrade")?;
            }
            figures.add(format!("{way}: a writer failed for at most"), ms(load.longest_failure()));
        }
        let longest = load.longest_failure();
        if longest > Duration::from_millis(self.fail_ms) {
            let what = format!("a writer failed for {}, longer than {} ms", ms(longest), self.fail_ms);
            return Err(Failure::new(what).note(figures.to_string()));
        }
        if downgrading(cluster).await? {
            return Err(Failure::new("the downgrade is still in progress after the upgrade"));
        }
        load.hold(EVENTUALLY).await?;
        figures
            .add("events seen by each watcher, once and in order", check_events(cluster, followers).await?);
        for holder in holders {
            holder.finish(cluster).await?;
        }
        figures.add("leases kept", self.leases);
        Ok(figures)
    }

    /// Returns the members' indexes with the leader last, to minimize leader changes.
    async fn leader_last(&self, cluster: &Cluster) -> Result<Vec<usize>, Failure> {
        let (leader, ..) = cluster.leader(EVENTUALLY).await?;
        Ok((1..=3).map(|step| (leader + step) % 3).collect())
    }

    /// Enables a downgrade to the previous minor version.
    async fn downgrade(&self, cluster: &Cluster) -> Result<(), Failure> {
        let status = cluster.client(0).status().await.or_fail("ask for the version")?;
        let mut version = status.version.split('.').map(str::parse::<u64>);
        let (Some(Ok(major)), Some(Ok(minor))) = (version.next(), version.next()) else {
            return Err(Failure::new(format!("the server's version is {:?}", status.version)));
        };
        let target = format!("{major}.{}", minor.saturating_sub(1));
        let answer = cluster.client(0).downgrade(DowngradeAction::Enable, &target).await;
        answer.or_fail("enable the downgrade").map(drop)
    }
}

async fn downgrading(cluster: &Cluster) -> Result<bool, Failure> {
    let status = cluster.client(0).status().await.or_fail("ask for the downgrade")?;
    Ok(status.downgrade_info.is_some_and(|info| info.enabled))
}

/// Compares the events that each watcher received with the complete change log.
async fn check_events(cluster: &Cluster, followers: Vec<Follower>) -> Result<usize, Failure> {
    let all = cluster.client(0).range(prefix_range(PREFIX)).await.or_fail("read the last revision")?;
    let newest = all.kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
    let expected = cluster.client(0).events(PREFIX, 1, newest, EVENTUALLY).await?;
    let watchers = followers.len();
    for (number, follower) in followers.into_iter().enumerate() {
        let seen = follower.finish(newest).await?;
        if let Some(place) = (0..expected.len().max(seen.len())).find(|at| expected.get(*at) != seen.get(*at))
        {
            let (expected, seen) = (expected.get(place), seen.get(place));
            let what =
                format!("watcher {number} missed or repeated an event: {seen:?} came, not {expected:?}");
            return Err(Failure::new(what));
        }
    }
    report::holds(
        "each watcher sees every change once, in order",
        (expected.len() * watchers) as u64,
        "events",
    );
    Ok(expected.len())
}

fn endpoint(endpoints: &Endpoints, number: usize) -> Client {
    let endpoints = endpoints.read().expect("no holder of this lock can panic");
    endpoints[number % endpoints.len()].clone()
}

/// A client that watches every change and resumes at the next member when its stream breaks.
struct Follower {
    seen: Arc<Mutex<Vec<Event>>>,
    newest: watch::Receiver<i64>,
    task: JoinHandle<()>,
}

impl Follower {
    fn start(endpoints: &Endpoints, first: usize) -> Self {
        let (reached, newest) = watch::channel(0);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (events, endpoints) = (seen.clone(), endpoints.clone());
        let task = tokio::spawn(async move {
            for attempt in first.. {
                // The stream's error is irrelevant. The final comparison detects missing events.
                let _ = follow(&endpoint(&endpoints, attempt), &events, &reached).await;
                tokio::time::sleep(POLL).await;
            }
        });
        Self { seen, newest, task }
    }

    async fn finish(mut self, newest: i64) -> Result<Vec<Event>, Failure> {
        let reached = self.newest.wait_for(|reached| *reached >= newest);
        let late = |_| Failure::new(format!("a watcher has not reached revision {newest}"));
        tokio::time::timeout(EVENTUALLY, reached)
            .await
            .map_err(late)?
            .map_err(|_| Failure::new("a watcher panicked"))?;
        self.task.abort();
        Ok(std::mem::take(&mut *self.seen.lock().expect("no holder of this lock can panic")))
    }
}

/// Watches from the last received revision and appends events until the stream ends.
async fn follow(
    client: &Client,
    events: &Mutex<Vec<Event>>,
    reached: &watch::Sender<i64>,
) -> Result<(), tonic::Status> {
    let last = *reached.borrow();
    let create = watch_create(pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: prefix_end(PREFIX).into(),
        start_revision: last + 1,
        ..Default::default()
    });
    let (_open, outgoing) = {
        let (requests, outgoing) = mpsc::channel(1);
        let _ = requests.try_send(create);
        (requests, outgoing)
    };
    let mut stream = client.watch().watch(ReceiverStream::new(outgoing)).await?.into_inner();
    while let Some(response) = stream.message().await?.filter(|response| !response.canceled) {
        let new: Vec<Event> =
            response.events.iter().filter_map(|event| event.kv.as_ref()).map(Event::from).collect();
        if let Some(newest) = new.last().map(|event| event.revision) {
            events.lock().expect("no holder of this lock can panic").extend(new);
            reached.send_replace(newest);
        }
    }
    Ok(())
}

/// A client that keeps a lease alive and switches to the next member after an error.
struct Holder {
    key: String,
    created: i64,
    task: JoinHandle<()>,
}

impl Holder {
    async fn start(endpoints: &Endpoints, number: usize) -> Result<Self, Failure> {
        let client = endpoint(endpoints, number);
        let lease = client.grant(LEASE_TTL).await.or_fail("grant a lease")?.id;
        let key = format!("held/{number}");
        let put = pb::PutRequest { key: key.clone().into(), lease, ..Default::default() };
        let put = client.kv().put(put).await.map_err(|status| Failure::new(format!("put: {status}")))?;
        let created = crate::client::revision(&put.into_inner().header);
        let endpoints = endpoints.clone();
        let task = tokio::spawn(async move {
            for attempt in number.. {
                while client_renews(&endpoint(&endpoints, attempt), lease).await {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                tokio::time::sleep(POLL).await;
            }
        });
        Ok(Self { key, created, task })
    }

    /// Checks that the leased key still exists. A lease expiry would have deleted the key.
    async fn finish(self, cluster: &Cluster) -> Result<(), Failure> {
        let found = cluster.client(0).read(&self.key).await.or_fail("read a leased key")?;
        self.task.abort();
        match found.kvs.first() {
            Some(kv) if kv.create_revision == self.created => Ok(()),
            _ => Err(Failure::new(format!("the lease of {} ended although its client renewed it", self.key))),
        }
    }
}

async fn client_renews(client: &Client, lease: i64) -> bool {
    client.renew(lease).await.ok().is_some_and(|ttl| ttl > 0)
}
