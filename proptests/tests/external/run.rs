//! Sends each operation to both servers and compares the responses. Panics at the first difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::{
    CompactionRequest, HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, WatchCancelRequest,
    WatchCreateRequest, WatchProgressRequest, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_request::RequestUnion,
};
use cairn_client::proto::mvccpb::Event;
use cairn_harness::{Cluster, diff, grpc};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::exceptions;
use crate::ops::{Op, Revisions};
use crate::watches::{Item, Stream};

/// The maximum number of concurrent watchers.
const WATCHERS_MAX: usize = 40;
/// The ID of the watcher that watches all keys for the whole run.
const SENTINEL: i64 = 0;
const DELETE: i32 = 1;

type Reply<T> = Result<T, (Code, String)>;

struct Client {
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    watches: Stream,
}

impl Client {
    async fn connect(url: &str) -> Client {
        let channel = grpc::connect(url).await.unwrap();
        Client {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            watches: Stream::open(channel).await,
        }
    }
}

#[derive(Clone, Debug)]
struct Watcher {
    request: WatchCreateRequest,
    /// The first revision whose events the watcher receives.
    from: i64,
    /// How many events of the history the watcher has been checked against.
    seen: usize,
    cancel_expected: bool,
    /// The current revision when the watcher was created.
    created_at: i64,
    /// Whether the watcher is known to have caught up, because it has received an event newer than itself.
    synced: bool,
}

/// A comparison of two servers.
pub(crate) struct Run<'a> {
    etcd: Client,
    ours: Client,
    /// Our server, whose log is shown after a difference.
    our_server: &'a Cluster,
    at: Revisions,
    /// The revisions that contain a tombstone; see the exception `compacted-tombstone`.
    deletions: BTreeSet<i64>,
    hash_comparable: bool,
    watchers: BTreeMap<i64, Watcher>,
    /// The IDs of watchers that a server canceled. It is unspecified whether they can be reused.
    retired: BTreeSet<i64>,
    /// Every event that the sentinel watcher received from etcd.
    history: Vec<Event>,
    barriers: u64,
    last_explicit_watch_id: i64,
    /// How many operations of each kind succeeded on etcd.
    pub(crate) succeeded: BTreeMap<&'static str, u64>,
    /// The number of the current operation, counted from 1.
    number: usize,
}

async fn both<T>(
    etcd: impl Future<Output = Result<Response<T>, Status>>,
    ours: impl Future<Output = Result<Response<T>, Status>>,
) -> (Reply<T>, Reply<T>) {
    let reply = |result: Result<Response<T>, Status>| {
        result.map(Response::into_inner).map_err(|status| (status.code(), status.message().to_owned()))
    };
    let limit = Duration::from_secs(30);
    let timeout = || Err(Status::deadline_exceeded("no response within the test's timeout"));
    let (etcd, ours) = tokio::join!(tokio::time::timeout(limit, etcd), tokio::time::timeout(limit, ours));
    (reply(etcd.unwrap_or_else(|_| timeout())), reply(ours.unwrap_or_else(|_| timeout())))
}

