//! The member's listeners and the routes that each serves.
//!
//! All ports are bound before the member's data is opened. Peer and metrics ports are served first, because a
//! quorum needs the peers and a liveness probe must succeed without a quorum.
//! The client ports serve only the status until `readiness` opens them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use cairn_client::method::Method;
use cairn_client::tls::Acceptor;
use cairn_core::node::Status;
use cairn_net::admit::{Admission, PassedCalls, Policy};
use cairn_net::api::Api;
use cairn_net::dispatch::Dispatcher;
use cairn_net::dispatch::handle::Handle;
use cairn_net::http::browsers::Browsers;
use cairn_net::http::client_port::{self, ClientHttp, Scraper};
use cairn_net::http::importing;
use cairn_net::http::peer_port;
use cairn_net::http::v2::{MessageStats, V2Http};
use cairn_net::http_response::{JSON, respond};
use cairn_net::listener::threads::ConnectionThreads;
use cairn_net::listener::{Door, Encryption, Listener, ListenerOptions, Serving, SocketOptions};
use cairn_net::peer::{LENDING_PATH, MESSAGES_PATH};
use cairn_net::respond::budget::Budget;
use cairn_net::routes::{Grpc, HttpRouter, Port as Kind, RouteTable};
use cairn_net::service::ServerInfo;
use cairn_net::wire::gateway;
use futures::future::join_all;
use http::StatusCode;
use tokio::runtime;
use tokio::sync::watch;
use tonic::service::Routes;

use crate::config::{Config, Url};
use crate::debug_vars;
use crate::driver::Peers;
use crate::guards::{Guards, Role};
use crate::log;
use crate::metrics::Metrics;
use crate::profile;
use crate::security::Security;
use crate::top::Top;
use crate::ui::{self, ClusterView, Ui};

/// How long requests in flight may take to complete at shutdown.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// gRPC's default for the minimum time between a client's pings.
const PINGS_MIN_TIME: Duration = Duration::from_secs(5 * 60);

/// The gRPC methods of the peer port.
const PEER_METHODS: [&str; 4] = [
    "/cairn.peer.Peer/Messages",
    "/cairn.peer.Peer/InstallSnapshot",
    "/cairn.peer.Peer/Call",
    "/cairn.peer.Peer/PassOn",
];

/// A bound address with the schemes of its URLs.
struct Port {
    listener: Listener,
    plain: bool,
    tls: bool,
}

impl Port {
    /// Starts serving. `acceptor` performs the TLS handshakes if the port has an `https` URL.
    fn serve(
        self,
        acceptor: &Option<Acceptor>,
        (pages, grpc): (HttpRouter, Grpc),
        options: &ListenerOptions,
    ) -> Result<Serving, String> {
        let encryption = match (self.tls, acceptor.clone()) {
            (false, _) => Encryption::Off,
            (true, Some(acceptor)) if self.plain => Encryption::Optional(acceptor),
            (true, Some(acceptor)) => Encryption::Required(acceptor),
            (true, None) => return Err("an https URL has no certificate".to_owned()),
        };
        let options = ListenerOptions { encryption, ..options.clone() };
        self.listener.serve(pages, grpc, options).map_err(|error| error.to_string())
    }

    fn address(&self) -> String {
        self.listener.local_addr().map_or_else(|| "a unix socket".to_owned(), |addr| addr.to_string())
    }
}

/// The bound listeners by purpose.
pub(crate) struct Ports {
    peer: Vec<Port>,
    client: Vec<Port>,
    http: Vec<Port>,
    metrics: Vec<Port>,
}

impl Ports {
    /// Binds every address of the configuration.
    pub(crate) fn bind(config: &Config) -> Result<Self, String> {
        // Like Go, always set SO_REUSEADDR, so that lingering connections do not block a restart.
        let sockets = SocketOptions { reuse_port: config.socket_reuse_port, reuse_address: true };
        let bind = |urls: &[Url]| -> Result<Vec<Port>, String> {
            // The same address with both schemes is one port that accepts both.
            let mut ports = BTreeMap::<String, Port>::new();
            // `0.0.0.0` comes last, because it would also take the IPv6 addresses that other URLs name.
            let (last, first): (Vec<_>, Vec<_>) = urls.iter().partition(|url| url.host == "0.0.0.0");
            for url in first.into_iter().chain(last) {
                let address = format!("{}{}", url.host_port(), url.path);
                if let Some(port) = ports.get_mut(&address) {
                    port.plain |= !url.is_tls();
                    port.tls |= url.is_tls();
                    continue;
                }
                let listener = Listener::bind(&url.to_string(), &sockets).map_err(|e| e.to_string())?;
                ports.insert(address, Port { listener, plain: !url.is_tls(), tls: url.is_tls() });
            }
            Ok(ports.into_values().collect())
        };
        Ok(Self {
            peer: bind(&config.listen_peer_urls)?,
            client: bind(&config.listen_client_urls)?,
            http: bind(&config.listen_client_http_urls)?,
            metrics: bind(&config.listen_metrics_urls)?,
        })
    }
}

