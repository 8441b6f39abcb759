//! Passes the node's status on to the services, the transport and the metrics.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use cairn_core::error::Error;
use cairn_core::node::Status;
use cairn_net::dispatch::handle::{MemberStatus, Phase, ServingPeer, Start};
use cairn_net::dispatch::{Dispatcher, next_serving_peer};
use cairn_net::http::client_port::Scraper;
use tokio::sync::watch;

use super::peers::Network;
use crate::driver::{Event, Inbox, Peers, Roster};
use crate::metrics::Metrics;

/// How long a scrape waits for a busy node before it reports the last published status.
const SCRAPE_STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The writer of the status that the services and the transport read.
#[derive(Clone)]
pub(super) struct Publisher {
    member: watch::Sender<MemberStatus>,
    roster: Arc<RwLock<Roster>>,
    peers: Arc<Peers>,
    metrics: Arc<Metrics>,
}

impl Publisher {
    /// Publishes the first status.
    pub(super) fn new(status: &Status, network: &Network, metrics: Arc<Metrics>) -> Self {
        let member = watch::Sender::new(MemberStatus { phase: Phase::Starting, ..MemberStatus::default() });
        let publisher =
            Self { member, roster: network.roster.clone(), peers: network.peers.clone(), metrics };
        publisher.publish(status);
        publisher
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<MemberStatus> {
        self.member.subscribe()
    }

    /// Publishes the peer that serves this member's clients, until the future is dropped.
    pub(super) async fn choose_peers(self, dispatcher: Dispatcher) {
        dispatcher.choose_peers(self.member).await;
    }

    /// Tells the services that the member is stopping. No later status undoes that.
    pub(super) fn announce_stop(&self) {
        self.member.send_modify(|status| status.phase = Phase::Stopping);
    }

    /// Logs the start and the end of each referral, until the future is dropped. The log may block, so the loop does not write it.
    pub(super) async fn log_referrals(self) {
        let (mut status, mut logged) = (self.subscribe(), None);
        while let Ok(reason) =
            status.wait_for(|it| it.referral_error() != logged).await.map(|it| it.referral_error())
        {
            log_referral(reason.as_ref());
            logged = reason;
        }
    }

    /// Publishes a status to the services and the metrics, and gives the transport the membership and this member's peer URLs.
    /// The caller holds a borrow of the node's channel, so that no older status can replace a newer one.
    pub(super) fn publish(&self, status: &Status) {
        self.metrics.observe(status);
        let own = status.members.iter().find(|member| member.id == status.member_id);
        if let Some(own) = own {
            self.peers.transport().set_own_urls(own.peer_urls.clone());
        }
        let mut next = MemberStatus {
            cluster_id: status.cluster_id,
            member_id: status.member_id,
            leader: status.leader,
            term: status.term,
            condition: status.condition,
            referral: status.referral,
            serving_peer: ServingPeer::None,
            stop_reason: status.stop_reason.clone(),
            is_in_transition: status.is_in_transition,
            has_native_state: status.has_native_state(),
            cluster_version: status.cluster_version.clone().unwrap_or_default(),
            compact_revision: status.compact_revision,
            alarms: status.alarms.clone(),
            members: status.members.clone(),
            removed_members: status.removed_members.clone(),
            leader_since: None,
            phase: Phase::Running,
            start: match own {
                _ if status.published => Start::Ready,
                Some(own) if !own.client_urls.is_empty() => Start::Resumed,
                _ => Start::Empty,
            },
        };
        self.member.send_if_modified(|current| {
            if next.leader.is_none() || current.phase == Phase::Stopping {
                next.phase = current.phase;
            }
            let is_same_leader = current.leader == next.leader;
            next.leader_since = if is_same_leader { current.leader_since } else { Some(SystemTime::now()) };
            next.serving_peer = next_serving_peer(current, &next);
            let changed = *current != next;
            *current = next;
            changed
        });
        *self.roster.write().unwrap_or_else(PoisonError::into_inner) = Roster::from(status);
    }
}

fn log_referral(reason: Option<&Error>) {
    match reason {
        Some(reason) => tracing::warn!(%reason, "referring clients to the other members"),
        None => tracing::info!("stopped referring clients to the other members"),
    }
}

/// Returns the function that renders `/metrics`. It first asks the node for its status, so that the counters
/// include every acknowledged request.
pub(super) fn scraper(inbox: &Inbox, status: &watch::Receiver<Status>, metrics: &Arc<Metrics>) -> Scraper {
    let shared = (inbox.clone(), status.clone(), metrics.clone());
    Arc::new(move || {
        let (inbox, mut status, metrics) = shared.clone();
        Box::pin(async move {
            status.mark_unchanged();
            if inbox.send(Event::PublishStatus).is_ok() {
                let _ = tokio::time::timeout(SCRAPE_STATUS_TIMEOUT, status.changed()).await;
            }
            metrics.observe(&status.borrow());
            metrics.encode()
        })
    })
}
