//! Connects a member to its peers: Cairn's transport, and etcd's transport during a transition.

use std::sync::{Arc, Mutex, OnceLock, RwLock};

use cairn_core::api::Member;
use cairn_datadir::miniature;
use cairn_datadir::takeover::undo;
use cairn_net::peer::{PeerConfig, Transport};

use super::Context;
use crate::driver::peer_calls::TopHandler;
use crate::driver::{Peers, Receiver, Roster, Transfers};
use crate::shadow::Shadow;
use crate::startup::InitialState;
use crate::ui;

/// The transports, and the state that they share with the other parts.
pub(super) struct Network {
    pub(super) peers: Arc<Peers>,
    /// The membership, by which the transport judges its callers.
    pub(super) roster: Arc<RwLock<Roster>>,
    /// The snapshots that arrive for the storage thread.
    pub(super) incoming: Arc<Mutex<Transfers>>,
    /// etcd's transport and the receiver of its messages, if the member starts in a transition.
    pub(super) transition: Option<(Arc<Shadow>, cairn_rafthttp::Transport)>,
    /// Receives the calls of peers for `cairnctl top`.
    pub(super) top: Arc<OnceLock<TopHandler>>,
    /// See [`PeerConfig::created_at`].
    pub(super) created_at: u64,
    /// See [`PeerConfig::undone_at`].
    pub(super) undone_at: u64,
    /// See [`InitialState::peers`].
    pub(super) first_peers: Vec<Member>,
}

impl Network {
    /// Creates the transports, and dials the peers that a joining member knows of.
    pub(super) fn connect(context: &Context<'_>, initial_state: &InitialState) -> Result<Self, String> {
        let Context { config, dir, security, ref metrics, ref inbox, .. } = *context;
        let ids = initial_state.metadata;
        let incoming = Arc::new(Mutex::new(Transfers::default()));
        let roster = Arc::new(RwLock::new(Roster::default()));
        let receiver = Arc::new(Receiver {
            events: inbox.clone(),
            dir: dir.clone(),
            options: config.tree_options(),
            incoming: incoming.clone(),
            ids,
            roster: roster.clone(),
            metrics: metrics.clone(),
            report: ui::report,
            etcd: OnceLock::new(),
            top: Arc::default(),
        });
        let runtime = tokio::runtime::Handle::current();
        let (created_at, undone_at) = (undo::created_at(dir)?, undo::undone_at(dir, ids.cluster_id));
        let defaults = PeerConfig::new(ids.cluster_id, ids.member_id);
        let peer_config = PeerConfig {
            queue_messages_max: miniature::in_memory(defaults.queue_messages_max),
            queue_bytes_max: miniature::in_memory(defaults.queue_bytes_max),
            dialer: security.dialer.clone(),
            dial_timeout: config.peer_dial_timeout(),
            created_at,
            undone_at,
            ..defaults
        };
        let transport = Transport::new(peer_config, receiver.clone(), runtime.clone());
        let urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
        transport.set_own_urls(urls.clone());
        let transition = initial_state.marker.is_in_transition().then(|| {
            let shadow = Arc::new(Shadow::new(
                receiver.clone(),
                transport.clone(),
                ids.cluster_id,
                &initial_state.marker,
                initial_state.restarted,
            ));
            let dialer = security.dialer.clone();
            let options = cairn_rafthttp::Options { ids, urls, dialer, bcrypt_cost: config.bcrypt_cost };
            let etcd = receiver
                .etcd
                .get_or_init(|| cairn_rafthttp::Transport::new(options, shadow.clone(), runtime));
            (shadow, etcd.clone())
        });
        let etcd = transition.as_ref().map(|(_, transport)| transport.clone());
        let peers = Arc::new(Peers::new(transport, inbox.clone(), metrics.clone()).with_etcd(etcd));
        for member in &initial_state.peers {
            peers.set_peer(member.id, member.peer_urls.clone());
        }
        Ok(Self {
            peers,
            roster,
            incoming,
            transition,
            top: receiver.top.clone(),
            created_at,
            undone_at,
            first_peers: initial_state.peers.clone(),
        })
    }
}
