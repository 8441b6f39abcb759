//! The receiving side of the peer transport. It checks routes, unpacks batches and feeds snapshot sinks.
//!
//! It never inspects a payload. Sinks run on the blocking pool, so runtime threads never wait for the disk.
//!
//! Invariant: each sender has at most one transfer in progress; a newer offer interrupts the older transfer.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use axum::response::IntoResponse as _;
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use cairn_core::types::MemberId;
use futures::stream::{self, BoxStream, Stream};
use http::{StatusCode, header};
use hyper_util::rt::TokioIo;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::contact::Contacts;
use super::proto::peer_server::{self, Peer};
use super::proto::{
    CallRequest, CallResponse, MessageBatch, MessagesAck, SnapshotAck, SnapshotChunk, snapshot_chunk::Part,
};
use super::relay::{self, Directory};
use super::snapshot::ACK_TIMEOUT;
use super::ticket::{self, Tickets};
use super::{ENCODED_BYTES_MAX, PeerConfig, PeerEvents, SnapshotSink, lending, route, wire};
use crate::admit::PassedCalls;
use crate::listener::ListenerClosed;

/// The gRPC service to add to the peer listener's routes.
pub type PeerServer = peer_server::PeerServer<PeerService>;

/// An interrupted transfer, kept so that its sender can resume it.
struct InterruptedTransfer {
    header: Bytes,
    sink: Box<dyn SnapshotSink>,
    since: Instant,
}

/// The snapshot state of one sender. The transfer in progress holds the lock.
struct Slot {
    parked: tokio::sync::Mutex<Option<InterruptedTransfer>>,
    /// The number of offers so far. A transfer stops when a newer offer arrives.
    offers: watch::Sender<u64>,
}

/// Receives the URLs that a peer announces when it opens a stream.
pub(super) type UrlsCallback = Arc<dyn Fn(MemberId, Vec<String>) + Send + Sync>;

/// The gRPC service for peers. Clones share their state.
#[derive(Clone)]
pub struct PeerService {
    config: Arc<PeerConfig>,
    events: Arc<dyn PeerEvents>,
    slots: Arc<Mutex<BTreeMap<MemberId, Arc<Slot>>>>,
    contacts: Arc<Contacts>,
    introduce: UrlsCallback,
    directory: Directory,
    stopped: watch::Receiver<bool>,
    pub(super) tickets: Arc<Tickets>,
    passed_calls: Arc<OnceLock<Weak<PassedCalls>>>,
}

impl std::fmt::Debug for PeerService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerService").field("config", &self.config).finish_non_exhaustive()
    }
}

impl PeerService {
    pub(super) fn new(
        config: Arc<PeerConfig>,
        events: Arc<dyn PeerEvents>,
        contacts: Arc<Contacts>,
        introduce: UrlsCallback,
        directory: Directory,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        let (slots, tickets, passed_calls) = (Arc::default(), Arc::new(Tickets::new()), Arc::default());
        Self { config, events, slots, contacts, introduce, directory, stopped, tickets, passed_calls }
    }

    /// Accepts the calls that sick peers pass on, for as long as `calls` exists.
    pub fn serve_passed_calls(&self, calls: &Arc<PassedCalls>) {
        self.passed_calls.get_or_init(|| Arc::downgrade(calls));
    }

    /// Returns the handler for [`super::LENDING_PATH`].
    pub fn into_lending_handler(self) -> MethodRouter {
        get(move |request: axum::extract::Request| std::future::ready(self.borrow(request)))
    }

    fn borrow(&self, mut request: axum::extract::Request) -> axum::response::Response {
        let is_lent = request.headers().get(header::UPGRADE).is_some_and(|name| name == lending::PROTOCOL);
        let Some(closed) = request.extensions_mut().remove::<ListenerClosed>().filter(|_| is_lent) else {
            return (StatusCode::UPGRADE_REQUIRED, [(header::UPGRADE, lending::PROTOCOL)]).into_response();
        };
        let metadata = MetadataMap::from_headers(request.headers().clone());
        let from = route::check(&self.config, &*self.events, &metadata).ok();
        let Some((from, address)) = from.zip(from.and_then(&*self.directory)) else {
            return StatusCode::FORBIDDEN.into_response();
        };
        let redial = self.contacts.redial_signal(from);
        let borrowed =
            lending::borrow(hyper::upgrade::on(request), address.spare, move || redial.notify_one());
        tokio::spawn(async move {
            tokio::select! {
                _ = borrowed => {}
                () = closed.wait() => {}
            }
        });
        let upgrade = [(header::CONNECTION, "upgrade"), (header::UPGRADE, lending::PROTOCOL)];
        (StatusCode::SWITCHING_PROTOCOLS, upgrade).into_response()
    }

