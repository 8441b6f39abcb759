//! Sends each operation to both servers and compares the responses. Stops at the first difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use cairn_client::proto::etcdserverpb::{self as pb, WatchCreateRequest, watch_request::RequestUnion};
use cairn_client::proto::mvccpb::Event;
use cairn_e2e::comparison::defects::{self, Release};
use cairn_e2e::comparison::generate::Facts;
use cairn_e2e::comparison::{Client, Message};
use cairn_harness::client::revision;
use cairn_harness::{Cluster, Error, Result, diff};
use pb::response_op::Response;
use tonic::Code;

use super::ops::Op;
use super::unspecified::{self, header};
use super::watches::{Item, Stream};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How many of the last operations a failure shows.
const SHOWN_OPS_MAX: usize = 50;
/// The maximum number of concurrent watchers.
const WATCHERS_MAX: usize = 40;
/// The ID of the watcher that watches all keys for the whole run.
const SENTINEL: i64 = 0;
const DELETE: i32 = 1;

type Reply<T> = std::result::Result<T, (Code, String)>;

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
pub(super) struct Run {
    /// The clients of etcd and of our server.
    clients: [Client; 2],
    streams: [Stream; 2],
    release: Release,
    facts: Facts,
    /// The revisions that contain a tombstone; see the defect `compacted-tombstone`.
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
    pub(super) succeeded: BTreeMap<&'static str, u64>,
}

impl Run {
    pub(super) async fn new(servers: &[Cluster; 2], release: Release) -> Result<Self> {
        let clients = servers.each_ref().map(|server| Client::new(&server.client_url(0), REQUEST_TIMEOUT));
        let mut run = Run {
            streams: clients.each_ref().map(|client| Stream::open(client.channel.clone())),
            clients,
            release,
            facts: Facts { revision: 1, ..Facts::default() },
            deletions: BTreeSet::new(),
            hash_comparable: true,
            watchers: BTreeMap::new(),
            retired: BTreeSet::new(),
            history: Vec::new(),
            barriers: 0,
            last_explicit_watch_id: 1_000,
            succeeded: BTreeMap::new(),
        };
        let (key, range_end) = ("\0".into(), "\0".into());
        run.watch(WatchCreateRequest {
            key,
            range_end,
            start_revision: 1,
            prev_kv: true,
            ..Default::default()
        })
        .await?;
        Ok(run)
    }

    /// Applies the operations, and then compares all outstanding watch events. An error lists the last operations.
    pub(super) async fn play(&mut self, ops: &[Op]) -> Result<()> {
        let mut played = Vec::new();
        let play = async {
            for op in ops {
                let request = op.request(&self.facts);
                played.push((op.kind, request.clone()));
                match (op.kind, request) {
                    (_, Some(request)) => self.apply(op, request).await?,
                    ("cancel", _) => self.cancel(op).await?,
                    ("progress", _) => self.progress().await?,
                    _ => self.barrier().await?,
                }
            }
            self.barrier().await
        };
        let Err(error) = play.await else { return Ok(()) };
        let last = played.iter().zip(1..).skip(played.len().saturating_sub(SHOWN_OPS_MAX));
        Err(last.fold(error, |error, ((kind, request), number)| {
            error.with(format!(
                "{number}: {kind} {}",
                request.as_ref().map(Message::to_string).unwrap_or_default()
            ))
        }))
    }

    /// Makes the servers differ, to check that the comparison notices.
    pub(super) async fn put_on_our_side_only(&mut self, key: &str) {
        self.clients[1].must("Put", vec![("key", key.into())]).await.unwrap();
    }