/// Serves the ports of the HTTP proxy.
pub(crate) fn serve_pages(
    config: &Config,
    security: &Security,
    guards: &Guards,
    table: &RouteTable,
) -> Result<Vec<Serving>, String> {
    let only_clients = Config { listen_peer_urls: Vec::new(), ..config.clone() };
    let Ports { client, http, metrics, .. } = Ports::bind(&only_clients)?;
    let budget = Budget::new(config.response_bytes_max);
    let acceptor = security.client.clone().or_else(|| security.metrics.clone());
    let mut serving = Vec::new();
    for (ports, kind) in [(client, Kind::Client), (http, Kind::ClientHttp), (metrics, Kind::Metrics)] {
        for port in ports {
            let options = ListenerOptions { browsers: browsers(config), ..guards.options(kind, &budget) };
            serving.push(port.serve(&acceptor, table.for_port(kind), &options)?);
        }
    }
    Ok(serving)
}

/// Returns the web pages that may use the client ports.
fn browsers(config: &Config) -> Arc<Browsers> {
    let advertised = config.advertise_client_urls.iter().map(|url| url.host.clone());
    let hosts = advertised.chain(config.host_whitelist.iter().cloned()).collect();
    Arc::new(Browsers { origins: config.cors.clone(), hosts })
}

/// Serves the probes of a member that is importing etcd's files. Peers and gRPC clients find the member down.
pub(crate) fn serve_import(config: &Config, security: &Security) -> Result<Vec<Serving>, String> {
    let Ports { client, http, metrics, .. } =
        Ports::bind(&Config { listen_peer_urls: Vec::new(), ..config.clone() })?;
    let pages = if http.is_empty() { client } else { http };
    let guards = Guards::new(Role::Member, false);
    let table = importing::routes();
    let mut serving = Vec::new();
    for (ports, kind, acceptor) in
        [(pages, Kind::ClientHttp, &security.client), (metrics, Kind::Metrics, &security.metrics)]
    {
        let options = ListenerOptions { serves_http2: false, ..guards.options(kind, &Budget::default()) };
        let acceptor = acceptor.as_ref().map(Acceptor::without_http2);
        for port in ports {
            serving.push(port.serve(&acceptor, table.for_port(kind), &options)?);
        }
    }
    Ok(serving)
}

/// The services behind the client ports.
pub(crate) struct ClientServices {
    /// For the member's own tasks. Routes do not get it, because it bypasses admission.
    pub(crate) handle: Handle,
    /// For the tasks that serve clients outside the routes.
    pub(crate) dispatcher: Dispatcher,
    pub(crate) passed_calls: Arc<PassedCalls>,
    pub(crate) info: ServerInfo,
    pub(crate) top: Arc<Top>,
    pub(crate) http: ClientHttp,
    /// The status page, if it is enabled.
    pub(crate) ui: Option<Ui>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) started_in_transition: bool,
    pub(crate) metrics: Arc<Metrics>,
}

/// The member's listeners, both waiting and being served.
pub(crate) struct Listeners {
    waiting: Option<Ports>,
    pub(crate) guards: Guards,
    max_concurrent_streams: u32,
    keepalive_interval: Option<Duration>,
    keepalive_timeout: Duration,
    /// The threads that serve the client and metrics ports.
    threads: ConnectionThreads,
    /// Serves the peer ports. A multi-threaded runtime would wake a second thread for each message.
    peer_thread: ConnectionThreads,
    security: Security,
    pings_min_time: Duration,
    /// The JSON gateway's request size limit, or `None` if the gateway is disabled.
    has_gateway: bool,
    /// `--enable-pprof`.
    profiles: bool,
    browsers: Arc<Browsers>,
    door: Door,
    /// The address of each client port, and whether it has TLS and plain text.
    client_ports: Vec<(String, bool, bool)>,
    peers: Vec<Serving>,
    clients: Vec<Serving>,
}