    /// Returns the service with its size limits, ready for `Routes::add_service`.
    pub fn into_server(self) -> PeerServer {
        PeerServer::new(self)
            .max_decoding_message_size(ENCODED_BYTES_MAX)
            .max_encoding_message_size(ENCODED_BYTES_MAX)
    }

    fn slot(&self, from: MemberId) -> Arc<Slot> {
        let mut slots = self.slots.lock().expect("no code panics while it holds the slots");
        slots
            .entry(from)
            .or_insert_with(|| Arc::new(Slot { parked: Default::default(), offers: watch::Sender::new(0) }))
            .clone()
    }

    /// Returns the handler for [`super::MESSAGES_PATH`], which accepts message streams in the framed protocol.
    pub fn into_upgrade_handler(self) -> MethodRouter {
        get(move |request: axum::extract::Request| std::future::ready(self.upgrade(request)))
    }

    fn upgrade(&self, mut request: axum::extract::Request) -> axum::response::Response {
        let is_framed = request.headers().get(header::UPGRADE).is_some_and(|name| name == wire::PROTOCOL);
        let Some(closed) = request.extensions_mut().remove::<ListenerClosed>().filter(|_| is_framed) else {
            return (StatusCode::UPGRADE_REQUIRED, [(header::UPGRADE, wire::PROTOCOL)]).into_response();
        };
        let metadata = MetadataMap::from_headers(request.headers().clone());
        // The sender learns the reason from its next attempt, over gRPC.
        let Ok(from) = self.accept(&metadata) else { return StatusCode::FORBIDDEN.into_response() };
        let service = self.clone();
        tokio::spawn(async move {
            let Ok(upgraded) = hyper::upgrade::on(request).await else { return };
            let receiver = wire::Receiver::new(TokioIo::new(upgraded), &service.config);
            let batches = stream::unfold(receiver, async |mut receiver| {
                Some((receiver.batch().await.map_err(Status::from).transpose()?, receiver))
            });
            let batches = futures::StreamExt::take_until(batches, closed.wait());
            let _ = service.receive(from, route::urls(&metadata), batches).await;
        });
        let mut response = MetadataMap::new();
        route::add_protocol(&mut response);
        let upgrade = [(header::CONNECTION, "upgrade"), (header::UPGRADE, wire::PROTOCOL)];
        (StatusCode::SWITCHING_PROTOCOLS, upgrade, response.into_headers()).into_response()
    }

    /// Checks the route of a new message stream, reports the sender's announcements, and returns the sender.
    fn accept(&self, metadata: &MetadataMap) -> Result<MemberId, Status> {
        let from = route::check(&self.config, &*self.events, metadata)?;
        route::check_protocol(from, metadata)?;
        route::check_state(&*self.events, from, metadata)?;
        let ticket = metadata.get(ticket::FIELD).cloned();
        self.contacts.describe(from, metadata.contains_key(route::BORROWED), ticket);
        self.events.announced(from, route::features(metadata));
        self.events.introduced(from);
        Ok(from)
    }