    async fn apply(&mut self, op: &Op, request: Message) -> Result<()> {
        if defects::harm(&request, self.release, true, &self.facts).is_some() {
            return Ok(());
        }
        match op.kind {
            "Range" => self.range(&request).await?,
            "Put" => self.put(&request).await?,
            "DeleteRange" => {
                let normalise = |it: &mut pb::DeleteRangeResponse| header(&mut it.header);
                if let Some(response) = self.call(&request, normalise).await? {
                    self.wrote(revision(&response.header), response.deleted > 0);
                }
            }
            "Txn" => {
                let txn = request.typed();
                if let Some(response) = self.call(&request, |it| unspecified::txn(&txn, it)).await? {
                    let has_deleted = has_deleted(&response);
                    self.wrote(revision(&response.header), has_deleted);
                    if has_deleted && defects::may_recreate_key(&request) {
                        self.facts.recreations.insert(self.facts.revision);
                    }
                }
            }
            "Compact" => self.compact(&request).await?,
            "LeaseGrant" => {
                self.call(&request, |it: &mut pb::LeaseGrantResponse| header(&mut it.header)).await?;
            }
            "LeaseRevoke" => {
                let normalise = |it: &mut pb::LeaseRevokeResponse| header(&mut it.header);
                if let Some(response) = self.call(&request, normalise).await? {
                    let revision = revision(&response.header);
                    self.wrote(revision, revision > self.facts.revision);
                }
            }
            "LeaseTimeToLive" => self.time_to_live(&request).await?,
            "LeaseLeases" => {
                let normalise = |it: &mut pb::LeaseLeasesResponse| {
                    header(&mut it.header);
                    // Leases are listed by expiry time, so the order of leases that were granted together is
                    // unspecified.
                    it.leases.sort_by_key(|lease| lease.id);
                };
                self.call(&request, normalise).await?;
            }
            "HashKV" => self.hash(&request).await?,
            "Watch" if self.watchers.len() >= WATCHERS_MAX => self.cancel(op).await?,
            "Watch" => {
                let request = self.with_watch_id(request.typed());
                self.watch(request).await?;
            }
            kind => unreachable!("{kind} is not compared"),
        }
        Ok(())
    }

    /// Records the revision after a successful write on etcd.
    fn wrote(&mut self, revision: i64, deleted: bool) {
        self.facts.revision = self.facts.revision.max(revision);
        if deleted {
            self.deletions.insert(revision);
        }
    }

    /// Sends a request to both servers and compares their replies. Returns the response after a success.
    async fn call<T>(&mut self, request: &Message, normalise: impl Fn(&mut T)) -> Result<Option<T>>
    where
        T: prost::Message + Default + Debug + PartialEq,
    {
        let replies = self.send(request, normalise).await;
        self.compare(request, replies)
    }

    async fn send<T: prost::Message + Default>(
        &self,
        request: &Message,
        normalise: impl Fn(&mut T),
    ) -> [Reply<T>; 2] {
        let mut for_etcd = request.clone();
        defects::order_limited_ranges(&mut for_etcd);
        let (etcd, ours) =
            tokio::join!(self.clients[0].send_for(&for_etcd), self.clients[1].send_for(request));
        let mut replies = [etcd, ours].map(|reply| reply.map_err(|it| (it.code(), it.message().to_owned())));
        replies.iter_mut().flatten().for_each(normalise);
        replies
    }

    fn compare<T: Debug + PartialEq>(
        &mut self,
        request: &Message,
        replies: [Reply<T>; 2],
    ) -> Result<Option<T>> {
        self.check_same(request.method(), &replies)?;
        let [etcd, _] = replies;
        *self.succeeded.entry(request.method()).or_default() += u64::from(etcd.is_ok());
        Ok(etcd.ok())
    }

    fn check_same<T: Debug + PartialEq>(&self, what: &str, values: &[T]) -> Result<()> {
        if values[0] == values[1] {
            return Ok(());
        }
        let Facts { revision, compacted, .. } = self.facts;
        let title = format!(
            "the servers differ at revision {revision}, compacted at {compacted}: {what}; - etcd, + ours"
        );
        Err(Error::new(title).with(diff(&format!("{:#?}", values[0]), &format!("{:#?}", values[1]))))
    }

    async fn range(&mut self, request: &Message) -> Result<()> {
        let range = request.typed();
        let replies = self.send(request, |it| unspecified::range(&range, it)).await;
        let refused = Err((Code::InvalidArgument, "etcdserver: invalid sort option".to_owned()));
        if !(0..=2).contains(&range.sort_order) && replies[1] == refused {
            return Ok(()); // sort-option
        }
        self.compare(request, replies).map(drop)
    }

    async fn put(&mut self, request: &Message) -> Result<()> {
        if let Some(response) = self.call(request, |it: &mut pb::PutResponse| header(&mut it.header)).await? {
            self.wrote(revision(&response.header), false);
        }
        Ok(())
    }

    async fn time_to_live(&mut self, request: &Message) -> Result<()> {
        let normalise = |it: &mut pb::LeaseTimeToLiveResponse| {
            header(&mut it.header);
            // etcd returns the keys in hash table order.
            it.keys.sort();
        };
        let mut replies = self.send(request, normalise).await;
        if let [Ok(etcd), Ok(ours)] = &mut replies
            && (etcd.ttl - ours.ttl).abs() <= 2
            && etcd.ttl > 0
        {
            // The two servers granted the lease at slightly different times.
            ours.ttl = etcd.ttl;
        }
        self.compare(request, replies).map(drop)
    }

