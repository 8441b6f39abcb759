//! Clients that use the store directly while its members are replaced: a writer, a watcher, a lease's holder, and two
//! contenders for a lock. Each client moves on to the next member after a failure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::TIMEOUT;
use cairn_harness::client::{Client, Outcome, prefix_range, prefix_watcher, put_op, revision, text};
use cairn_harness::random_text;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between two requests of a client.
const PACE: Duration = Duration::from_millis(20);
const LEASE_TTL: i64 = 5;
const PREFIX: &str = "probe/";
const LOCK: &str = "lock";

/// A client of all members.
#[derive(Clone)]
struct Members {
    clients: Vec<Client>,
    current: usize,
}

impl Members {
    fn new(urls: &[String], timeout: Duration) -> Self {
        Self { clients: urls.iter().map(|url| Client::new(url, timeout)).collect(), current: 0 }
    }

    fn next(&mut self) -> Client {
        self.current = (self.current + 1) % self.clients.len();
        self.clients[self.current].clone()
    }

    /// Repeats a request until a member accepts it.
    async fn call<T, F: Future<Output = Outcome<T>>>(&mut self, request: impl Fn(Client) -> F) -> T {
        let (started, mut client) = (Instant::now(), self.clients[self.current].clone());
        loop {
            sleep(PACE).await;
            match request(client).await.or_fail("a request") {
                Ok(response) => return response,
                Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
            }
            client = self.next();
        }
    }
}

/// What the clients share.
#[derive(Default)]
struct Shared {
    is_stopping: AtomicBool,
    is_locked: AtomicBool,
    /// The revision of the writer's last write, once the writer has stopped.
    last_revision: AtomicI64,
}

impl Shared {
    fn is_running(&self) -> bool {
        !self.is_stopping.load(Ordering::SeqCst)
    }
}

/// Writes `megabytes` of values.
pub(super) fn fill(urls: &[String], megabytes: usize) {
    Runtime::new().expect("a runtime").block_on(async {
        let mut patient = Members::new(urls, TIMEOUT);
        let value = &random_text(500_000);
        for number in 0..2 * megabytes {
            patient.call(|client| async move { client.put(&format!("fill/{number}"), value).await }).await;
        }
    });
}

/// The running clients.
pub(super) struct Probes {
    runtime: Runtime,
    members: Members,
    shared: Arc<Shared>,
    writer: JoinHandle<(Vec<(String, i64)>, Duration)>,
    watcher: JoinHandle<Vec<(String, i64)>>,
    /// The lease's holder and the contenders, which count their successes.
    counters: [JoinHandle<u64>; 3],
}

impl Probes {
    pub(super) fn start(urls: &[String]) -> Self {
        let (runtime, shared) = (Runtime::new().expect("a runtime"), Arc::<Shared>::default());
        let _entered = runtime.enter();
        let (mut patient, members) = (Members::new(urls, TIMEOUT), Members::new(urls, ATTEMPT_TIMEOUT));
        let (first, lease) = runtime.block_on(async {
            let granted = patient.call(|client| async move { client.grant(LEASE_TTL).await }).await;
            (revision(&granted.header) + 1, granted.id)
        });
        let contender = |name| runtime.spawn(contend(members.clone(), shared.clone(), name, lease));
        Self {
            writer: runtime.spawn(write(members.clone(), shared.clone())),
            watcher: runtime.spawn(watch(members.clone(), shared.clone(), first)),
            counters: [
                runtime.spawn(renew(members.clone(), shared.clone(), lease)),
                contender("a"),
                contender("b"),
            ],
            members: patient,
            shared,
            runtime,
        }
    }

