//! Runs two leasing gRPC proxies, normally Cairn's and etcd's, in front of one member. Each proxy revokes the
//! other's ownership of keys.
//!
//! Clients read and write a few keys through both proxies, and each proxy is killed once. Every key must stay
//! linearizable. A cached response carries the revision at which the proxy fetched the key, so keys are
//! checked individually, by their modification revisions.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use cairn_checkers::history::{NEVER, Relation, Target};
use cairn_checkers::{
    Action, Body, Compare, Keys, Kv, Operation, Outcome as Known, Verdicts, Violation, register,
};
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_harness::client::{Client, Outcome, REQUEST_TIMEOUT, prefix_range, put_op, retry, revision};
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Binary, Cluster, Deadline, Error, Result, TIMEOUT, http};
use tokio::task::JoinSet;

use crate::proxy::Proxy;
use crate::wire::kv;
use crate::{control, report};

/// The prefix of the keys that record ownership.
const PREFIX: &str = "_leasing/";
/// An operation is chosen by a number below 100: smaller numbers read, this number puts, and larger numbers
/// swap.
const PUT: u64 = 98;
/// A client's pause between two operations, which lets proxies acquire and revoke keys many times.
const PAUSE: Duration = Duration::from_millis(3);
/// The maximum number of steps of the linearizability search for each key.
const BUDGET: u64 = 20_000_000;
/// The TTL of the lease of etcd's proxy, in seconds.
const ETCD_TTL: i64 = 60;

/// The flags of `leasing`.
#[derive(Clone, Debug, clap::Args)]
pub struct Leasing {
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 8)]
    pub clients: u32,
    /// Number of keys that all clients share.
    #[arg(long, default_value_t = 6)]
    pub keys: u64,
    /// Operations between two faults.
    #[arg(long, default_value_t = 5_000)]
    pub operations: usize,
    /// Seed of the clients' random choices.
    #[arg(long, default_value_t = 9)]
    pub seed: u64,
    /// Run two proxies of the binary under test, and none of etcd.
    #[arg(long)]
    pub alone: bool,
}

/// A proxy or member that clients send requests to.
#[derive(Clone)]
struct Endpoint {
    client: Client,
    /// etcd's proxy has two faults that the clients avoid. It executes a put twice if it does not own the key. If it
    /// acquires a key during its own write to that key, it increments the cached version twice.
    is_etcd_proxy: bool,
}

/// The state that all clients share.
#[derive(Clone)]
struct Shared {
    begin: Instant,
    proxies: Arc<RwLock<Vec<Endpoint>>>,
    history: Arc<Mutex<Vec<Operation>>>,
    numbers: Arc<AtomicU64>,
    /// While this is set, clients only read.
    read_only: Arc<AtomicBool>,
    /// Makes each client stop after its current operation.
    is_over: Arc<AtomicBool>,
    /// Keeps a write through etcd's proxy from overlapping with other requests through that proxy.
    etcd_proxy_turns: Arc<tokio::sync::RwLock<()>>,
}

impl Shared {
    fn count(&self) -> usize {
        self.history.lock().expect("no holder of this lock can panic").len()
    }

    /// Directs all further requests to these proxies.
    fn use_only(&self, proxies: &[&Proxy]) {
        // The timeout is long because a write may wait until a dead proxy's lease expires.
        let target = |proxy: &&Proxy| Endpoint {
            client: Client::new(&proxy.url, TIMEOUT),
            is_etcd_proxy: !proxy.binary.cairn,
        };
        *self.proxies.write().expect("no holder of this lock can panic") =
            proxies.iter().map(target).collect();
    }

    async fn progress(&self, operations: usize, what: &str) -> Result<Duration> {
        let (deadline, goal) = (Deadline::after(TIMEOUT), self.count() + operations);
        while self.count() < goal {
            deadline.pause_async(format!("{operations} operations ({what})")).await?;
        }
        Ok(deadline.elapsed())
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).unwrap_or(NEVER)
    }
}

