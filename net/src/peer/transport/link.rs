//! The task that keeps a session with one peer.
//!
//! The task dials the peer's URLs, and borrows the peer's connections if that fails.
//!
//! Invariant: a working session ends only after the peer has answered on a better path.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use cairn_client::dial::Spare;
use cairn_client::observed;
use cairn_core::types::MemberId;
use cairn_core::url::Url;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::{Peer, Shared};
use crate::listener::Dialled;
use crate::peer::connect::Path;
use crate::peer::contact::Contacts;
use crate::peer::queue::Lane;
use crate::peer::session::Session;
use crate::peer::ticket::{self, Tickets};
use crate::peer::{PeerConfig, PeerEvents, lending, route};

/// The task of one peer. It holds only a weak reference, so removing the peer ends the task.
pub(super) struct Link {
    id: MemberId,
    config: Arc<PeerConfig>,
    events: Arc<dyn PeerEvents>,
    contacts: Arc<Contacts>,
    own_urls: Arc<RwLock<Vec<String>>>,
    transport: Weak<Shared>,
    urgent: Arc<Lane>,
    bulk: Arc<Lane>,
    peer: Weak<Peer>,
    spare: Spare,
    tickets: Arc<Tickets>,
    lent: Arc<OnceLock<mpsc::Sender<Dialled>>>,
}

/// The path that the next session tries first.
#[derive(Default)]
struct Choice {
    /// The position among the peer's URLs, which may exceed their number.
    rotation: usize,
    borrows: bool,
}

impl Link {
    pub(super) fn new(shared: &Arc<Shared>, id: MemberId, peer: &Arc<Peer>) -> Self {
        Self {
            id,
            config: shared.config.clone(),
            events: shared.events.clone(),
            contacts: shared.contacts.clone(),
            own_urls: shared.own_urls.clone(),
            transport: Arc::downgrade(shared),
            urgent: peer.urgent.clone(),
            bulk: peer.bulk.clone(),
            peer: Arc::downgrade(peer),
            spare: peer.spare.clone(),
            tickets: shared.service.tickets.clone(),
            lent: shared.lent.clone(),
        }
    }

