//! A fake member: a map of keys with revisions, a history, and watchers. It implements enough of etcd's
//! semantics for locks and elections; tests supply the responses to other requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::*;
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use cairn_core::types::{Event, EventKind, KeyRange, KeyValue, LeaseId, MemberId, Term};
use tokio::sync::{mpsc, watch};

use crate::dispatch::handle::{Call, Handle, MemberStatus, Responder, StreamId};
use crate::respond::reply::Reply;

/// Bounds every wait, so that a broken test fails instead of hanging.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct State {
    pub(super) revision: i64,
    pub(super) keys: BTreeMap<Bytes, KeyValue>,
    pub(super) leases: BTreeSet<LeaseId>,
    pub(super) requests: Vec<Request>,
    pub(super) fail: Option<Error>,
    /// The error for all requests of clients.
    pub(super) denial: Option<Error>,
    pub(super) next_response: Option<ResponseBody>,
    /// The keys that disappear right after the next request.
    pub(super) vanishing: Vec<&'static str>,
    pub(super) streams: BTreeMap<StreamId, mpsc::UnboundedSender<WatchBatch>>,
    pub(super) watchers: BTreeMap<(StreamId, i64), WatchCreateRequest>,
    pub(super) credits: u32,
    pub(super) progress: u32,
    /// The responders of ignored requests; `Some` while the member is muted.
    muted: Option<Vec<Responder>>,
    history: Vec<(i64, Event)>,
}

pub(super) struct FakeMember {
    pub(super) state: Mutex<State>,
    calls: watch::Sender<u64>,
}

impl Default for FakeMember {
    fn default() -> Self {
        let state = State { revision: 1, ..State::default() };
        Self { state: Mutex::new(state), calls: watch::channel(0).0 }
    }
}

impl FakeMember {
    pub(super) fn handle(self: &Arc<Self>, status: watch::Receiver<MemberStatus>) -> Handle {
        let member = self.clone();
        let submit = move |call| {
            member.state.lock().unwrap().handle(call);
            member.calls.send_modify(|calls| *calls += 1);
            Ok(())
        };
        Handle::new(Arc::new(submit), status)
    }

    /// Waits until `reached` is true, checking after each call.
    pub(super) async fn until(&self, reached: impl Fn(&State) -> bool) {
        let mut calls = self.calls.subscribe();
        let reached = calls.wait_for(|_| reached(&self.state.lock().unwrap()));
        tokio::time::timeout(WAIT_TIMEOUT, reached).await.expect("the state is reached in time").unwrap();
    }

    /// Responds to the next request with `body`.
    pub(super) fn respond_with(&self, body: ResponseBody) {
        self.state.lock().unwrap().next_response = Some(body);
    }

    /// Fails the next request.
    pub(super) fn fail(&self, error: Error) {
        self.state.lock().unwrap().fail = Some(error);
    }

    /// Ignores all further requests.
    pub(super) fn mute(&self) {
        self.state.lock().unwrap().muted = Some(Vec::new());
    }

    pub(super) fn last_request(&self) -> Request {
        self.state.lock().unwrap().requests.last().unwrap().clone()
    }

    pub(super) fn put(&self, key: &str, value: &str) {
        self.state.lock().unwrap().put(PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        });
    }

    pub(super) fn delete(&self, key: &str) {
        self.state.lock().unwrap().delete(&KeyRange::Single(key.to_owned().into()));
    }

    pub(super) fn keys(&self) -> Vec<String> {
        let state = self.state.lock().unwrap();
        state.keys.keys().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }

    pub(super) fn read(&self, request: &RangeRequest) -> RangeResponse {
        self.state.lock().unwrap().read(request)
    }
}

/// Returns a view that has the fake member's revision, but not its keys.
fn view_at(revision: i64) -> StoreView {
    let backend = std::sync::Arc::new(cairn_core::backend::mem::MemBackend::new());
    let mut store = cairn_core::mvcc::Store::open(backend).expect("an empty backend opens");
    while store.revision() < revision {
        store.put(&PutRequest { key: "other".into(), ..PutRequest::default() }, &|_| false).unwrap();
    }
    store.view()
}