impl<'a> Run<'a> {
    pub(crate) async fn new(etcd: &Cluster, ours: &'a Cluster) -> Self {
        let mut run = Run {
            etcd: Client::connect(&etcd.client_url(0)).await,
            ours: Client::connect(&ours.client_url(0)).await,
            our_server: ours,
            at: Revisions { current: 1, compacted: 0 },
            deletions: BTreeSet::new(),
            hash_comparable: true,
            watchers: BTreeMap::new(),
            retired: BTreeSet::new(),
            history: Vec::new(),
            barriers: 0,
            last_explicit_watch_id: 1_000,
            succeeded: BTreeMap::new(),
            number: 0,
        };
        let everything = Bytes::from_static(b"\0");
        let sentinel = WatchCreateRequest {
            key: everything.clone(),
            range_end: everything,
            start_revision: 1,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        run.watch(sentinel).await;
        run
    }

    /// Applies the operations, and then compares all outstanding watch events.
    pub(crate) async fn play(&mut self, ops: &[Op]) {
        for op in ops {
            self.number += 1;
            self.apply(op.clone()).await;
        }
        self.barrier().await;
    }

    /// Makes the servers differ, to check that the comparison notices.
    pub(crate) async fn put_on_our_side_only(&mut self, key: &'static str) {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        self.ours.kv.put(put).await.unwrap();
    }

    async fn apply(&mut self, op: Op) {
        match op {
            Op::Range(range) => self.range(range.resolve(self.at)).await,
            Op::Put(request) => self.put(request).await,
            Op::Delete(request) => {
                let (mut etcd, mut ours) =
                    both(self.etcd.kv.delete_range(request.clone()), self.ours.kv.delete_range(request))
                        .await;
                for reply in [&mut etcd, &mut ours].into_iter().flatten() {
                    exceptions::header(&mut reply.header);
                }
                if let Ok(response) = &etcd {
                    let revision = response.header.as_ref().map_or(0, |header| header.revision);
                    self.wrote(revision, response.deleted > 0);
                }
                self.compare("delete", etcd, ours);
            }
            Op::Txn(txn) => {
                let request = txn.resolve(self.at);
                let (mut etcd, mut ours) = both(
                    self.etcd.kv.txn(exceptions::txn_for_etcd(&request)),
                    self.ours.kv.txn(request.clone()),
                )
                .await;
                for reply in [&mut etcd, &mut ours].into_iter().flatten() {
                    exceptions::txn(&request, reply);
                }
                if let Ok(response) = &etcd {
                    let revision = response.header.as_ref().map_or(0, |header| header.revision);
                    self.wrote(revision, exceptions::txn_deleted(response));
                }
                self.compare("txn", etcd, ours);
            }
            Op::Compact { revision, physical } => {
                self.compact(CompactionRequest { revision: revision.resolve(self.at), physical }).await;
            }
            Op::Grant { id, ttl } => {
                let request = LeaseGrantRequest { id, ttl };
                let (mut etcd, mut ours) =
                    both(self.etcd.lease.lease_grant(request), self.ours.lease.lease_grant(request)).await;
                for reply in [&mut etcd, &mut ours].into_iter().flatten() {
                    exceptions::header(&mut reply.header);
                }
                self.compare("grant", etcd, ours);
            }
            Op::Revoke(id) => {
                let request = LeaseRevokeRequest { id };
                let (mut etcd, mut ours) =
                    both(self.etcd.lease.lease_revoke(request), self.ours.lease.lease_revoke(request)).await;
                for reply in [&mut etcd, &mut ours].into_iter().flatten() {
                    exceptions::header(&mut reply.header);
                }
                if let Ok(response) = &etcd {
                    let revision = response.header.as_ref().map_or(0, |header| header.revision);
                    self.wrote(revision, revision > self.at.current);
                }
                self.compare("revoke", etcd, ours);
            }
            Op::TimeToLive { id, keys } => {
                let request = LeaseTimeToLiveRequest { id, keys };
                let (mut etcd, mut ours) = both(
                    self.etcd.lease.lease_time_to_live(request),
                    self.ours.lease.lease_time_to_live(request),
                )
                .await;
                for reply in [&mut etcd, &mut ours].into_iter().flatten() {
                    exceptions::header(&mut reply.header);
                    // etcd returns the keys in hash table order.
                    reply.keys.sort();
                }
                if let (Ok(etcd), Ok(ours)) = (&etcd, &mut ours)
                    && (etcd.ttl - ours.ttl).abs() <= 2
                    && etcd.ttl > 0
                {
                    // The two servers granted the lease at slightly different times.
                    ours.ttl = etcd.ttl;
                }
                self.compare("time to live", etcd, ours);
            }
            Op::Leases => {
                let request = LeaseLeasesRequest {};
                let (mut etcd, mut ours) =
                    both(self.etcd.lease.lease_leases(request), self.ours.lease.lease_leases(request)).await;
                for reply in [&mut etcd, &mut ours].into_iter().flatten() {
                    exceptions::header(&mut reply.header);
                    // Leases are listed by expiry time, so the order of leases that were granted together is
                    // unspecified.
                    reply.leases.sort_by_key(|lease| lease.id);
                }
                self.compare("leases", etcd, ours);
            }
            Op::HashKv(revision) => self.hash(revision.resolve(self.at)).await,
            Op::Watch(_) if self.watchers.len() >= WATCHERS_MAX => self.cancel(self.number).await,
            Op::Watch(watch) => {
                let mut request = watch.resolve(self.at, &mut self.last_explicit_watch_id);
                if self.retired.contains(&request.watch_id) {
                    request.watch_id = 0;
                }
                self.watch(request).await;
            }
            Op::Cancel(position) => self.cancel(position).await,
            Op::Barrier => self.barrier().await,
            Op::Progress => self.progress().await,
        }
    }

    /// Records the revision after a successful write on etcd.
    fn wrote(&mut self, revision: i64, deleted: bool) {
        self.at.current = self.at.current.max(revision);
        if deleted {
            self.deletions.insert(revision);
        }
    }

    fn compare<T: Debug + PartialEq>(&mut self, kind: &'static str, etcd: Reply<T>, ours: Reply<T>) {
        if etcd.is_ok() {
            *self.succeeded.entry(kind).or_default() += 1;
        }
        self.assert_same(kind, &etcd, &ours);
    }

    fn assert_same<T: Debug + PartialEq>(&self, what: &str, etcd: &T, ours: &T) {
        assert!(
            etcd == ours,
            "the servers differ at operation {}: {what} ({:?}); - etcd, + ours\n{}\n{}",
            self.number,
            self.at,
            diff(&format!("{etcd:#?}"), &format!("{ours:#?}")),
            self.our_server.log_tails(),
        );
    }

    async fn range(&mut self, request: RangeRequest) {
        let (mut etcd, mut ours) = both(
            self.etcd.kv.range(exceptions::range_for_etcd(&request)),
            self.ours.kv.range(request.clone()),
        )
        .await;
        for reply in [&mut etcd, &mut ours].into_iter().flatten() {
            exceptions::range(&request, reply);
        }
        let refused = (Code::InvalidArgument, "etcdserver: invalid sort option".to_owned());
        if exceptions::invalid_sort(&request) && ours.as_ref().err() == Some(&refused) {
            return;
        }
        self.compare("range", etcd, ours);
    }

    async fn put(&mut self, request: PutRequest) {
        let (mut etcd, mut ours) = both(self.etcd.kv.put(request.clone()), self.ours.kv.put(request)).await;
        for reply in [&mut etcd, &mut ours].into_iter().flatten() {
            exceptions::header(&mut reply.header);
        }
        if let Ok(response) = &etcd {
            self.wrote(response.header.as_ref().map_or(0, |header| header.revision), false);
        }
        self.compare("put", etcd, ours);
    }

    async fn compact(&mut self, request: CompactionRequest) {
        // Watchers must receive old events and previous values before the compaction removes them.
        self.barrier().await;
        // A watcher that has received no new event may still be catching up. It would race with the
        // compaction, and either outcome would be correct.
        let behind: Vec<i64> =
            self.watchers.iter().filter(|(_, watcher)| !watcher.synced).map(|(id, _)| *id).collect();
        for id in behind {
            self.cancel_watcher(id).await;
        }
        let (mut etcd, mut ours) = both(self.etcd.kv.compact(request), self.ours.kv.compact(request)).await;
        for reply in [&mut etcd, &mut ours].into_iter().flatten() {
            exceptions::header(&mut reply.header);
        }
        if etcd.is_ok() {
            self.at.compacted = request.revision;
            let everything = Bytes::from_static(b"\0");
            let alive = RangeRequest {
                key: everything.clone(),
                range_end: everything,
                revision: request.revision,
                count_only: true,
                ..RangeRequest::default()
            };
            let alive = self.etcd.kv.range(alive).await.map_or(0, |response| response.into_inner().count);
            self.hash_comparable = alive > 0 && !self.deletions.contains(&request.revision);
        }
        self.compare("compact", etcd, ours);
    }

    async fn hash(&mut self, revision: i64) {
        let request = HashKvRequest { revision };
        let (mut etcd, mut ours) =
            both(self.etcd.maintenance.hash_kv(request), self.ours.maintenance.hash_kv(request)).await;
        for reply in [&mut etcd, &mut ours].into_iter().flatten() {
            exceptions::header(&mut reply.header);
            self.normalise_hash(reply);
        }
        if revision == self.at.compacted && etcd.is_err() && ours.is_ok() {
            return; // hash-at-compaction
        }
        self.compare("hash", etcd, ours);
    }

    /// Exceptions `hash-revision`, `compacted-tombstone` and `hash-of-nothing`.
    fn normalise_hash(&self, reply: &mut HashKvResponse) {
        reply.hash_revision = 0;
        if !self.hash_comparable {
            reply.hash = 0;
        }
    }

    async fn watch(&mut self, request: WatchCreateRequest) {
        if request.start_revision < 0 {
            return self.watch_from_negative_revision(request).await;
        }
        self.etcd.watches.send(RequestUnion::CreateRequest(request.clone())).await;
        self.ours.watches.send(RequestUnion::CreateRequest(request.clone())).await;
        let mut created = Vec::new();
        for client in [&mut self.etcd, &mut self.ours] {
            client.watches.wait_until(|log| !log.created.is_empty()).await;
            created.push(client.watches.log(|log| std::mem::take(&mut log.created)));
        }
        self.assert_same("watch creation", &created[0], &created[1]);
        let Some(created) = created[0].first().filter(|created| !created.canceled) else { return };
        *self.succeeded.entry("watch").or_default() += 1;
        let start = request.start_revision;
        let watcher = Watcher {
            from: if start == 0 { created.revision + 1 } else { start },
            seen: 0,
            cancel_expected: start > 0 && start < self.at.compacted,
            created_at: created.revision,
            synced: start == 0 || start > created.revision,
            request,
        };
        self.watchers.insert(created.watch_id, watcher);
    }

    /// Exception `watch-negative-revision`: both servers must cancel the watcher, but their responses may
    /// differ.
    async fn watch_from_negative_revision(&mut self, request: WatchCreateRequest) {
        let id = request.watch_id;
        let mut ends = Vec::new();
        for client in [&mut self.etcd, &mut self.ours] {
            client.watches.send(RequestUnion::CreateRequest(request.clone())).await;
            let refused = |created: &crate::watches::Created| created.canceled;
            let ended =
                client.watches.wait_until(|log| log.created.iter().any(refused) || log.canceled(id)).await;
            client.watches.log(|log| {
                log.created.clear();
                log.items.remove(&id);
            });
            ends.push(ended);
        }
        self.retired.insert(id);
        self.assert_same("cancellation of a watch from a negative revision", &ends[0], &ends[1]);
    }

    async fn cancel(&mut self, position: usize) {
        self.barrier().await;
        let ids: Vec<i64> = self.watchers.keys().copied().filter(|id| *id != SENTINEL).collect();
        if ids.is_empty() {
            return;
        }
        self.cancel_watcher(ids[position % ids.len()]).await;
    }

    /// Cancels a watcher. A barrier must precede this, so that no event is in flight.
    async fn cancel_watcher(&mut self, id: i64) {
        self.watchers.remove(&id);
        let mut items = Vec::new();
        for client in [&mut self.etcd, &mut self.ours] {
            client.watches.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })).await;
            client.watches.wait_until(|log| log.canceled(id)).await;
            items.push(client.watches.log(|log| log.items.remove(&id)));
        }
        *self.succeeded.entry("cancel").or_default() += 1;
        self.assert_same("watch cancellation", &items[0], &items[1]);
    }

    /// Exception `progress-unsynced`: after a barrier every watcher is synced, so both servers must report
    /// the current revision.
    async fn progress(&mut self) {
        self.barrier().await;
        let now = self.at.current;
        if self.watchers.values().any(|watcher| watcher.request.start_revision > now) {
            return; // progress-future
        }
        let mut revisions = Vec::new();
        for client in [&mut self.etcd, &mut self.ours] {
            client.watches.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
            client.watches.wait_until(|log| !log.progress.is_empty()).await;
            revisions.push(client.watches.log(|log| std::mem::take(&mut log.progress)));
        }
        *self.succeeded.entry("progress").or_default() += 1;
        self.assert_same("progress request", &revisions[0], &revisions[1]);
    }

    /// Waits until every watcher has received all its events from both servers, and compares the events.
    async fn barrier(&mut self) {
        self.barriers += 1;
        let value = Bytes::from(self.barriers.to_string());
        let key = Bytes::from_static(b"~barrier");
        self.put(PutRequest { key: key.clone(), value: value.clone(), ..PutRequest::default() }).await;
        let arrived = |item: &Item| match item {
            Item::Event(event) => event.kv.as_ref().is_some_and(|kv| kv.key == key && kv.value == value),
            Item::Canceled { .. } => false,
        };
        for client in [&mut self.etcd, &mut self.ours] {
            client
                .watches
                .wait_until(|log| {
                    // The barrier's put is the latest write.
                    log.items.get(&SENTINEL).and_then(|items| items.last()).is_some_and(arrived)
                })
                .await;
        }
        let new_events = self.etcd.watches.log(|log| log.items.get(&SENTINEL).cloned().unwrap_or_default());
        self.history.extend(new_events.into_iter().filter_map(|item| match item {
            Item::Event(event) => Some(event),
            Item::Canceled { .. } => None,
        }));
        let ids: Vec<i64> = self.watchers.keys().copied().collect();
        for id in ids {
            self.check_watcher(id).await;
        }
        for (name, client) in [("etcd", &self.etcd), ("our server", &self.ours)] {
            let violations = client.watches.log(|log| std::mem::take(&mut log.violations));
            assert!(violations.is_empty(), "operation {}: {name}: {violations:?}", self.number);
        }
    }

    async fn check_watcher(&mut self, id: i64) {
        let watcher = self.watchers.get_mut(&id).expect("the watcher exists");
        let expected = if watcher.cancel_expected {
            1
        } else {
            let new_events = &self.history[watcher.seen..];
            new_events.iter().filter(|event| matches_event(watcher, event, &self.deletions)).count()
        };
        watcher.seen = self.history.len();
        let watcher = watcher.clone();
        let mut items = Vec::new();
        for client in [&mut self.etcd, &mut self.ours] {
            client
                .watches
                .wait_until(|log| {
                    log.canceled(id) || {
                        let received = log.items.get(&id).into_iter().flatten();
                        let extra =
                            received.filter(|item| may_be_compacted(&watcher, item, &self.deletions)).count();
                        log.events(id) - extra >= expected
                    }
                })
                .await;
            let mut received = client.watches.log(|log| log.items.remove(&id)).unwrap_or_default();
            received.retain(|item| !may_be_compacted(&watcher, item, &self.deletions));
            items.push(received);
        }
        let newest = items[0].iter().rev().find_map(|item| match item {
            Item::Event(event) => event.kv.as_ref().map(|kv| kv.mod_revision),
            Item::Canceled { .. } => None,
        });
        if newest.is_some_and(|newest| newest > watcher.created_at)
            && let Some(watcher) = self.watchers.get_mut(&id)
        {
            watcher.synced = true;
        }
        if matches!(items[0].last(), Some(Item::Canceled { .. })) {
            self.watchers.remove(&id);
            self.retired.insert(id);
        }
        let what = format!("events of watcher {id} ({expected} expected), created by {:?}", watcher.request);
        self.assert_same(&what, &items[0], &items[1]);
        assert_eq!(items[0].len(), expected, "operation {}: {what}", self.number);
    }
}