    /// Stops the clients, and checks that nothing was lost. Returns the longest pause between two writes.
    pub(super) fn stop(mut self) -> Duration {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        self.runtime.block_on(async {
            let (written, pause) = self.writer.await.expect("the writer succeeds");
            let watched = timeout(TIMEOUT, self.watcher).await.expect("the watcher gets the last write");
            let watched = watched.expect("the watcher succeeds");
            assert!(watched.is_sorted_by(|earlier, later| earlier.1 < later.1), "an event is out of order");
            let watched = BTreeSet::from_iter(watched);
            assert_eq!(written.iter().find(|write| !watched.contains(write)), None, "an event is lost");

            let range = |client: Client| async move { client.range(prefix_range(PREFIX)).await };
            assert_eq!(self.members.call(range).await.kvs.len(), written.len(), "a write is lost");
            let mut counts = Vec::new();
            for counter in self.counters {
                counts.push(counter.await.expect("the lease and the lock hold"));
            }
            assert!(!counts.contains(&0), "{counts:?}");
            println!(
                "{} writes and events, {} renewals, {} locks",
                written.len(),
                counts[0],
                counts[1] + counts[2]
            );
            pause
        })
    }
}

/// Returns the key and the revision of each acknowledged write, and the longest pause between two.
async fn write(mut members: Members, shared: Arc<Shared>) -> (Vec<(String, i64)>, Duration) {
    let (mut written, mut longest) = (Vec::new(), Duration::ZERO);
    while shared.is_running() {
        let (key, started) = (&format!("{PREFIX}{}", written.len()), Instant::now());
        let put = members.call(|client| async move { client.put(key, "").await }).await;
        longest = longest.max(started.elapsed());
        written.push((key.clone(), revision(&put.header)));
    }
    shared.last_revision.store(written.last().map_or(0, |(_, revision)| *revision), Ordering::SeqCst);
    (written, longest)
}

/// Returns the key and the revision of each event. A silent stream counts as broken.
async fn watch(mut members: Members, shared: Arc<Shared>, mut next: i64) -> Vec<(String, i64)> {
    let mut events = Vec::new();
    while !(1..next).contains(&shared.last_revision.load(Ordering::SeqCst)) {
        sleep(PACE).await;
        let client = members.next();
        let Ok(Ok(mut stream)) =
            timeout(ATTEMPT_TIMEOUT, client.watch(vec![prefix_watcher(PREFIX, next)])).await
        else {
            continue;
        };
        while let Ok(Ok(batch)) = timeout(2 * ATTEMPT_TIMEOUT, stream.next_events()).await {
            for kv in batch.into_iter().filter_map(|event| event.kv) {
                next = kv.mod_revision + 1;
                events.push((text(&kv.key), kv.mod_revision));
            }
        }
    }
    events
}

async fn renew(mut members: Members, shared: Arc<Shared>, lease: i64) -> u64 {
    let mut count = 0;
    while shared.is_running() {
        assert_eq!(
            members.call(|client| async move { client.renew(lease).await }).await,
            LEASE_TTL,
            "the lease is lost"
        );
        count += 1;
        sleep(ATTEMPT_TIMEOUT).await;
    }
    count
}

/// Takes and releases the lock. Both transactions are harmless if they are repeated or late.
async fn contend(mut members: Members, shared: Arc<Shared>, name: &str, lease: i64) -> u64 {
    let if_created_at = |revision, op| pb::TxnRequest {
        compare: vec![pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key: LOCK.into(),
            target_union: Some(TargetUnion::CreateRevision(revision)),
            ..Default::default()
        }],
        success: vec![op],
        failure: Vec::new(),
    };
    let mut take = put_op(LOCK, name);
    if let Some(pb::request_op::Request::RequestPut(put)) = &mut take.request {
        put.lease = lease;
    }
    let delete = pb::DeleteRangeRequest { key: LOCK.into(), ..Default::default() };
    let release = pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) };
    let mut count = 0;
    while shared.is_running() {
        let txn = &if_created_at(0, take.clone());
        members.call(|client| async move { client.txn(txn.clone()).await }).await;
        let lock = members.call(|client| async move { client.read(LOCK).await }).await.kvs.pop();
        let Some(lock) = lock.filter(|lock| lock.value == name) else { continue };
        assert!(!shared.is_locked.swap(true, Ordering::SeqCst), "the lock has two holders");
        sleep(5 * PACE).await;
        shared.is_locked.store(false, Ordering::SeqCst);
        count += 1;
        let txn = &if_created_at(lock.create_revision, release.clone());
        members.call(|client| async move { client.txn(txn.clone()).await }).await;
        // This lets the other contender have a turn.
        sleep(3 * PACE).await;
    }
    count
}