impl Listeners {
    pub(crate) fn new(
        ports: Ports,
        config: &Config,
        security: Security,
        guards: Guards,
    ) -> Result<Self, String> {
        let chosen = config.grpc_keepalive_min_time;
        // Use at least two threads, because one may be running the event loop.
        let threads = std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2));
        let threads = ConnectionThreads::start("clients", threads)
            .map_err(|error| format!("cannot start the threads for client connections: {error}"))?;
        // Sharing the clients' thread would save a tenth of an update's CPU time, but heartbeats would wait behind the
        // clients' TLS handshakes.
        let peer_thread = ConnectionThreads::start("peers", 1)
            .map_err(|error| format!("cannot start the thread for peer connections: {error}"))?;
        Ok(Self {
            threads,
            peer_thread,
            waiting: Some(ports),
            guards,
            max_concurrent_streams: config.max_concurrent_streams,
            keepalive_interval: (!config.grpc_keepalive_interval.is_zero())
                .then_some(config.grpc_keepalive_interval),
            keepalive_timeout: config.grpc_keepalive_timeout,
            security,
            has_gateway: config.enable_grpc_gateway,
            pings_min_time: if chosen.is_zero() { PINGS_MIN_TIME } else { chosen },
            profiles: config.enable_pprof,
            browsers: browsers(config),
            door: Door::closed(ui::is_status),
            client_ports: Vec::new(),
            peers: Vec::new(),
            clients: Vec::new(),
        })
    }

    /// Starts serving the peer ports.
    pub(crate) fn serve_peers(&mut self, peers: &Peers, services: &ClientServices) -> Result<(), String> {
        let table = peer_routes(peers, services);
        let threads = Some(self.peer_thread.clone());
        // One connection carries the calls of all clients of a sick peer.
        let options = ListenerOptions {
            endpoint: "peer",
            threads,
            max_concurrent_streams: u32::MAX,
            ..self.options(Kind::Peer, services)
        };
        let lent = Port {
            listener: peers.transport().lend_connections(),
            plain: self.waiting.iter().flat_map(|ports| &ports.peer).all(|port| port.plain),
            tls: self.security.lent.is_some(),
        };
        self.peers.push(lent.serve(&self.security.lent, table.for_port(Kind::Peer), &options)?);
        for port in self.waiting.iter_mut().flat_map(|ports| ports.peer.drain(..)) {
            tracing::info!(address = port.address(), "serving peer traffic");
            self.peers.push(port.serve(&self.security.peer, table.for_port(Kind::Peer), &options)?);
        }
        Ok(())
    }

    /// Starts serving the metrics ports.
    pub(crate) fn serve_metrics(&mut self, client_services: &ClientServices) -> Result<(), String> {
        let runtimes = self.threads.runtimes().chain(self.peer_thread.runtimes()).cloned();
        let runtimes = runtimes.chain([runtime::Handle::current()]);
        client_services.metrics.count_tasks(runtimes);
        let options = self.client_options(Kind::Metrics, client_services);
        let mut table = client_port::routes(client_services.http.clone());
        register_transition(&mut table, client_services);
        for port in self.waiting.iter_mut().flat_map(|ports| ports.metrics.drain(..)) {
            tracing::info!(address = port.address(), "serving metrics");
            self.clients.push(port.serve(&self.security.metrics, table.for_port(Kind::Metrics), &options)?);
        }
        Ok(())
    }

    /// Starts serving the status on the client ports. Other clients wait for [`Self::open_to_clients`].
    pub(crate) fn serve_clients(&mut self, client_services: &ClientServices) -> Result<(), String> {
        let Some(ports) = self.waiting.take() else { return Ok(()) };
        let door = Some(self.door.clone());
        let options = ListenerOptions { door, ..self.client_options(Kind::Client, client_services) };
        let mut table = self.client_routes(client_services);
        register_transition(&mut table, client_services);
        let kind = if ports.http.is_empty() { Kind::Client } else { Kind::ClientGrpc };
        for port in ports.client {
            self.client_ports.push((port.address(), port.tls, port.plain));
            // etcd serves a TLS port that also has HTTP routes through Go's HTTP server, which does not limit pings.
            let keepalive_min_time = (kind == Kind::ClientGrpc || !port.tls).then_some(self.pings_min_time);
            let options = ListenerOptions { keepalive_min_time, ..options.clone() };
            self.clients.push(port.serve(&self.security.client, table.for_port(kind), &options)?);
        }
        for port in ports.http {
            self.clients.push(port.serve(
                &self.security.client,
                table.for_port(Kind::ClientHttp),
                &options,
            )?);
        }
        Ok(())
    }

    /// Serves all clients from now on, and logs that with etcd's messages the first time.
    pub(crate) fn open_to_clients(&mut self) {
        for (address, tls, plain) in self.client_ports.drain(..) {
            if tls {
                tracing::info!(address, "serving client traffic securely");
            }
            if plain {
                tracing::info!(address, "serving client traffic insecurely; this is strongly discouraged!");
            }
        }
        self.door.open();
    }

    fn options(&self, kind: Kind, services: &ClientServices) -> ListenerOptions {
        let Self { max_concurrent_streams, keepalive_interval, keepalive_timeout, .. } = *self;
        ListenerOptions {
            max_concurrent_streams,
            keepalive_interval,
            keepalive_timeout,
            ..self.guards.options(kind, &services.info.budget)
        }
    }

    /// Returns the options that the client and metrics ports share.
    fn client_options(&self, kind: Kind, client_services: &ClientServices) -> ListenerOptions {
        ListenerOptions {
            threads: Some(self.threads.clone()),
            browsers: self.browsers.clone(),
            throttled: Some(client_services.metrics.held_back().clone()),
            ..self.options(kind, client_services)
        }
    }

    /// Builds the routes of the client ports.
    fn client_routes(&self, client_services: &ClientServices) -> RouteTable {
        let admission = &client_services.http.admission;
        let api = Api::new(admission.clone(), client_services.info.clone());
        let gateway = self.has_gateway.then(|| gateway::router(api.clone()));
        let ui = client_services.ui.clone().filter(|_| gateway.is_some());
        let page = ui.is_some().then_some(ui::PATH);
        let mut table = client_port::routes(ClientHttp { gateway, page, ..client_services.http.clone() });
        if let Some(ui) = ui {
            ui.register(&mut table);
        }
        client_services.cluster.clone().register(&mut table);
        table.grpc(
            Method::ALL.iter().map(|method| (method.row().path, method.row().policy)),
            Kind::GRPC,
            Grpc::Api(api),
        );
        client_services.top.clone().register(&mut table);
        if self.profiles {
            profile::register(&mut table, Policy::Anybody);
        }
        table
    }

    /// Shuts down all client ports concurrently, with a grace period.
    pub(crate) async fn stop_clients(&mut self) {
        self.waiting = None;
        join_all(self.clients.drain(..).map(|serving| serving.shutdown(GRACE_PERIOD))).await;
    }

    /// Shuts down the peer ports without a grace period, because peers never close their streams.
    pub(crate) async fn stop_peers(&mut self) {
        join_all(self.peers.drain(..).map(|serving| serving.shutdown(Duration::ZERO))).await;
    }
}

