//! The sending side of the peer transport. One task per peer maintains a session with two message streams,
//! one per lane, so that a heartbeat never waits behind a large append.
//!
//! No method blocks the caller. A message that cannot be queued is dropped, which Raft tolerates. Each
//! overflow is reported once.
//!
//! A member that was offline may find a leader that joined in the meantime. Until it has applied that
//! membership change, it learns the leader's URLs from the leader's own streams (`Transport::introduce`).
//!
//! Invariant: a peer counts as connected only while both streams are open.

mod link;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_client::dial::Spare;
use cairn_core::types::MemberId;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tonic::transport::Channel;
use tonic::{Code, Status};

use self::link::Link;
use super::connect::{Path, client};
use super::contact::Contacts;
use super::proto::CallRequest;
use super::queue::{Lane, PushOutcome};
use super::relay::{Address, Directory};
use super::server::PeerService;
use super::{MESSAGE_BYTES_MAX, PeerConfig, PeerEvents, route, snapshot, ticket};
use crate::dispatch::{self, Failure};
use crate::listener::{Dialled, Listener};

/// The maximum number of peers outside the applied membership. This is far more than a cluster adds while a
/// member is offline.
const INTRODUCED_MAX: usize = 64;

/// The sending side's state for one peer.
struct Peer {
    urls: watch::Sender<Vec<String>>,
    urgent: Arc<Lane>,
    bulk: Arc<Lane>,
    /// The open session's channel, and its path.
    link: Mutex<Option<(Channel, Path)>>,
    /// The connection that the peer has lent.
    spare: Spare,
    /// The peer introduced itself, and is not in the membership that this member has applied.
    introduced: AtomicBool,
}

/// Sends messages, snapshots and calls to peers. Clones share their state.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
}

struct Shared {
    config: Arc<PeerConfig>,
    events: Arc<dyn PeerEvents>,
    runtime: Handle,
    peers: Mutex<BTreeMap<MemberId, Arc<Peer>>>,
    /// This member's peer URLs.
    own_urls: Arc<RwLock<Vec<String>>>,
    /// The relay of each peer that has one.
    relays: watch::Sender<BTreeMap<MemberId, MemberId>>,
    directory: Directory,
    contacts: Arc<Contacts>,
    stopped: watch::Sender<bool>,
    /// Shared by all listeners, so that a snapshot transfer can resume on any of them.
    service: PeerService,
    /// Receives the lent connections that peers begin to use.
    lent: Arc<OnceLock<mpsc::Sender<Dialled>>>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").field("config", &self.shared.config).finish_non_exhaustive()
    }
}

impl Transport {
    /// Creates a transport without peers, whose tasks run on `runtime`.
    pub fn new(config: PeerConfig, events: Arc<dyn PeerEvents>, runtime: Handle) -> Self {
        let config = Arc::new(config);
        let stopped = watch::Sender::new(false);
        let contacts = Arc::new(Contacts::default());
        let shared = Arc::new_cyclic(|shared: &Weak<Shared>| {
            let transport = shared.clone();
            let introduce = Arc::new(move |id, urls| {
                if let Some(shared) = transport.upgrade() {
                    Self { shared }.introduce(id, urls);
                }
            });
            let transport = shared.clone();
            let directory: Directory = Arc::new(move |id| {
                let shared = transport.upgrade()?;
                let peer = shared.peers().get(&id).cloned()?;
                Some(peer.address(&shared.config))
            });
            let service = PeerService::new(
                config.clone(),
                events.clone(),
                contacts.clone(),
                introduce,
                directory.clone(),
                stopped.subscribe(),
            );
            let (peers, own_urls) = (Mutex::default(), Arc::default());
            let relays = watch::Sender::new(BTreeMap::new());
            Shared {
                config,
                events,
                runtime,
                peers,
                own_urls,
                relays,
                directory,
                contacts,
                stopped,
                service,
                lent: Arc::default(),
            }
        });
        Self { shared }
    }

    /// Returns the receiving side, which ends its streams when this transport stops.
    pub fn service(&self) -> PeerService {
        self.shared.service.clone()
    }

    /// Starts lending connections to the peers that cannot dial this member. The caller must serve the returned listener
    /// like a peer port.
    pub fn lend_connections(&self) -> Listener {
        let (sender, connections) = mpsc::channel(1);
        self.shared.lent.get_or_init(|| sender);
        Listener::of_dialled(connections)
    }

    /// Sets this member's peer URLs, which each new stream announces.
    pub fn set_own_urls(&self, urls: Vec<String>) {
        *self.shared.own_urls.write().unwrap_or_else(PoisonError::into_inner) = urls;
    }

    /// Adds a peer or changes its URLs, which are tried in rotation. This member's own ID is ignored.
    pub fn set_peer(&self, id: MemberId, urls: Vec<String>) {
        let mut peers = self.shared.peers();
        match peers.get(&id) {
            Some(peer) => {
                peer.introduced.store(false, Ordering::Relaxed);
                peer.set_urls(urls);
            }
            None => self.add(&mut peers, id, urls, false),
        }
    }

