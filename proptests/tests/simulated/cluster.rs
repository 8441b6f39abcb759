//! Three members and any number of proxies on a simulated network. A member is the production node, peer transport,
//! services and listener, with its state in memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::Pool;
use cairn_core::cluster::Cluster;
use cairn_core::error::Error;
use cairn_core::node::{Input, Output};
use cairn_core::time::Time;
use cairn_core::types::MemberId;
use cairn_net::admission::Admission;
use cairn_net::auth::{AuthOptions, Authenticator};
use cairn_net::handle::{Call, Handle, MemberStatus};
use cairn_net::listener::{ListenerOptions, Serving};
use cairn_net::peer::{PeerConfig, PeerEvents, SnapshotSink};
use cairn_net::routes::HttpRouter;
use cairn_net::services;
use cairn_proxy::{GrpcProxy, ProxyOptions};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::event_loop::{EventLoop, server_info};
use crate::network::Network;
use crate::peers;

/// The hosts of the client ports and of the peer ports.
pub(crate) const MEMBERS: [&str; 3] = ["m1", "m2", "m3"];
const PEERS: [&str; 3] = ["p1", "p2", "p3"];

enum Event {
    Call(Box<Call>),
    Input(Box<Input>),
}

struct Inbox(mpsc::UnboundedSender<Event>);

impl Inbox {
    fn send(&self, input: Input) {
        // The node's task ends only with the runtime.
        let _ = self.0.send(Event::Input(Box::new(input)));
    }
}

impl PeerEvents for Inbox {
    fn messages(&self, from: MemberId, messages: Vec<Bytes>) {
        messages.into_iter().for_each(|message| self.send(Input::Peer { from, message }));
    }

    fn unreachable(&self, peer: MemberId) {
        self.send(Input::PeerUnreachable { peer });
    }

    fn lost(&self, peer: MemberId) {
        self.send(Input::PeerLost { peer });
    }

    fn connected(&self, peer: MemberId) {
        self.send(Input::PeerConnected { peer });
    }

    fn removed(&self) {
        panic!("no member is removed");
    }

    fn is_removed(&self, _: MemberId) -> bool {
        false
    }

    fn begin_snapshot(&self, _: MemberId, _: Bytes) -> Result<Box<dyn SnapshotSink>, String> {
        panic!("the members keep their whole log");
    }
}

pub(crate) fn urls(hosts: &[&str]) -> Vec<String> {
    hosts.iter().map(|host| format!("http://{host}:2379")).collect()
}

/// Returns the members' client URLs in a random rotation.
pub(crate) fn endpoints(network: &Network) -> Vec<String> {
    let mut urls = urls(&MEMBERS);
    urls.rotate_left(network.below(3) as usize);
    urls
}

/// Starts the members, which run as long as the runtime.
pub(crate) fn start(network: &Network) {
    let initial = PEERS.map(|host| (host.to_owned(), urls(&[host])));
    let cluster = Cluster::from_initial("simulated", &initial).unwrap();
    for (host, peer_host) in MEMBERS.into_iter().zip(PEERS) {
        tokio::spawn(run_member(network.clone(), cluster.clone(), host, peer_host));
    }
}

/// Injects faults between the members, and between the members and `clients`.
pub(crate) async fn inject_faults(network: &Network, clients: &[&str]) {
    let hosts = [&MEMBERS, clients].concat();
    tokio::join!(network.inject_faults(&PEERS), network.inject_faults(&hosts));
}

async fn run_member(network: Network, cluster: Cluster, host: &str, peer_host: &str) {
    let member_id = cluster.members().find(|member| member.name == peer_host).unwrap().id;
    let auth = Arc::new(Authenticator::new(AuthOptions::default()));
    let mut event_loop = EventLoop::new(&cluster, member_id, network.below(u64::MAX), auth.clone());
    let (inbox, mut events) = mpsc::unbounded_channel();
    let config = PeerConfig::new(cluster.id(), member_id);
    let (transport, _peer_port) = peers::serve(&network, peer_host, config, Arc::new(Inbox(inbox.clone())));

    let status =
        watch::Sender::new(MemberStatus { cluster_id: cluster.id(), member_id, ..MemberStatus::default() });
    let submit = move |call| inbox.send(Event::Call(Box::new(call))).map_err(|_| Error::Stopped);
    let admission =
        Admission::new(Handle::new(Arc::new(submit), status.subscribe()), auth.clone(), None, None);
    let routes = services::router(admission, server_info(auth));
    let _client_port =
        network.listen(host).serve(HttpRouter::default(), routes, ListenerOptions::for_test()).unwrap();

    loop {
        let wakeup = event_loop.driver.node.next_wakeup().unwrap().at;
        let input = match timeout(wakeup.since(event_loop.now), events.recv()).await {
            Ok(Some(Event::Call(call))) => event_loop.input(*call),
            Ok(Some(Event::Input(input))) => Some(*input),
            Ok(None) | Err(_) => None,
        };
        event_loop.now = Time(0) + network.elapsed();
        event_loop.handle(input.unwrap_or(Input::Wakeup), |output| match output {
            Output::Send { to, message } => transport.send(to, message),
            Output::SetPeer { id, urls } => transport.set_peer(id, urls),
            _ => {}
        });
        transport.flush();
        let leader = event_loop.driver.node.status().leader;
        status.send_if_modified(|status| std::mem::replace(&mut status.leader, leader) != leader);
    }
}

/// Starts a proxy, which serves until the result is dropped.
pub(crate) fn start_proxy(network: &Network, host: &str, leasing_prefix: &'static str) -> Serving {
    let pool = Pool::new(network.dialer(host), endpoints(network));
    let options = ProxyOptions {
        leasing_prefix: leasing_prefix.into(),
        receive_bytes_max: 1 << 20,
        ..ProxyOptions::default()
    };
    let proxy = GrpcProxy::new(pool.clone(), pool, options);
    tokio::spawn(proxy.clone().own_keys());
    network.listen(host).serve(HttpRouter::default(), proxy.routes(), ListenerOptions::for_test()).unwrap()
}

/// Repeats a request until it succeeds. After the faults, that must happen within a minute.
pub(crate) async fn eventually<T>(
    network: &Network,
    request: impl AsyncFn() -> Result<tonic::Response<T>, tonic::Status>,
) -> T {
    let attempts = async {
        loop {
            match request().await {
                Ok(response) => return response.into_inner(),
                Err(_) => network.pause(500).await,
            }
        }
    };
    timeout(Duration::from_secs(60), attempts).await.expect("a request succeeds after the faults")
}