impl State {
    fn handle(&mut self, call: Call) {
        match call {
            Call::Request { caller, request, reply, .. } => {
                self.requests.push(request.clone());
                if let Some(muted) = &mut self.muted {
                    return muted.push(reply);
                }
                let denial = self.denial.clone().filter(|_| caller != Caller::Internal);
                let body = match (denial.or_else(|| self.fail.take()), self.next_response.take()) {
                    (Some(error), _) => Err(error),
                    (None, Some(body)) => Ok(body),
                    (None, None) => self.perform(request),
                };
                let header = Header {
                    cluster_id: 11,
                    member_id: MemberId(22),
                    revision: self.revision,
                    raft_term: Term(3),
                };
                let result = body.map(|body| {
                    let view =
                        matches!(body, ResponseBody::Snapshot { .. }).then(|| view_at(header.revision));
                    Reply { response: Response { header, body }, view: view.map(Box::new), large: None }
                });
                let _ = reply.send(result.into());
                for key in std::mem::take(&mut self.vanishing) {
                    self.delete(&KeyRange::Single(key.into()));
                }
            }
            Call::WatchOpen { stream, out, .. } => {
                self.streams.insert(stream, out);
            }
            Call::WatchCreate { stream, request, .. } => self.watch(stream, request),
            Call::WatchRefuse { error, .. } => panic!("authentication is off: {error}"),
            Call::WatchCancel { stream, watch_id } => {
                if self.watchers.remove(&(stream, watch_id)).is_some() {
                    let canceled = WatchResponse { watch_id, canceled: true, ..self.message() };
                    let _ = self.streams[&stream].send(canceled.into());
                }
            }
            Call::WatchProgress { stream } => {
                self.progress += 1;
                let _ = self.streams[&stream].send(WatchResponse { watch_id: -1, ..self.message() }.into());
            }
            Call::Abandoned(_) => {}
            Call::WatchCredit { responses, .. } => self.credits += responses,
            Call::WatchClose { stream } => {
                self.streams.remove(&stream);
                self.watchers.retain(|(of, _), _| *of != stream);
            }
        }
    }

    fn message(&self) -> WatchResponse {
        WatchResponse { revision: self.revision, ..WatchResponse::default() }
    }

    fn perform(&mut self, request: Request) -> Result<ResponseBody, Error> {
        Ok(match request {
            Request::Range(request) => ResponseBody::Range(self.read(&request)),
            Request::Put(request) => {
                self.check_lease(request.lease)?;
                let prev_kv = self.keys.get(&request.key).filter(|_| request.prev_kv).cloned();
                self.put(request);
                ResponseBody::Put(PutResponse { prev_kv })
            }
            Request::DeleteRange(request) => {
                if request.key.is_empty() {
                    return Err(Error::EmptyKey);
                }
                let deleted = self.delete(&request.range());
                ResponseBody::DeleteRange(DeleteRangeResponse { deleted, prev_kvs: Vec::new() })
            }
            Request::Txn(request) => ResponseBody::Txn(self.txn(request)?),
            Request::LeaseGrant { id, ttl } => {
                let id = if id == 0 { 0x7000 + self.leases.len() as i64 } else { id };
                self.leases.insert(id);
                ResponseBody::LeaseGrant { id, ttl }
            }
            Request::LeaseRevoke { id } => {
                self.check_lease(id)?;
                self.leases.remove(&id);
                let attached: Vec<_> = self.keys.values().filter(|kv| kv.lease == id).cloned().collect();
                for kv in attached {
                    self.delete(&KeyRange::Single(kv.key));
                }
                ResponseBody::LeaseRevoke
            }
            Request::LeaseKeepAlive { id } => {
                self.check_lease(id)?;
                ResponseBody::LeaseKeepAlive { id, ttl: 60 }
            }
            Request::Status => {
                ResponseBody::Status(StatusResponse { leader: MemberId(22), ..StatusResponse::default() })
            }
            Request::Snapshot => ResponseBody::Snapshot { view: 1 },
            Request::MemberList { linearizable: true } => ResponseBody::Members { members: Vec::new() },
            other => panic!("the test must supply the response to {other:?}"),
        })
    }

    fn check_lease(&self, id: LeaseId) -> Result<(), Error> {
        if id == 0 || self.leases.contains(&id) { Ok(()) } else { Err(Error::LeaseNotFound) }
    }