    /// Adds a peer that opened a stream to us but is not in the applied membership, so that responses can
    /// reach it. The peer is dropped when it disconnects, unless [`Self::set_peer`] has confirmed it.
    fn introduce(&self, id: MemberId, urls: Vec<String>) {
        let mut peers = self.shared.peers();
        match peers.get(&id) {
            Some(peer) if peer.introduced.load(Ordering::Relaxed) => peer.set_urls(urls),
            Some(_) => {}
            None => {
                let introduced = peers.values().filter(|peer| peer.introduced.load(Ordering::Relaxed));
                if introduced.count() >= INTRODUCED_MAX {
                    tracing::warn!(
                        peer = format!("{id:x}"),
                        "too many unknown members; not connecting to this peer"
                    );
                    return;
                }
                tracing::info!(
                    peer = format!("{id:x}"),
                    urls = urls.join(","),
                    "added a peer that is not in the local membership yet"
                );
                self.add(&mut peers, id, urls, true);
            }
        }
    }

    fn add(
        &self,
        peers: &mut BTreeMap<MemberId, Arc<Peer>>,
        id: MemberId,
        urls: Vec<String>,
        introduced: bool,
    ) {
        let shared = &self.shared;
        if id == shared.config.member_id || *shared.stopped.borrow() {
            return;
        }
        let lane = || Arc::new(Lane::new(shared.config.queue_messages_max, shared.config.queue_bytes_max));
        let (sender, receiver) = watch::channel(urls);
        let peer = Arc::new(Peer {
            urls: sender,
            urgent: lane(),
            bulk: lane(),
            link: Mutex::default(),
            spare: Spare::default(),
            introduced: introduced.into(),
        });
        peers.insert(id, peer.clone());
        let link = Link::new(shared, id, &peer);
        shared.runtime.spawn(link.run(receiver));
    }

    /// Returns the peers that this member cannot dial, and reaches on connections that they have dialled.
    pub fn lenders(&self) -> Vec<MemberId> {
        self.shared.peers().iter().filter(|(_, peer)| peer.is_borrowing()).map(|(id, _)| *id).collect()
    }

    /// Removes a peer and closes its connection. Queued messages are sent on a best-effort basis.
    pub fn remove_peer(&self, id: MemberId) {
        self.shared.peers().remove(&id);
    }

    /// Sends snapshots and calls for `to` through the peer `via`, or directly again. A transfer in progress resumes
    /// on the new path.
    pub fn set_relay(&self, to: MemberId, via: Option<MemberId>) {
        self.shared.relays.send_modify(|relays| {
            relays.remove(&to);
            relays.extend(via.map(|via| (to, via)));
        });
    }

    /// Queues a message until [`Self::flush`]. It is dropped if the peer is unknown or too slow.
    pub fn send(&self, to: MemberId, message: Bytes) {
        self.push(to, message, |peer| &peer.bulk);
    }

    /// Like [`Self::send`], for a small message that must overtake bulk traffic, such as a heartbeat or a vote.
    pub fn send_urgent(&self, to: MemberId, message: Bytes) {
        self.push(to, message, |peer| &peer.urgent);
    }

    /// Starts sending the queued messages. A small batch is written on this thread, without blocking.
    pub fn flush(&self) {
        // Another thread may queue messages meanwhile, so the writes must not hold the lock of the peers.
        let peers: Vec<_> = self.shared.peers().values().cloned().collect();
        for peer in peers {
            peer.urgent.flush();
            peer.bulk.flush();
        }
    }

    fn push(&self, to: MemberId, message: Bytes, lane: impl Fn(&Peer) -> &Lane) {
        let Some(peer) = self.shared.peers().get(&to).cloned() else { return };
        if message.len() > MESSAGE_BYTES_MAX {
            tracing::error!(
                peer = format!("{to:x}"),
                bytes = message.len(),
                "dropped a message that exceeds the size limit"
            );
            self.shared.events.unreachable(to);
        } else if lane(&peer).push(message) == PushOutcome::Overflow {
            tracing::warn!(peer = format!("{to:x}"), "the peer is too slow: dropping messages");
            self.shared.events.unreachable(to);
        }
    }