    async fn compact(&mut self, request: &Message) -> Result<()> {
        // Watchers must receive old events and previous values before the compaction removes them.
        self.barrier().await?;
        // A watcher that has received no new event may still be catching up. It would race with the
        // compaction, and either outcome would be correct.
        let behind: Vec<i64> =
            self.watchers.iter().filter(|(_, watcher)| !watcher.synced).map(|(id, _)| *id).collect();
        for id in behind {
            self.cancel_watcher(id).await?;
        }
        if self.call(request, |it: &mut pb::CompactionResponse| header(&mut it.header)).await?.is_some() {
            let revision = request.int("revision");
            let all = vec![("key", "\0".into()), ("range_end", "\0".into()), ("revision", revision.into())];
            let alive = self.clients[0].must("Range", all).await?.int("count");
            self.facts.compacted = revision;
            // hash-of-nothing, compacted-tombstone
            self.hash_comparable = alive > 0 && !self.deletions.contains(&revision);
        }
        Ok(())
    }

    async fn hash(&mut self, request: &Message) -> Result<()> {
        let revision = request.int("revision");
        let hashed = if revision == 0 { self.facts.revision } else { revision };
        // recreated-key
        let is_comparable = self.hash_comparable && !self.facts.recreations.contains(&hashed);
        let normalise = |it: &mut pb::HashKvResponse| {
            header(&mut it.header);
            it.hash_revision = 0; // hash-revision
            it.hash = if is_comparable { it.hash } else { 0 };
        };
        match self.send(request, normalise).await {
            [Err(_), Ok(_)] if revision == self.facts.compacted => Ok(()), // hash-at-compaction
            replies => self.compare(request, replies).map(drop),
        }
    }

    /// Makes a generated ID absolute: 1 is a new ID, and a higher number an earlier ID that may still be in use.
    fn with_watch_id(&mut self, mut request: WatchCreateRequest) -> WatchCreateRequest {
        if request.start_revision < 0 {
            // etcd 3.4.23 cancels such a watcher only after a compaction. A new ID identifies its responses.
            request.start_revision = if self.facts.compacted > 0 { request.start_revision } else { 0 };
            request.watch_id = 1;
        }
        if request.watch_id != 0 {
            self.last_explicit_watch_id += 1;
            let id = self.last_explicit_watch_id + 1 - request.watch_id;
            request.watch_id = if self.retired.contains(&id) { 0 } else { id };
        }
        request
    }

    async fn watch(&mut self, request: WatchCreateRequest) -> Result<()> {
        if request.start_revision < 0 {
            return self.watch_from_negative_revision(request).await;
        }
        for stream in &self.streams {
            stream.send(RequestUnion::CreateRequest(request.clone())).await;
        }
        let mut created = Vec::new();
        for stream in &mut self.streams {
            stream.wait_until(|log| !log.created.is_empty()).await;
            created.push(stream.log(|log| std::mem::take(&mut log.created)));
        }
        self.check_same("watch creation", &created)?;
        let Some(created) = created[0].first().filter(|created| !created.canceled) else { return Ok(()) };
        *self.succeeded.entry("Watch").or_default() += 1;
        let start = request.start_revision;
        let watcher = Watcher {
            from: if start == 0 { created.revision + 1 } else { start },
            seen: 0,
            cancel_expected: start > 0 && start < self.facts.compacted,
            created_at: created.revision,
            synced: start == 0 || start > created.revision,
            request,
        };
        self.watchers.insert(created.watch_id, watcher);
        Ok(())
    }

    /// Defect `watch-negative-revision`: both servers must cancel the watcher, but their responses may
    /// differ.
    async fn watch_from_negative_revision(&mut self, request: WatchCreateRequest) -> Result<()> {
        let id = request.watch_id;
        let mut ends = Vec::new();
        for stream in &mut self.streams {
            stream.send(RequestUnion::CreateRequest(request.clone())).await;
            let refused = |created: &super::watches::Created| created.canceled;
            let ended = stream.wait_until(|log| log.created.iter().any(refused) || log.canceled(id)).await;
            stream.log(|log| {
                log.created.clear();
                log.items.remove(&id);
            });
            ends.push(ended);
        }
        self.retired.insert(id);
        self.check_same("cancellation of a watch from a negative revision", &ends)
    }