    /// Delivers the messages of a stream until it ends or the transport stops.
    async fn receive(
        mut self,
        from: MemberId,
        urls: Vec<String>,
        batches: impl Stream<Item = Result<Vec<Bytes>, Status>>,
    ) -> Result<(), Status> {
        self.contacts.record_incoming(from);
        // Register the URLs before the first message, which may need a response.
        if !urls.is_empty() {
            (self.introduce)(from, urls);
        }
        let events = &self.events;
        let was_heard = self.contacts.was_heard(from);
        let delivered = async {
            let mut batches = std::pin::pin!(batches);
            while let Some(batch) = batches.next().await {
                let batch = batch.inspect_err(|_| events.receive_failed(from))?;
                // A member may be removed while its stream is open.
                if events.is_removed(from) {
                    return Err(route::removed());
                }
                was_heard.store(true, Ordering::Relaxed);
                events.messages(from, batch);
            }
            Ok(())
        };
        let received = tokio::select! {
            _ = self.stopped.wait_for(|stopped| *stopped) => Ok(()),
            received = delivered => received,
        };
        if self.contacts.ended(from) && !*self.stopped.borrow() {
            self.events.lost(from);
        }
        received
    }

    /// Runs one attempt at a transfer, and parks the sink if the connection breaks.
    async fn receive_snapshot(
        mut self,
        from: MemberId,
        mut inbound: Streaming<SnapshotChunk>,
        acks: mpsc::Sender<Result<SnapshotAck, Status>>,
    ) -> Result<(), Status> {
        let Some(Part::Offer(header)) = inbound.message().await?.and_then(|chunk| chunk.part) else {
            return Err(Status::invalid_argument("the first snapshot message must be an offer"));
        };
        let slot = self.slot(from);
        slot.offers.send_modify(|offers| *offers += 1);
        let mut offers = slot.offers.subscribe();
        let ours = *offers.borrow_and_update();
        let mut parked_sink = slot.parked.lock().await;
        if *slot.offers.borrow() != ours {
            return Err(Status::aborted("superseded by a newer offer from the same sender"));
        }
        let mut sink = match parked_sink.take() {
            Some(parked) if parked.header == header => parked.sink,
            other => {
                blocking(move || drop(other)).await?;
                self.begin(from, header.clone()).await?
            }
        };
        let first = SnapshotAck { next_seq: sink.resume_at(), complete: false };
        let mut alive = acks.send(Ok(first)).await.is_ok();
        while alive {
            let next = tokio::select! {
                _ = self.stopped.wait_for(|stopped| *stopped) => break,
                _ = offers.changed() => break,
                next = timeout(ACK_TIMEOUT, inbound.message()) => next,
            };
            // The stream ended early, cleanly or not. The sender will reconnect and resume.
            let Ok(Ok(Some(chunk))) = next else { break };
            match chunk.part {
                Some(Part::Data(data)) => {
                    if data.seq != sink.resume_at() {
                        break;
                    }
                    if crc32fast::hash(&data.payload) != data.crc {
                        // Only this chunk is corrupt, so the sender resumes here instead of starting over.
                        *parked_sink = Some(InterruptedTransfer { header, sink, since: Instant::now() });
                        return Err(Status::unavailable(format!(
                            "snapshot chunk {} arrived with a wrong checksum",
                            data.seq
                        )));
                    }
                    sink = store(sink, data.seq, data.payload).await?;
                    let ack = SnapshotAck { next_seq: sink.resume_at(), complete: false };
                    alive = acks.send(Ok(ack)).await.is_ok();
                }
                Some(Part::End(end)) => {
                    if end.chunks != sink.resume_at() {
                        break;
                    }
                    blocking(move || sink.finish(end.total_crc)).await?.map_err(Status::aborted)?;
                    let _ = acks.send(Ok(SnapshotAck { next_seq: end.chunks, complete: true })).await;
                    return Ok(());
                }
                _ => return Err(Status::invalid_argument("expected a snapshot chunk or an end marker")),
            }
        }
        *parked_sink = Some(InterruptedTransfer { header, sink, since: Instant::now() });
        Err(Status::unavailable("the snapshot transfer was interrupted"))
    }

    /// Drops the sink of an interrupted transfer that its sender has not resumed in time.
    async fn expire_parked(&self, from: MemberId) {
        let (slot, limit) = (self.slot(from), self.config.resume_timeout);
        sleep(limit).await;
        // A transfer that holds the lock takes the sink.
        if let Ok(mut parked) = slot.parked.try_lock()
            && let Some(expired) = parked.take_if(|parked| parked.since.elapsed() >= limit)
        {
            let _ = blocking(move || drop(expired)).await;
        }
    }

