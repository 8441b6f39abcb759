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

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::types::MemberId;
use cairn_core::url::Url;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::connect::client;
use super::contact::Contacts;
use super::proto::CallRequest;
use super::queue::{Lane, PushOutcome};
use super::relay::{Address, Directory};
use super::server::PeerService;
use super::session::Session;
use super::{MESSAGE_BYTES_MAX, PeerConfig, PeerEvents, route, snapshot};

/// The maximum number of peers outside the applied membership. This is far more than a cluster adds while a
/// member is offline.
const INTRODUCED_MAX: usize = 64;

/// The sending side's state for one peer.
struct Peer {
    urls: watch::Sender<Vec<String>>,
    urgent: Arc<Lane>,
    bulk: Arc<Lane>,
    link: Mutex<Option<Channel>>,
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
                let peer = transport.upgrade()?.peers().get(&id).cloned()?;
                let (urls, channel) = (peer.urls.borrow().clone(), peer.link().clone());
                Some(Address { urls, channel })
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
            Shared { config, events, runtime, peers, own_urls, relays, directory, contacts, stopped, service }
        });
        Self { shared }
    }

    /// Returns the receiving side, which ends its streams when this transport stops.
    pub fn service(&self) -> PeerService {
        self.shared.service.clone()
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
            introduced: introduced.into(),
        });
        peers.insert(id, peer.clone());
        let link = Link {
            id,
            config: shared.config.clone(),
            events: shared.events.clone(),
            contacts: shared.contacts.clone(),
            own_urls: shared.own_urls.clone(),
            transport: Arc::downgrade(shared),
            urgent: peer.urgent.clone(),
            bulk: peer.bulk.clone(),
            peer: Arc::downgrade(&peer),
        };
        shared.runtime.spawn(link.run(receiver));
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
        for peer in self.shared.peers().values() {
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
            let link = self.shared.peers().get(&via.unwrap_or(to)).and_then(|peer| peer.link().clone());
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
    fn link(&self) -> std::sync::MutexGuard<'_, Option<Channel>> {
        self.link.lock().expect("no code panics while it holds the link")
    }

    fn set_urls(&self, urls: Vec<String>) {
        self.urls.send_if_modified(|known| {
            let changed = *known != urls;
            *known = urls;
            changed
        });
    }
}

/// The task of one peer. It holds only a weak reference, so removing the peer ends the task.
struct Link {
    id: MemberId,
    config: Arc<PeerConfig>,
    events: Arc<dyn PeerEvents>,
    contacts: Arc<Contacts>,
    own_urls: Arc<RwLock<Vec<String>>>,
    transport: Weak<Shared>,
    urgent: Arc<Lane>,
    bulk: Arc<Lane>,
    peer: Weak<Peer>,
}