impl Leasing {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A key is not linearizable, or the clients stop making progress.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let cluster = control::start_cluster(binary, 1, &[])?;
        let shared = Shared {
            begin: Instant::now(),
            proxies: Arc::default(),
            history: Arc::default(),
            numbers: Arc::default(),
            read_only: Arc::default(),
            is_over: Arc::default(),
            etcd_proxy_turns: Arc::default(),
        };
        let outcome = self.faults(binary, &cluster, &shared).await;
        let mut figures = outcome.map_err(|error| control::with_logs(&cluster, error))?;
        let history = std::mem::take(&mut *shared.history.lock().expect("no holder of this lock can panic"));
        let unknown = history.iter().filter(|op| matches!(op.outcome, Known::Unknown { .. })).count();
        report::operations(&history, shared.begin);
        let mut verdicts = Verdicts::default();
        let found = register::check(&history, BUDGET);
        let found = verdicts.note(register::RULE, "operations", found, |_| history.len() - unknown);
        report::verdicts(verdicts, found.as_ref().err());
        let found = found
            .map_err(|violation| Error::new(format!("{violation:?}")).with(around(&history, &violation)))?;
        if found.unknown > 0 {
            return Err(Error::new(format!(
                "{} keys could not be checked within the search budget",
                found.unknown
            )));
        }
        figures.add("linearizable keys", found.linearizable);
        figures.add("operations, unknown outcomes", format!("{}, {unknown}", history.len()));
        Ok(figures)
    }

    async fn faults(&self, binary: &Binary, cluster: &Cluster, shared: &Shared) -> Result<Figures> {
        let mut figures = Figures::default();
        let member = cluster.client(0);
        for key in 0..self.keys {
            let target = Endpoint { client: member.clone(), is_etcd_proxy: false };
            self.operate(shared, &target, key, PUT, 0).await;
        }
        let start = |binary: &Binary| {
            Proxy::start(binary, "grpc-proxy", cluster, &["--experimental-leasing-prefix", PREFIX])
        };
        let other = if self.alone { binary.clone() } else { Binary::etcd()? };
        let (ours, theirs) = (start(binary)?, start(&other)?);
        for proxy in [&ours, &theirs] {
            wait_until_serving(proxy).await?;
        }
        shared.use_only(&[&ours, &theirs]);
        let mut clients = JoinSet::new();
        for client in 0..self.clients {
            let (scenario, shared) = (self.clone(), shared.clone());
            clients.spawn(async move { scenario.work(&shared, client).await });
        }
        let took = shared.progress(self.operations, "both proxies").await?;
        figures.add("both proxies", ms(took));

        self.wait_until_owned(shared, &ours, &member).await?;
        shared.use_only(&[&theirs]);
        ours.kill();
        let took = shared.progress(self.operations, "the first proxy was killed").await?;
        figures.add(format!("{} proxy killed", binary.label()), ms(took));

        let ours = start(binary)?;
        wait_until_serving(&ours).await?;
        shared.use_only(&[&ours, &theirs]);
        let took = shared.progress(self.operations, "both proxies again").await?;
        figures.add("both proxies again", ms(took));

        self.wait_until_owned(shared, &theirs, &member).await?;
        shared.use_only(&[&ours]);
        theirs.kill();
        // Revoke the dead proxy's lease instead of waiting a minute for its expiry.
        let owned = member.range(prefix_range(PREFIX)).await.or_fail("read the leasing keys")?;
        let mut leases: Vec<i64> = owned.kvs.iter().map(|kv| kv.lease).collect();
        leases.sort_unstable();
        leases.dedup();
        let mut revoked_leases = 0;
        for lease in leases {
            revoked_leases +=
                usize::from(member.revoke_granted_for(lease, ETCD_TTL).await.or_fail("revoke a lease")?);
        }
        figures.add(
            "leasing keys at the kill, leases revoked",
            format!("{}, {revoked_leases}", owned.kvs.len()),
        );
        let took = shared.progress(self.operations, "the second proxy was killed").await?;
        figures.add(format!("{} proxy killed", other.label()), ms(took));

        // No other proxy is left to own the keys.
        self.wait_until_owned(shared, &ours, &member).await?;
        shared.progress(self.operations / 10, "the first proxy owns all keys").await?;
        // An aborted write would be missing from the history, although a read may have returned its value.
        shared.is_over.store(true, Relaxed);
        while let Some(ended) = clients.join_next().await {
            ended.map_err(|error| Error::new(format!("a client has failed: {error}")))?;
        }
        if binary.cairn {
            let page = http::get_async(&format!("{}/proxy/metrics", ours.url), REQUEST_TIMEOUT).await?;
            let hits = page.lines().find_map(|line| line.strip_prefix("etcd_grpc_proxy_cache_hits_total "));
            let hits = hits.filter(|hits| *hits != "0");
            let hits = hits.ok_or_else(|| Error::new("Cairn's proxy served no read from its cache"))?;
            figures.add("cache hits of Cairn's proxy", hits);
        }

        let end = member.put(&format!("{PREFIX}~"), "").await.or_fail("write a last leasing key")?;
        let events = member.events(PREFIX, 1, revision(&end.header)).await?;
        let revoked = events.iter().filter(|event| event.value == "REVOKE").count();
        figures.add("keys owned, revoked", format!("{}, {revoked}", events.len() - revoked - 1));
        match revoked {
            0 => Err(Error::new("no proxy revoked the other proxy's ownership").with(figures.to_string())),
            _ => Ok(figures),
        }
    }

    /// Makes the clients read through `proxy` until every key is owned by one of the proxies.
    async fn wait_until_owned(&self, shared: &Shared, proxy: &Proxy, member: &Client) -> Result<()> {
        shared.read_only.store(true, Relaxed);
        shared.use_only(&[proxy]);
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let owned = member.range(prefix_range(PREFIX)).await.or_fail("read the leasing keys")?;
            if owned.count == i64::try_from(self.keys).unwrap_or(i64::MAX) {
                shared.read_only.store(false, Relaxed);
                return Ok(());
            }
            deadline.pause_async(format!("all keys to be owned, not only {}", owned.count)).await?;
        }
    }

    async fn work(&self, shared: &Shared, client: u32) {
        let mut rng = Rng::new(self.seed ^ (u64::from(client) << 32));
        while !shared.is_over.load(Relaxed) {
            let proxy = {
                let proxies = shared.proxies.read().expect("no holder of this lock can panic");
                proxies[rng.below(proxies.len() as u64) as usize].clone()
            };
            let (key, choice) = (rng.below(self.keys), rng.below(100));
            let choice = if shared.read_only.load(Relaxed) { 0 } else { choice };
            self.operate(shared, &proxy, key, choice, client).await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Reads, writes or swaps a key and records the operation.
    async fn operate(&self, shared: &Shared, target: &Endpoint, key: u64, choice: u64, client_id: u32) {
        let client = &target.client;
        let number = shared.numbers.fetch_add(1, Relaxed);
        let (key, value) = (format!("k{key}"), format!("v{number}"));
        let _turn = match (target.is_etcd_proxy, choice) {
            (false, _) => (None, None),
            (true, 0..PUT) => (Some(shared.etcd_proxy_turns.read().await), None),
            (true, _) => (None, Some(shared.etcd_proxy_turns.write().await)),
        };
        let call = shared.now();
        let (action, outcome) = match choice {
            0..PUT => read(client, key).await,
            PUT => put(client, key, value, target.is_etcd_proxy).await,
            _ => swap(client, key, value).await,
        };
        let ret = shared.now();
        let (member, boot) = (report::member(&client.url), 0);
        let op = Operation { number, client: client_id.into(), member, boot, call, ret, action, outcome };
        shared.history.lock().expect("no holder of this lock can panic").push(op);
    }
}

/// Formats the operations on the same key that started around the first operation of a violation.
fn around(history: &[Operation], violation: &Violation) -> String {
    let number = violation.operations.first().copied().unwrap_or_default();
    let Some(shown) = history.iter().find(|op| op.number == number) else { return String::new() };
    let key = |op: &Operation| match &op.action {
        Action::Range { keys: Keys::One(key), .. } | Action::Put { key, .. } => key.clone(),
        Action::Txn { compare, .. } => compare.first().map(|compare| compare.key.clone()).unwrap_or_default(),
        _ => String::new(),
    };
    let mut near: Vec<&Operation> = history.iter().filter(|op| key(op) == key(shown)).collect();
    near.sort_by_key(|op| op.call);
    let at = near.iter().position(|op| op.number == number).unwrap_or(0);
    let near = &near[at.saturating_sub(20)..(at + 20).min(near.len())];
    near.iter().map(|op| format!("  {op}\n")).collect()
}

/// Waits until a proxy serves reads.
async fn wait_until_serving(proxy: &Proxy) -> Result<()> {
    let client = Client::new(&proxy.url, REQUEST_TIMEOUT);
    retry("read through the proxy", || client.read("k0")).await.map(drop)
}

fn read_action(key: &str) -> Action {
    Action::Range {
        keys: Keys::One(key.to_owned()),
        revision: 0,
        limit: 0,
        serializable: false,
        count_only: false,
        keys_only: false,
        arrangement: Default::default(),
    }
}

fn put_action(key: &str, value: &str) -> Action {
    Action::Put { key: key.to_owned(), value: value.to_owned(), lease: 0, prev_kv: false }
}

fn not_known<T>(outcome: Outcome<T>) -> Known {
    match outcome {
        Outcome::Refused(error) => Known::Refused { error },
        Outcome::Unknown(why) => Known::Unknown { why },
        Outcome::Ok(_) => Known::Unknown { why: "unexpected response type".to_owned() },
    }
}

fn seen(range: &pb::RangeResponse) -> (Option<Kv>, Body) {
    let kvs: Vec<Kv> = range.kvs.iter().map(kv).collect();
    (kvs.first().cloned(), Body::Range { kvs, count: range.count, more: range.more })
}

async fn read(client: &Client, key: String) -> (Action, Known) {
    let outcome = match client.read(&key).await {
        Outcome::Ok(range) => {
            let (kv, body) = seen(&range);
            Known::Ok { revision: kv.map_or(0, |kv| kv.mod_revision), body }
        }
        other => not_known(other),
    };
    (read_action(&key), outcome)
}

/// Puts a value. Uses a transaction if the endpoint would execute a plain put `twice`.
async fn put(client: &Client, key: String, value: String, twice: bool) -> (Action, Known) {
    let written = |header: &Option<pb::ResponseHeader>| Known::Ok {
        revision: revision(header),
        body: Body::Put { prev: None },
    };
    let outcome = if twice {
        let txn = pb::TxnRequest { success: vec![put_op(&key, &value)], ..Default::default() };
        match client.txn(txn).await {
            Outcome::Ok(txn) => written(&txn.header),
            other => not_known(other),
        }
    } else {
        match client.put(&key, &value).await {
            Outcome::Ok(put) => written(&put.header),
            other => not_known(other),
        }
    };
    (put_action(&key, &value), outcome)
}

/// Reads a key and then swaps its value if the key is unchanged. The transaction also returns the previous
/// value.
async fn swap(client: &Client, key: String, value: String) -> (Action, Known) {
    let at = match client.read(&key).await {
        Outcome::Ok(range) => range.kvs.first().map_or(0, |kv| kv.mod_revision),
        _ => 0,
    };
    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Mod.into(),
        key: key.clone().into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(at)),
        ..Default::default()
    };
    let get = || {
        let range = pb::RangeRequest { key: key.clone().into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![get(), put_op(&key, &value)],
        failure: vec![get()],
    };
    let action = Action::Txn {
        compare: vec![Compare {
            key: key.clone(),
            range: None,
            relation: Relation::Equal,
            target: Target::Mod(at),
        }],
        success: vec![read_action(&key), put_action(&key, &value)],
        failure: vec![read_action(&key)],
    };
    let outcome = match client.txn(txn).await {
        Outcome::Ok(txn) => match txn.responses.first().and_then(|op| op.response.as_ref()) {
            Some(pb::response_op::Response::ResponseRange(range)) => {
                let (kv, body) = seen(range);
                let changed = kv.map_or(0, |kv| kv.mod_revision);
                let (revision, mut bodies) = match txn.succeeded {
                    true => (revision(&txn.header), vec![Body::Put { prev: None }]),
                    false => (changed, Vec::new()),
                };
                bodies.insert(0, body);
                Known::Ok { revision, body: Body::Txn { succeeded: txn.succeeded, bodies } }
            }
            other => Known::Unknown { why: format!("unexpected transaction response: {other:?}") },
        },
        other => not_known(other),
    };
    (action, outcome)
}