    pub(super) async fn run(self, mut urls: watch::Receiver<Vec<String>>) {
        let mut choice = Choice::default();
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
            let url = &targets[choice.rotation % targets.len()];
            let started = Instant::now();
            let opened = tokio::select! {
                opened = self.connect(url, std::mem::take(&mut choice.borrows)) => opened,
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
                Ok((mut session, path)) => {
                    let Some(status) = self.hold(&mut session, &path, &mut urls, &mut choice).await else {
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
                    choice.rotation += 1;
                    if self.contacts.record_refusal(self.id) {
                        self.events.lost(self.id);
                    }
                    gone = self.drop_if_gone();
                    status
                }
            };
            let reason = format!("{url}: {}", status.message());
            if reason != last_logged {
                tracing::warn!(target: observed::OMITTED, peer = format!("{:x}", self.id), reason, "lost the connection to the peer");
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
                let has_data = status.metadata().contains_key(route::HAS_DATA);
                self.events.refused_as_stranger(self.id, history, has_data);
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

    /// Opens a session to `url`, on borrowed connections if necessary. The error is that of the dial.
    async fn connect(&self, url: &str, borrows_first: bool) -> Result<(Session, Path), Status> {
        if borrows_first && let Some(opened) = self.borrow(url, "the peer does not answer at its URL").await {
            return Ok(opened);
        }
        let direct = Path::direct(&self.config, url);
        let failure = match self.open(&direct, [&self.urgent, &self.bulk]).await {
            Ok(session) => return Ok((session, direct)),
            Err(failure) => failure,
        };
        // A spare outlives its lender, whose streams do not.
        if self.spare.is_filled() && self.contacts.dials_us(self.id) {
            return self.borrow(url, failure.message()).await.ok_or(failure);
        }
        Err(failure)
    }

    async fn borrow(&self, url: &str, reason: &str) -> Option<(Session, Path)> {
        let borrowed = Path::borrowed(&self.config, url, self.spare.clone());
        let session = self.open(&borrowed, [&self.urgent, &self.bulk]).await.ok()?;
        tracing::warn!(
            peer = format!("{:x}", self.id),
            reason,
            "cannot dial the peer; using connections that the peer has dialled"
        );
        Some((session, borrowed))
    }

    /// Opens both lanes. On success, the peer has accepted our route.
    async fn open(&self, path: &Path, lanes: [&Arc<Lane>; 2]) -> Result<Session, Status> {
        let mut request = route::routed(&self.config, self.id, ());
        route::add_urls(&mut request, &self.own_urls.read().unwrap_or_else(PoisonError::into_inner));
        route::add_state(request.metadata_mut(), self.events.has_native_state());
        route::add_protocol(request.metadata_mut());
        route::add_history(request.metadata_mut(), self.events.history());
        route::add_cluster_of_flags(request.metadata_mut(), self.events.cluster_of_flags(self.id));
        if self.events.is_stranded(self.id) {
            route::add_stranded(request.metadata_mut());
        }
        let (mut route, ..) = request.into_parts();
        if path.is_borrowed {
            route.insert(route::BORROWED, MetadataValue::from_static("true"));
        }
        // Without TLS, anybody could have lent the connection.
        if !path.is_borrowed || Url::parse(&path.url).is_ok_and(|url| url.is_tls()) {
            route.insert(ticket::FIELD, self.tickets.issue(self.id, &path.url));
        }
        let opened = Session::open(&path.config, &path.url, route, lanes).await;
        let opened =
            opened.and_then(|session| route::check_protocol(self.id, &session.response).map(|()| session));
        if !path.is_borrowed {
            self.report_dial(&path.url, opened.as_ref().err());
        }
        let session = opened?;
        self.events.introduced(self.id);
        Ok(session)
    }

    /// Tells the member's report of the result of a dial.
    fn report_dial(&self, url: &str, failure: Option<&Status>) {
        let peer = format!("{:x}", self.id);
        if let Some(status) = failure {
            let reason = cause(status, url);
            tracing::debug!(target: observed::DIAL_FAILED, peer, url, reason, "cannot connect to the peer");
        } else {
            tracing::debug!(target: observed::DIAL_SUCCEEDED, peer, url, "connected to the peer");
        }
    }

    /// Keeps the connection until it breaks, and returns the reason; `None` if the peer was removed from the
    /// transport.
    async fn hold(
        &self,
        session: &mut Session,
        path: &Path,
        urls: &mut watch::Receiver<Vec<String>>,
        choice: &mut Choice,
    ) -> Option<Status> {
        *self.peer.upgrade()?.link() = Some((session.channel.clone(), path.clone()));
        self.contacts.opened(self.id);
        self.events.connected(self.id);
        tracing::info!(
            "local-member-id" = format!("{:x}", self.config.member_id),
            "remote-peer-id" = format!("{:x}", self.id),
            "established TCP streaming connection with remote peer"
        );
        let lends = !path.is_borrowed;
        let lending =
            lending::lend(&self.config, &self.contacts, &*self.events, self.id, &path.url, &self.lent);
        let mut lending = Box::pin(lending);
        let status = loop {
            let targets = urls.borrow_and_update().clone();
            tokio::select! {
                status = session.run(&self.config) => break status,
                () = &mut lending, if lends => {}
                position = self.first_to_answer(&targets), if path.is_detour(&targets) => {
                    choice.rotation = position;
                    break Status::cancelled("the peer answers at its URL");
                }
                () = self.await_firewall(&path.url), if !path.is_borrowed => {
                    choice.borrows = true;
                    break Status::cancelled("the peer answers only on its own connections");
                }
                changed = urls.changed() => changed.ok()?,
            }
        };
        *self.peer.upgrade()?.link() = None;
        Some(status)
    }

    /// Dials `urls` in turn until the peer accepts a session, and returns the position of that URL.
    async fn first_to_answer(&self, urls: &[String]) -> usize {
        for position in (0..urls.len()).cycle() {
            if self.answers(&Path::direct(&self.config, &urls[position])).await {
                return position;
            }
            tokio::time::sleep(self.config.backoff_max).await;
        }
        pending().await
    }

    /// Completes when the peer answers quickly on a lent connection, but not at `url`. The peer lends one as soon as it
    /// hears nothing, whereas the session's keepalives would notice dropped packets only after several election timeouts.
    async fn await_firewall(&self, url: &str) {
        let direct = Path::direct(&self.config, url);
        let borrowed = Path::borrowed(&self.config, url, self.spare.clone());
        let limit = self.config.backoff_max;
        loop {
            self.spare.offered().await;
            if timeout(limit, self.answers(&direct)).await != Ok(true)
                && timeout(limit, self.answers(&borrowed)).await == Ok(true)
            {
                return;
            }
        }
    }

    /// Returns whether the peer accepts a session on `path`.
    async fn answers(&self, path: &Path) -> bool {
        // The real lanes stay with the working session.
        let idle = Arc::new(Lane::new(0, 0));
        let Ok(trial) = self.open(path, [&idle, &idle]).await else { return false };
        trial.close(&self.config).await;
        true
    }
}

/// Returns the root cause of a failed attempt at `url`. tonic's own message may be only "transport error".
fn cause(status: &Status, url: &str) -> String {
    let text = match std::iter::successors(std::error::Error::source(status), |error| error.source()).last() {
        Some(root) => root.to_string(),
        None if status.code() == Code::Unimplemented => "unknown service cairn.peer.Peer".to_owned(),
        None => status.message().trim_start_matches(&format!("cannot dial {url}: ")).to_owned(),
    };
    // These messages of tokio and rustls mean little to an operator.
    match text.split(':').next() {
        Some("deadline has elapsed") => "the connection timed out".to_owned(),
        Some("peer closed connection without sending TLS close_notify") => {
            "the peer closed the connection".to_owned()
        }
        _ => text,
    }
}