impl Link {
    async fn run(self, mut urls: watch::Receiver<Vec<String>>) {
        let mut rotation = 0;
        let mut delay = Duration::ZERO;
        // When a broken connection was last redialled without a delay.
        let mut redialled: Option<Instant> = None;
        let redial_signal = self.contacts.redial_signal(self.id);
        // The last reason that was logged. Repeats are suppressed, because a dead peer may be retried twice a
        // second for days.
        let mut last_logged = String::new();
        loop {
            let targets = urls.borrow_and_update().clone();
            if targets.is_empty() {
                if urls.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let url = &targets[rotation % targets.len()];
            let started = Instant::now();
            let opened = tokio::select! {
                opened = self.open(url) => opened,
                // The peer was removed or its URLs changed, so this attempt may be obsolete.
                changed = urls.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            };
            // A failed attempt counts towards the delay, so that a silent host is dialled without a gap.
            let waited = if opened.is_ok() { Duration::ZERO } else { started.elapsed() };
            let mut gone = false;
            let status = match opened {
                Ok(mut session) => {
                    let Some(status) = self.hold(&mut session, url, &mut urls).await else {
                        return session.close(&self.config).await;
                    };
                    tracing::warn!(
                        "local-member-id" = format!("{:x}", self.config.member_id),
                        "remote-peer-id" = format!("{:x}", self.id),
                        error = status.message(),
                        "lost TCP streaming connection with remote peer"
                    );
                    self.contacts.broke(self.id);
                    // Redial immediately, because a refused reconnect is what identifies a dead process.
                    // Limit the rate, in case every connection breaks as soon as it opens.
                    if redialled.is_none_or(|last| last.elapsed() >= self.config.backoff_max) {
                        redialled = Some(Instant::now());
                        delay = Duration::ZERO;
                    }
                    status
                }
                Err(status) => {
                    rotation += 1;
                    if self.contacts.record_refusal(self.id) {
                        self.events.lost(self.id);
                    }
                    gone = self.drop_if_gone();
                    status
                }
            };
            let reason = format!("{url}: {}", status.message());
            if reason != last_logged {
                tracing::warn!(peer = format!("{:x}", self.id), reason, "lost the connection to the peer");
                route::log_refusal(&self.config, self.id, &status);
                last_logged = reason;
            }
            // The queued messages will be stale by the time the connection is back.
            self.urgent.clear();
            self.bulk.clear();
            self.events.unreachable(self.id);
            if gone {
                return;
            }
            if let Some(history) = route::history(status.metadata()) {
                self.events.refused_as_stranger(self.id, history);
            }
            if route::is_removed_error(&status) {
                self.events.removed();
                delay = self.config.backoff_max;
            }
            if !delay.is_zero() {
                tokio::select! {
                    () = tokio::time::sleep(delay.saturating_sub(waited)) => {}
                    () = redial_signal.notified() => {}
                    changed = urls.changed() => if changed.is_err() { return },
                }
            }
            // A new single member waits for this dial, which shows whether it is really new. On one host, dials are
            // cheap and that wait should be short.
            let is_local =
                status.code() == Code::Unavailable && Url::parse(url).is_ok_and(|url| url.is_local());
            let delay_max = self.config.backoff_max / if is_local { 5 } else { 1 };
            delay = (delay * 2).min(delay_max).max(self.config.backoff_min);
        }
    }

    /// Drops a peer that was never confirmed and no longer has a stream to us. Returns whether the peer is
    /// gone.
    fn drop_if_gone(&self) -> bool {
        let (Some(shared), Some(peer)) = (self.transport.upgrade(), self.peer.upgrade()) else { return true };
        let mut peers = shared.peers();
        if !peer.introduced.load(Ordering::Relaxed) || self.contacts.dials_us(self.id) {
            return false;
        }
        if peers.get(&self.id).is_some_and(|present| Arc::ptr_eq(present, &peer)) {
            peers.remove(&self.id);
        }
        true
    }

    /// Dials and opens both lanes. On success, the peer has accepted our route.
    async fn open(&self, url: &str) -> Result<Session, Status> {
        let mut request = route::routed(&self.config, self.id, ());
        route::add_urls(&mut request, &self.own_urls.read().unwrap_or_else(PoisonError::into_inner));
        route::add_capabilities(request.metadata_mut());
        route::add_history(request.metadata_mut(), self.events.history());
        if self.events.is_stranded(self.id) {
            route::add_stranded(request.metadata_mut());
        }
        let (route, ..) = request.into_parts();
        let session = Session::open(&self.config, url, route, [&self.urgent, &self.bulk]).await?;
        self.events.capabilities(self.id, route::capabilities(&session.response));
        Ok(session)
    }

    /// Keeps the connection until it breaks, and returns the reason; `None` if the peer was removed from the
    /// transport.
    async fn hold(
        &self,
        session: &mut Session,
        url: &String,
        urls: &mut watch::Receiver<Vec<String>>,
    ) -> Option<Status> {
        *self.peer.upgrade()?.link() = Some(session.channel.clone());
        self.contacts.opened(self.id);
        self.events.connected(self.id);
        tracing::info!(
            "local-member-id" = format!("{:x}", self.config.member_id),
            "remote-peer-id" = format!("{:x}", self.id),
            "established TCP streaming connection with remote peer"
        );
        let status = loop {
            tokio::select! {
                status = session.run(&self.config) => break status,
                changed = urls.changed() => match changed {
                    Ok(()) if urls.borrow().contains(url) => {}
                    Ok(()) => break Status::cancelled("the peer's URLs changed"),
                    Err(_) => return None,
                },
            }
        };
        *self.peer.upgrade()?.link() = None;
        Some(status)
    }
}