fn peer_routes(peers: &Peers, services: &ClientServices) -> RouteTable {
    let mut table = peer_port::routes(services.handle.status());
    let service = Routes::new(peers.transport().service().into_server());
    table.grpc(PEER_METHODS.map(|path| (path, Policy::Peer)), Kind::PEER, service);
    let upgrade = peers.transport().service().into_upgrade_handler();
    table.http(MESSAGES_PATH, Policy::Peer, Kind::PEER, upgrade);
    table.http(LENDING_PATH, Policy::Peer, Kind::PEER, peers.transport().service().into_lending_handler());
    if let Some(transport) = peers.etcd() {
        cairn_rafthttp::routes(
            &mut table,
            transport,
            &services.handle,
            &services.http.admission,
            log::timestamp,
        );
    }
    table
}

/// Adds the routes that show how much a member in a transition has verified, and that request a comparison.
/// A port for gRPC has them too, because `cairnctl convert` knows only the advertised URLs.
fn register_transition(table: &mut RouteTable, client_services: &ClientServices) {
    if client_services.started_in_transition {
        let metrics = client_services.metrics.clone();
        let report =
            move || std::future::ready(respond(StatusCode::OK, JSON, metrics.shadow_report().to_string()));
        let ports = &[Kind::Client, Kind::ClientGrpc, Kind::ClientHttp, Kind::Metrics];
        table.http("/shadow", Policy::Public, ports, get(report));
    }
}

/// Builds the state of the client ports' HTTP endpoints.
pub(crate) fn pages(
    config: &Config,
    admission: Admission,
    scraper: Scraper,
    metrics: Arc<Metrics>,
    status: watch::Receiver<Status>,
) -> ClientHttp {
    let messages = {
        let (metrics, status) = (metrics.clone(), status.clone());
        move || {
            let status = status.borrow();
            let others = status.members.iter().map(|member| member.id).filter(|id| *id != status.member_id);
            MessageStats {
                appends_received: status.appends_received,
                appends_sent: status.appends_sent,
                followers: others.map(|id| (id, metrics.peer(id).follower_stats())).collect(),
            }
        }
    };
    let keys = {
        let metrics = metrics.clone();
        Arc::new(move |event| metrics.keys(event))
    };
    ClientHttp {
        v2: V2Http::new(admission.clone(), config.enable_v2, Arc::new(messages)).with_observer(keys),
        admission,
        vars: Arc::new(move || debug_vars::page(&status.borrow())),
        on_health_check: Arc::new(move |check| metrics.health_checked(check)),
        metrics: scraper,
        set_log_level: log::set_level,
        probe_timeout: config.request_timeout(),
        cors: config.cors.clone(),
        host_whitelist: config.host_whitelist.clone(),
        gateway: None,
        page: None,
    }
}