    async fn begin(&self, from: MemberId, header: Bytes) -> Result<Box<dyn SnapshotSink>, Status> {
        let events = self.events.clone();
        blocking(move || events.begin_snapshot(from, header)).await?.map_err(Status::aborted)
    }
}

async fn store(
    mut sink: Box<dyn SnapshotSink>,
    seq: u64,
    payload: Bytes,
) -> Result<Box<dyn SnapshotSink>, Status> {
    let (sink, stored) = blocking(move || {
        let stored = sink.chunk(seq, payload);
        (sink, stored)
    })
    .await?;
    stored.map(|()| sink).map_err(Status::aborted)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|_| Status::aborted("the snapshot's receiver failed"))
}

#[tonic::async_trait]
impl Peer for PeerService {
    type MessagesStream = BoxStream<'static, Result<MessagesAck, Status>>;
    type InstallSnapshotStream = BoxStream<'static, Result<SnapshotAck, Status>>;
    type PassOnStream = BoxStream<'static, Result<CallResponse, Status>>;

    async fn pass_on(
        &self,
        request: Request<Streaming<CallRequest>>,
    ) -> Result<Response<Self::PassOnStream>, Status> {
        let metadata = request.metadata();
        let from = route::check(&self.config, &*self.events, metadata)?;
        let urls = (self.directory)(from).map(|address| address.listed_urls).unwrap_or_default();
        let ticket = metadata.get(ticket::FIELD).map_or(&[][..], |ticket| ticket.as_bytes());
        if !self.tickets.is_valid(from, &urls, ticket) {
            return Err(Status::permission_denied("the sender has no valid ticket"));
        }
        if route::history(metadata).is_some_and(|history| Some(history) != self.events.history()) {
            return Err(Status::failed_precondition("the sender belongs to another history"));
        }
        let calls = self.passed_calls.get().and_then(Weak::upgrade);
        let calls = calls.ok_or_else(|| Status::failed_precondition("this member serves no clients"))?;
        let messages = request.into_inner().map_while(|message| Some(message.ok()?.body));
        let chunks = calls.accept(from, Box::pin(messages));
        Ok(Response::new(Box::pin(chunks.map(|body| Ok(CallResponse { body })))))
    }

    async fn messages(
        &self,
        request: Request<Streaming<MessageBatch>>,
    ) -> Result<Response<Self::MessagesStream>, Status> {
        let from = self.accept(request.metadata())?;
        let (end, ended) = mpsc::channel(1);
        let (service, urls) = (self.clone(), route::urls(request.metadata()));
        // Spawn a task, so that reading does not depend on how the response is polled.
        tokio::spawn(async move {
            let batches = request.into_inner().map(|batch| batch.map(|batch| batch.messages));
            if let Err(status) = service.receive(from, urls, batches).await {
                let _ = end.send(Err(status)).await;
            }
        });
        let mut response = Response::<Self::MessagesStream>::new(Box::pin(ReceiverStream::new(ended)));
        route::add_protocol(response.metadata_mut());
        Ok(response)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<Self::InstallSnapshotStream>, Status> {
        if let Some(to) = route::check_relay(&self.config, &*self.events, request.metadata())? {
            let acks = relay::snapshot(&self.directory, to, request, self.stopped.clone());
            return acks.await.map(Response::new);
        }
        let from = route::check(&self.config, &*self.events, request.metadata())?;
        let (acks, acked) = mpsc::channel(4);
        let service = self.clone();
        // Spawn a task, which outlives a broken connection and parks the sink.
        tokio::spawn(async move {
            if let Err(status) =
                service.clone().receive_snapshot(from, request.into_inner(), acks.clone()).await
            {
                let report = async move { drop(acks.send(Err(status)).await) };
                tokio::join!(report, service.expire_parked(from));
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(acked))))
    }

    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        if let Some(to) = route::check_relay(&self.config, &*self.events, request.metadata())? {
            return relay::call(&self.directory, to, request).await;
        }
        let from = route::check(&self.config, &*self.events, request.metadata())?;
        let body = self.events.call(from, request.into_inner().body).await.map_err(Status::unknown)?;
        Ok(Response::new(CallResponse { body }))
    }
}