    /// Sends a snapshot on a separate connection. `chunks` yields at most [`super::CHUNK_BYTES_MAX`] at a
    /// time and may block. `done` is called exactly once.
    pub fn send_snapshot(
        &self,
        to: MemberId,
        header: Bytes,
        chunks: Box<dyn Iterator<Item = Result<Bytes, String>> + Send>,
        done: Box<dyn FnOnce(Result<(), String>) + Send>,
    ) {
        let done = snapshot::OutcomeReporter::new(done);
        let Some(peer) = self.shared.peers().get(&to).cloned() else {
            return done.call(Err(format!("member {to:x} is not a peer")));
        };
        let transfer = snapshot::Transfer::new(self.shared.config.clone(), to, header, chunks);
        let (urls, stopped) = (peer.urls.subscribe(), self.shared.stopped.subscribe());
        let (relays, directory) = (self.shared.relays.subscribe(), self.shared.directory.clone());
        let events = self.shared.events.clone();
        self.shared.runtime.spawn(async move {
            let result = transfer.run(urls, relays, directory, stopped).await;
            if matches!(result, Err(snapshot::Failure::Removed)) {
                events.removed();
            }
            done.call(result.map_err(|failure| failure.to_string()));
        });
    }

    /// Calls a connected peer and waits for its response.
    ///
    /// # Errors
    /// The peer rejected the call, is not connected, or did not respond in time.
    pub fn call(&self, to: MemberId, body: Bytes, timeout: Duration) -> BoxFuture<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            let via = self.shared.relays.borrow().get(&to).copied();
            let link = self.shared.peers().get(&via.unwrap_or(to)).and_then(|peer| peer.channel());
            let channel =
                link.ok_or_else(|| Status::unavailable(format!("no connection to member {to:x}")))?;
            let request = route::routed_via(&self.shared.config, to, via, CallRequest { body });
            let mut client = client(channel);
            let response = tokio::time::timeout(timeout, client.call(request)).await;
            let response =
                response.map_err(|_| Status::deadline_exceeded("the peer did not respond in time"))??;
            Ok(response.into_inner().body)
        })
    }

    /// Closes all connections and ends all streams, in both directions.
    pub fn stop(&self) {
        self.shared.stopped.send_replace(true);
        self.shared.peers().clear();
    }
}

impl Shared {
    fn peers(&self) -> std::sync::MutexGuard<'_, BTreeMap<MemberId, Arc<Peer>>> {
        self.peers.lock().expect("no code panics while it holds the peers")
    }
}

impl Peer {
    fn link(&self) -> std::sync::MutexGuard<'_, Option<(Channel, Path)>> {
        self.link.lock().expect("no code panics while it holds the link")
    }

    fn is_borrowing(&self) -> bool {
        self.link().as_ref().is_some_and(|(_, path)| path.is_borrowed)
    }

    fn channel(&self) -> Option<Channel> {
        self.link().as_ref().map(|(channel, _)| channel.clone())
    }

    fn address(&self, config: &Arc<PeerConfig>) -> Address {
        let urls = self.urls.borrow().clone();
        let (channel, path) = self.link().clone().unzip();
        let paths: Vec<Path> = match path.filter(|path| path.is_detour(&urls)) {
            Some(detour) => vec![detour],
            None => urls.iter().map(|url| Path::direct(config, url)).collect(),
        };
        let mut listed_urls = Vec::new();
        if !self.introduced.load(Ordering::Relaxed) {
            listed_urls.extend(urls.into_iter().chain(paths.iter().map(|path| path.url.clone())));
        }
        Address { paths, listed_urls, spare: self.spare.clone(), channel }
    }

    fn set_urls(&self, urls: Vec<String>) {
        self.urls.send_if_modified(|known| {
            let changed = *known != urls;
            *known = urls;
            changed
        });
    }
}

impl dispatch::Peers for Transport {
    fn ids(&self) -> Vec<MemberId> {
        self.shared.peers().keys().copied().collect()
    }

    fn is_any_connected(&self) -> bool {
        self.shared
            .peers()
            .iter()
            .any(|(id, peer)| peer.link().is_some() && self.shared.contacts.dials_us(*id))
    }

    fn exchange(
        &self,
        to: MemberId,
        messages: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<Bytes, Failure>> {
        let shared = &self.shared;
        let channel = shared.peers().get(&to).and_then(|peer| peer.channel());
        let Some((channel, ticket)) = channel.zip(shared.contacts.ticket(to)) else {
            return stream::iter([Err(Failure::Declined)]).boxed();
        };
        let messages = messages.map(|body| CallRequest { body });
        let mut request = route::routed(&shared.config, to, Requests(messages.boxed()));
        request.metadata_mut().insert(ticket::FIELD, ticket);
        route::add_history(request.metadata_mut(), shared.events.history());
        let response = async move { client(channel).pass_on(request).await.map(tonic::Response::into_inner) };
        let failure = |status: Status| match status.code() {
            // Only the checks before the first message use these codes.
            Code::FailedPrecondition | Code::PermissionDenied | Code::Unimplemented => Failure::Declined,
            _ => Failure::Lost,
        };
        response.try_flatten_stream().map_ok(|chunk| chunk.body).map_err(failure).boxed()
    }
}

/// Hides the trait object, for which the compiler cannot prove that tonic's future is `Send`.
struct Requests(BoxStream<'static, CallRequest>);

impl Stream for Requests {
    type Item = CallRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<CallRequest>> {
        self.0.poll_next_unpin(context)
    }
}
