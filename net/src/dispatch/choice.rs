//! Chooses the peer that serves a sick member's clients, and takes the clients back.
//!
//! The member asks its peers over the same path that the requests take. An answer therefore shows at once that the peer is
//! reachable, healthy and recent enough to serve.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_core::node::condition::{Condition, Contact, Log};
use cairn_core::types::MemberId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Dispatcher;
use super::protocol::{Answer, Question};
use crate::dispatch::handle::{MemberStatus, ServingPeer};

/// Returns the serving peer for the status that follows `current`. A new fault and its search are published together, so
/// that no client is referred in between.
pub fn next_serving_peer(current: &MemberStatus, next: &MemberStatus) -> ServingPeer {
    if !next.verdict().may_pass_on() {
        ServingPeer::None
    } else if needs_peer(next) && (!needs_peer(current) || is_absent(next) != is_absent(current)) {
        ServingPeer::Sought
    } else {
        current.serving_peer.clone()
    }
}

/// A member starts to pass requests on only if a quorum of the others does better, and goes on until it has recovered.
fn needs_peer(status: &MemberStatus) -> bool {
    status.passes_on() || status.referral.is_some() && status.verdict().may_pass_on()
}

/// A member that awaits its return passes nothing on. A script takes a successful read as the sign that the member is back,
/// and would stop the next member while the quorum still needs it.
fn is_absent(status: &MemberStatus) -> bool {
    status.condition.log == Log::Lost
}

/// Peers that run etcd never connect in Cairn's way, and a member that is only behind may have lost its links.
fn expects_connection(status: &MemberStatus) -> bool {
    let storage = Condition { contact: Contact::InStep, ..status.condition };
    !status.is_in_transition && storage.referral().is_some()
}

impl Dispatcher {
    /// Keeps the serving peer in `status` current, until the future is dropped.
    pub async fn choose_peers(self, status: watch::Sender<MemberStatus>) {
        let mut changes = status.subscribe();
        while changes.wait_for(needs_peer).await.is_ok() {
            while needs_peer(&status.borrow()) {
                self.choose(&status).await;
                sleep(self.pause()).await;
            }
        }
    }

    async fn choose(&self, status: &watch::Sender<MemberStatus>) {
        let has_recovered = || status.borrow().verdict().has_recovered();
        // The member must have every write that its clients have seen at the peer.
        if has_recovered() && self.confirm(Some(self.0.election_timeout)).await.is_ok() && has_recovered() {
            return publish(status, ServingPeer::None);
        }
        let current = status.borrow().serving_peer.clone();
        if current == ServingPeer::Sought && expects_connection(&status.borrow()) {
            self.await_peers(status).await;
        }
        if is_absent(&status.borrow()) {
            return publish(status, ServingPeer::None);
        }
        let mut peers = self.0.peers.as_ref().map(|peers| peers.ids()).unwrap_or_default();
        let ServingPeer::Found(current) = current else {
            return publish(status, self.find(&peers).await);
        };
        peers.retain(|peer| *peer != current.member_id);
        // A slow peer is better than none, so it serves until another peer answers or its connection breaks.
        let replacement = async {
            self.await_silence().await;
            loop {
                match self.find(&peers).await {
                    ServingPeer::None if !has_recovered() => sleep(self.pause()).await,
                    next => return next,
                }
            }
        };
        let next = tokio::select! {
            confirmed = self.probe(current.member_id) => confirmed.unwrap_or(ServingPeer::Sought),
            next = replacement => next,
        };
        publish(status, next);
    }

    /// Waits for an election timeout in which no request is answered. A peer that is only busy keeps the clients, because
    /// each move of their watches would add to the load.
    async fn await_silence(&self) {
        loop {
            let answered = self.0.answered.load(Ordering::Relaxed);
            sleep(self.0.election_timeout).await;
            if self.0.answered.load(Ordering::Relaxed) == answered {
                return;
            }
        }
    }

    /// Allows time for the connections after a start or a reset, and for a return, so that no client is turned away meanwhile.
    async fn await_peers(&self, status: &watch::Sender<MemberStatus>) {
        let end = Instant::now() + 2 * self.0.election_timeout;
        let is_cut_off = || self.0.peers.as_ref().is_some_and(|peers| !peers.is_any_connected());
        while Instant::now() < end && (is_cut_off() || is_absent(&status.borrow())) {
            sleep(self.pause()).await;
        }
    }

    /// Asks a peer whether it serves.
    async fn probe(&self, peer: MemberId) -> Option<ServingPeer> {
        let (_questions, mut answers) = self.ask(peer, &Question::View);
        let Ok(Answer::View(view)) = answers.next().await else { return None };
        Some(ServingPeer::Found(Arc::new(view)))
    }

    /// Returns the first of `peers` that agrees to serve.
    async fn find(&self, peers: &[MemberId]) -> ServingPeer {
        let mut answers = FuturesUnordered::new();
        for peer in peers {
            answers.push(timeout(self.0.election_timeout, self.probe(*peer)));
        }
        while let Some(answer) = answers.next().await {
            if let Ok(Some(found)) = answer {
                return found;
            }
        }
        ServingPeer::None
    }
}

fn publish(status: &watch::Sender<MemberStatus>, peer: ServingPeer) {
    let mut previous = None;
    status.send_if_modified(|status| {
        let is_allowed = peer == ServingPeer::None || !is_absent(status);
        if needs_peer(status) && is_allowed && status.serving_peer != peer {
            previous = Some(std::mem::replace(&mut status.serving_peer, peer.clone()));
        }
        previous.is_some()
    });
    // The log may block, so the line is written on another thread.
    match (previous, peer) {
        (Some(ServingPeer::Found(previous)), ServingPeer::Found(peer))
            if previous.member_id == peer.member_id => {}
        (Some(_), ServingPeer::Found(peer)) => {
            let peer = format!("{:x}", peer.member_id);
            tokio::task::spawn_blocking(move || {
                tracing::warn!(peer, "passing the requests of clients on to a peer")
            });
        }
        (Some(ServingPeer::Sought), ServingPeer::None) => {
            tokio::task::spawn_blocking(|| tracing::warn!("no peer accepts the requests of clients"));
        }
        _ => {}
    }
}