    async fn cancel(&mut self, op: &Op) -> Result<()> {
        self.barrier().await?;
        let ids: Vec<i64> = self.watchers.keys().copied().filter(|id| *id != SENTINEL).collect();
        if ids.is_empty() {
            return Ok(());
        }
        self.cancel_watcher(ids[op.seed as usize % ids.len()]).await
    }

    /// Cancels a watcher. A barrier must precede this, so that no event is in flight.
    async fn cancel_watcher(&mut self, id: i64) -> Result<()> {
        self.watchers.remove(&id);
        let mut items = Vec::new();
        for stream in &mut self.streams {
            stream.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id })).await;
            stream.wait_until(|log| log.canceled(id)).await;
            items.push(stream.log(|log| log.items.remove(&id)));
        }
        *self.succeeded.entry("cancel").or_default() += 1;
        self.check_same("watch cancellation", &items)
    }

    /// Defect `progress-unsynced`: after a barrier every watcher is synced, so both servers must report
    /// the current revision.
    async fn progress(&mut self) -> Result<()> {
        self.barrier().await?;
        let now = self.facts.revision;
        if self.watchers.values().any(|watcher| watcher.request.start_revision > now) {
            return Ok(()); // progress-future
        }
        let mut revisions = Vec::new();
        for stream in &mut self.streams {
            stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
            stream.wait_until(|log| !log.progress.is_empty()).await;
            revisions.push(stream.log(|log| std::mem::take(&mut log.progress)));
        }
        *self.succeeded.entry("progress").or_default() += 1;
        self.check_same("progress request", &revisions)
    }

    /// Waits until every watcher has received all its events from both servers, and compares the events.
    async fn barrier(&mut self) -> Result<()> {
        self.barriers += 1;
        let (key, value) = ("~barrier", self.barriers.to_string());
        self.put(&Message::request("Put", vec![("key", key.into()), ("value", value.as_str().into())]))
            .await?;
        let arrived = |item: &Item| match item {
            Item::Event(event) => event.kv.as_ref().is_some_and(|kv| kv.key == key && kv.value == value),
            Item::Canceled { .. } => false,
        };
        for stream in &mut self.streams {
            stream
                .wait_until(|log| {
                    // The barrier's put is the latest write.
                    log.items.get(&SENTINEL).and_then(|items| items.last()).is_some_and(arrived)
                })
                .await;
        }
        let new_events = self.streams[0].log(|log| log.items.get(&SENTINEL).cloned().unwrap_or_default());
        self.history.extend(new_events.into_iter().filter_map(|item| match item {
            Item::Event(event) => Some(event),
            Item::Canceled { .. } => None,
        }));
        let ids: Vec<i64> = self.watchers.keys().copied().collect();
        for id in ids {
            self.check_watcher(id).await?;
        }
        for (name, stream) in ["etcd", "our server"].iter().zip(&self.streams) {
            let violations = stream.log(|log| std::mem::take(&mut log.violations));
            if !violations.is_empty() {
                return Err(Error::new(format!("{name}: {violations:?}")));
            }
        }
        Ok(())
    }

    async fn check_watcher(&mut self, id: i64) -> Result<()> {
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
        for stream in &mut self.streams {
            stream
                .wait_until(|log| {
                    log.canceled(id) || {
                        let received = log.items.get(&id).into_iter().flatten();
                        let extra =
                            received.filter(|item| may_be_compacted(&watcher, item, &self.deletions)).count();
                        log.events(id) - extra >= expected
                    }
                })
                .await;
            let mut received = stream.log(|log| log.items.remove(&id)).unwrap_or_default();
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
        self.check_same(&what, &items)?;
        if items[0].len() == expected {
            Ok(())
        } else {
            Err(Error::new(format!("{} {what}", items[0].len())))
        }
    }
}

/// Returns whether the executed branches of a transaction deleted a key.
fn has_deleted(response: &pb::TxnResponse) -> bool {
    response.responses.iter().any(|response| match &response.response {
        Some(Response::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(Response::ResponseTxn(response)) => has_deleted(response),
        _ => false,
    })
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

/// Defect `compacted-tombstone`: etcd may have compacted a deletion at exactly the watcher's start
/// revision.
fn may_be_compacted(watcher: &Watcher, item: &Item, deletions: &BTreeSet<i64>) -> bool {
    let Item::Event(event) = item else { return false };
    event.r#type == DELETE
        && watcher.request.start_revision > 0
        && deletions.contains(&watcher.request.start_revision)
        && event.kv.as_ref().is_some_and(|kv| kv.mod_revision == watcher.request.start_revision)
}