/// Returns whether an event matches a watcher's range, start revision and filters.
fn matches_event(watcher: &Watcher, event: &Event, deletions: &BTreeSet<i64>) -> bool {
    let Some(kv) = &event.kv else { return false };
    // An empty key means the smallest key.
    let key: &[u8] = if watcher.request.key.is_empty() { b"\0" } else { &watcher.request.key };
    let end: &[u8] = &watcher.request.range_end;
    let inside = match end {
        [] => kv.key == key,
        [0] => *kv.key >= *key,
        end => *kv.key >= *key && *kv.key < *end,
    };
    inside
        && kv.mod_revision >= watcher.from
        && !watcher.request.filters.contains(&event.r#type)
        && !may_be_compacted(watcher, &Item::Event(event.clone()), deletions)
}

/// Exception `compacted-tombstone`: etcd may have compacted a deletion at exactly the watcher's start
/// revision.
fn may_be_compacted(watcher: &Watcher, item: &Item, deletions: &BTreeSet<i64>) -> bool {
    let Item::Event(event) = item else { return false };
    event.r#type == DELETE
        && watcher.request.start_revision > 0
        && deletions.contains(&watcher.request.start_revision)
        && event.kv.as_ref().is_some_and(|kv| kv.mod_revision == watcher.request.start_revision)
}