    fn read(&self, request: &RangeRequest) -> RangeResponse {
        let range = request.range();
        let mut kvs: Vec<_> = self.keys.values().filter(|kv| range.contains(&kv.key)).cloned().collect();
        let count = kvs.len() as i64;
        if request.max_create_revision > 0 {
            kvs.retain(|kv| kv.create_revision <= request.max_create_revision);
        }
        if request.sort_target == SortTarget::Create {
            kvs.sort_by_key(|kv| kv.create_revision);
        }
        if request.sort_order == SortOrder::Descend {
            kvs.reverse();
        }
        let more = request.limit > 0 && kvs.len() as i64 > request.limit;
        if more {
            kvs.truncate(request.limit as usize);
        }
        RangeResponse { kvs, more, count }
    }

    /// Supports only the comparisons that the recipes use.
    fn holds(&self, compare: &Compare) -> bool {
        let kv = self.keys.get(&compare.key).cloned().unwrap_or_default();
        match (compare.result, &compare.target) {
            (CompareResult::Equal, CompareTarget::Create(revision)) => kv.create_revision == *revision,
            (CompareResult::Equal, CompareTarget::Mod(revision)) => kv.mod_revision == *revision,
            (CompareResult::Greater, CompareTarget::Create(revision)) => {
                let mut keys = self.keys.range(compare.key.clone()..compare.range_end.clone());
                keys.all(|(_, kv)| kv.create_revision > *revision)
            }
            _ => panic!("no recipe uses {compare:?}"),
        }
    }

    fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Error> {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let mut responses = Vec::new();
        for op in if succeeded { request.success } else { request.failure } {
            responses.push(match op {
                RequestOp::Range(range) => ResponseOp::Range(self.read(&range)),
                RequestOp::Put(put) => {
                    self.check_lease(put.lease)?;
                    self.put(put);
                    ResponseOp::Put(PutResponse::default())
                }
                RequestOp::DeleteRange(delete) => ResponseOp::DeleteRange(DeleteRangeResponse {
                    deleted: self.delete(&delete.range()),
                    prev_kvs: Vec::new(),
                }),
                RequestOp::Txn(nested) => ResponseOp::Txn(self.txn(nested)?),
            });
        }
        Ok(TxnResponse { revision: self.revision, succeeded, responses })
    }

    fn put(&mut self, request: PutRequest) {
        self.revision += 1;
        let kv = self.keys.entry(request.key.clone()).or_insert_with(|| KeyValue {
            key: request.key,
            create_revision: self.revision,
            ..KeyValue::default()
        });
        kv.mod_revision = self.revision;
        kv.version += 1;
        kv.value = request.value;
        kv.lease = request.lease;
        let kv = kv.clone();
        self.publish(Event { kind: EventKind::Put, kv, prev_kv: None });
    }

    fn delete(&mut self, range: &KeyRange) -> i64 {
        let keys: Vec<_> = self.keys.keys().filter(|key| range.contains(key)).cloned().collect();
        for key in &keys {
            self.keys.remove(key);
            self.revision += 1;
            let kv = KeyValue { key: key.clone(), mod_revision: self.revision, ..KeyValue::default() };
            self.publish(Event { kind: EventKind::Delete, kv, prev_kv: None });
        }
        keys.len() as i64
    }

    fn publish(&mut self, event: Event) {
        self.history.push((self.revision, event.clone()));
        for ((stream, watch_id), request) in &self.watchers {
            if KeyRange::new(request.key.clone(), request.range_end.clone()).contains(&event.kv.key) {
                let message = WatchResponse {
                    watch_id: *watch_id,
                    events: vec![event.clone()].into(),
                    ..self.message()
                };
                let _ = self.streams[stream].send(message.into());
            }
        }
    }

    fn watch(&mut self, stream: StreamId, request: WatchCreateRequest) {
        let watch_id = self.watchers.keys().filter(|(of, _)| *of == stream).count() as i64;
        let out = &self.streams[&stream];
        let _ = out.send(WatchResponse { watch_id, created: true, ..self.message() }.into());
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        for (revision, event) in &self.history {
            if request.start_revision > 0
                && *revision >= request.start_revision
                && range.contains(&event.kv.key)
            {
                let events = vec![event.clone()].into();
                let _ = out.send(WatchResponse { watch_id, events, ..self.message() }.into());
            }
        }
        self.watchers.insert((stream, watch_id), request);
    }
}
