//! Every route of every listener in every role, called by an anonymous client, a user without permissions,
//! and root.
//!
//! Each process lists its routes in its debug log, from the table that builds its routers. The expected
//! permissions are listed here and in `cases`, so a new route fails the test until its permissions are added.
//! Each listener also receives requests for all routes that it does not list, and must not serve them.

use std::collections::BTreeSet;

use cairn_client::proto::{migrationpb, prefixpb};
use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Cluster, Ports, Process, free_port, loopback_url};
use prost::Message as _;
use serde_json::{Value, json};

use super::cases::{Case, Need, cases};
use super::setup::{connect, enable_auth, http, start};
use super::{call, is_refusal, methods, pb, token};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    Anonymous,
    Limited,
    Root,
}
use Caller::{Anonymous, Limited, Root};

/// The routes of one listener.
#[derive(Clone, Debug, Default)]
struct Routes {
    http: BTreeSet<String>,
    grpc: BTreeSet<String>,
}

impl Routes {
    /// Waits for the log line in which a process lists the routes of one kind of port.
    fn logged(log: impl Fn() -> String, port: &str) -> Self {
        let line = eventually(&format!("the routes of {port} are logged"), || {
            let log = log();
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["msg"] == "serving routes" && line["port"] == port)
        });
        let paths = |protocol: &str| {
            let routes = line["routes"].as_str().unwrap().split(", ");
            routes
                .filter_map(|route| Some(route.strip_prefix(protocol)?.split_once(' ')?.0.to_owned()))
                .collect()
        };
        Self { http: paths("HTTP "), grpc: paths("gRPC /") }
    }

    fn assert_monitoring_only(&self) {
        let monitors = |path: &String| {
            ["/metrics", "/health", "/livez", "/readyz"].iter().any(|part| path.contains(part))
                || path == "/shadow"
        };
        assert!(
            self.http.contains("/metrics") && self.http.iter().all(monitors) && self.grpc.is_empty(),
            "{self:?}"
        );
    }
}

/// Returns the methods to call an HTTP route with, each with the least privileged caller that may use it.
fn expected(path: &str, v2: bool) -> Vec<(&'static str, Caller)> {
    if let Some(call) = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/")) {
        return vec![match call {
            "auth/authenticate" | "auth/status" | "{*unknown}" => ("POST", Anonymous),
            "cluster/member/list" | "maintenance/status" | "maintenance/alarm" => ("POST", Limited),
            // The list of leases includes one with keys.
            _ if call.contains("lease/") && !call.ends_with("leases") => ("POST", Limited),
            _ => ("POST", Root),
        }];
    }
    let reader = if v2 { Anonymous } else { Limited };
    match path.split('{').next().unwrap().trim_end_matches('/') {
        "/metrics" | "/health" | "/livez" | "/readyz" | "/version" | "/debug/vars" | "/debug/pprof"
        | "/ui" => {
            vec![("GET", Anonymous)]
        }
        "/members"
        | "/cairn/messages"
        | "/cairn/lend"
        | "/proxy/health"
        | "/proxy/metrics"
        | "/v2/config/local/proxy" => {
            vec![("GET", Anonymous)]
        }
        "/ui/api/status" | "/diagnosis" => vec![("GET", Limited)],
        "/diagnosis/clients" => vec![("GET", Root)],
        "/ui/api/groups" | "/ui/api/changes" => vec![("POST", Root)],
        "/shadow" => vec![("GET", Anonymous)],
        "/cairn/top" => vec![("GET", Root)],
        "/config/local/log" => vec![("PUT", Root)],
        "/v2/machines" | "/v2/stats/self" | "/v2/stats/leader" | "/v2/stats/store" => vec![("GET", reader)],
        "/v2/members" if path.ends_with('}') => {
            vec![("GET", reader), ("POST", Root), ("PUT", Root), ("DELETE", Root)]
        }
        "/v2/members" => vec![("GET", reader), ("POST", Root)],
        "/v2/keys" => vec![("GET", Root), ("POST", Root), ("PUT", Root), ("DELETE", Root)],
        "/v2/auth/enable" => vec![("GET", Anonymous), ("PUT", Root)],
        "/v2/auth/users" | "/v2/auth/roles" if path.ends_with('}') => {
            vec![("GET", Root), ("PUT", Root), ("DELETE", Root)]
        }
        "/v2/auth/users" | "/v2/auth/roles" => vec![("GET", Root)],
        _ => panic!("no permissions are listed for {path}"),
    }
}

/// Returns a path that matches a route's pattern.
fn example(pattern: &str) -> String {
    let Some((prefix, name)) = pattern.split_once('{') else { return pattern.to_owned() };
    let value = match name {
        "check}" => "serializable_read",
        "file}" => "dom.js",
        "profile}" => "cmdline",
        _ => "abc",
    };
    format!("{prefix}{value}")
}

/// A member with authentication enabled.
struct Server {
    cluster: Cluster,
    ports: Ports,
    v2: bool,
    cases: Vec<Case>,
    /// The tokens, indexed by [`Caller`].
    tokens: [Option<String>; 3],
}

impl Server {
    async fn start(flags: &[&str]) -> Self {
        let (cluster, ports) = start(&[&["--log-level=debug"], flags].concat());
        let mut leases = pb::lease_client::LeaseClient::new(connect(ports.client).await);
        let lease =
            leases.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3600 }).await.unwrap().into_inner();
        ctl(&cluster.client_url(0), &format!("put x/leased 1 --lease={:x}", lease.id));
        // The observed election needs a leader.
        ctl(&cluster.client_url(0), "put abc/leader 1");
        enable_auth(&cluster);
        let mut cases = cases(&lease);
        // Root's call must not revoke the lease that the other cases need.
        let revoke = cases.iter_mut().find(|case| case.method.ends_with("/LeaseRevoke")).unwrap();
        (revoke.request, revoke.need) =
            (pb::LeaseRevokeRequest { id: 2 }.encode_to_vec().into(), Need::AnyUser);
        let begin = migrationpb::command::Step::Begin(Default::default());
        // All these requests begin with the prefix.
        let prefix = prefixpb::UnlimitRequest { prefix: "unused/".into() }.encode_to_vec();
        for (method, request, need) in [
            (
                "migrationpb.Migration/Apply",
                migrationpb::Command { step: Some(begin) }.encode_to_vec(),
                Need::Root,
            ),
            ("migrationpb.Migration/Status", Vec::new(), Need::Root),
            ("migrationpb.Migration/FinishConversion", Vec::new(), Need::Root),
            ("compressionpb.Compression/Status", Vec::new(), Need::AnyUser),
            ("compressionpb.Compression/Enable", Vec::new(), Need::Root),
            ("prefixpb.Prefixes/List", Vec::new(), Need::AnyUser),
            ("prefixpb.Prefixes/Limit", prefix.clone(), Need::Root),
            ("prefixpb.Prefixes/Unlimit", prefix.clone(), Need::Root),
            ("prefixpb.Prefixes/Hold", prefix.clone(), Need::Root),
            ("prefixpb.Prefixes/Write", prefix.clone(), Need::Root),
            ("prefixpb.Prefixes/Release", prefix, Need::Root),
            ("grpc.health.v1.Health/List", Vec::new(), Need::Nothing),
            ("grpc.health.v1.Health/Check", Vec::new(), Need::Nothing),
            ("grpc.health.v1.Health/Watch", Vec::new(), Need::Nothing),
            ("cairn.peer.Peer/Messages", Vec::new(), Need::Nothing),
            ("cairn.peer.Peer/InstallSnapshot", Vec::new(), Need::Nothing),
            ("cairn.peer.Peer/PassOn", Vec::new(), Need::Nothing),
            ("cairn.peer.Peer/Call", Vec::new(), Need::Nothing),
        ] {
            cases.push(Case {
                method,
                fields: &[],
                request: request.into(),
                need,
                streams: false,
                ends_test: false,
            });
        }
        let mut server = Self { cluster, ports, v2: false, cases, tokens: Default::default() };
        server.log_in().await;
        server
    }

    async fn log_in(&mut self) {
        let channel = connect(self.ports.client).await;
        self.tokens = [None, token(&channel, "nobody").await, token(&channel, "root").await];
    }

    /// Undoes root's call of `AuthDisable`.
    async fn enable_again(&mut self) {
        ctl(&self.cluster.client_url(0), "auth enable");
        self.log_in().await;
    }

    fn routes(&self, port: &str) -> Routes {
        Routes::logged(|| self.cluster.members[0].full_log(), port)
    }

    fn proxy(&self, name: &str, line: &str, port: u16) -> Process {
        let mut proxy = Side::Cairn.spawn(self.cluster.directory(), name, line);
        proxy.wait_healthy(&loopback_url(port)).unwrap();
        proxy
    }

    /// Checks a listener that lists `routes`. `all` has the HTTP routes that other listeners serve.
    async fn check(&mut self, name: &str, port: u16, routes: &Routes, all: &Routes) {
        let mut wrong = Vec::new();
        for caller in [Anonymous, Limited, Root] {
            for path in routes.http.union(&all.http) {
                wrong.extend(self.check_http(port, path, routes.http.contains(path), caller).await);
            }
        }
        wrong.extend(self.check_grpc(name, port, routes).await);
        assert!(wrong.is_empty(), "{name}:\n{}", wrong.join("\n"));
    }

    async fn check_http(&mut self, port: u16, path: &str, listed: bool, caller: Caller) -> Vec<String> {
        // This one document is a valid request for every route, and names no real member.
        let key = "YWJj";
        let body = json!({
            "key": key, "name": key, "user": key, "role": key, "perm": { "key": key }, "Level": "DEBUG", "TTL": 60,
            "create_request": { "key": key }, "compare": [{ "key": key }], "lease": 2, "ID": 1, "targetID": 1,
            "leader": { "name": key, "key": key, "rev": 1, "lease": 2 }, "peerURLs": [self.ports.peer_url()],
        });
        let credentials = match self.v2 && path.starts_with("/v2/") {
            true => ["", "nobody:pw", "root:pw"][caller as usize].to_owned(),
            false => self.tokens[caller as usize].clone().unwrap_or_default(),
        };
        let mut wrong = Vec::new();
        for (method, least) in expected(path, self.v2) {
            let (status, text) = http(port, method, &example(path), &credentials, &body).await;
            let served = text != "404 page not found\n";
            // A served diagnosis quotes the refusals of earlier requests.
            let quotes = status == 200 && (path.starts_with("/diagnosis") || path == "/ui/api/status");
            let has_error = text.contains("user name is empty") || text.contains("permission denied");
            let refused = status == 401 || has_error && !quotes;
            if served != listed || status == 405 || listed && refused != (caller < least) {
                wrong.push(format!("{caller:?}: {method} {path}: {status} {text:.200}"));
            }
            if path.ends_with("auth/disable") && status == 200 {
                self.enable_again().await;
            }
        }
        wrong
    }

    async fn check_grpc(&mut self, name: &str, port: u16, routes: &Routes) -> Vec<String> {
        let defined = methods(&super::all_descriptors()).into_iter().map(|(method, _)| method);
        // Cairn is only a client of the trace collector.
        let defined = defined.filter(|method| !method.starts_with("opentelemetry.")).collect();
        let (channel, mut wrong) = (connect(port).await, Vec::new());
        for method in routes.grpc.union(&defined) {
            let case =
                self.cases.iter().filter(|case| case.method == method).min_by_key(|case| case.ends_test);
            let case = case.unwrap_or_else(|| panic!("no permissions are listed for {method}")).clone();
            let least = match case.need {
                // The proxy lists itself.
                _ if name == "gRPC proxy" && method.ends_with("/MemberList") => Anonymous,
                Need::Login | Need::Nothing => Anonymous,
                Need::AnyUser => Limited,
                _ => Root,
            };
            for caller in [Anonymous, Limited, Root] {
                let response = call(&channel, &case, self.tokens[caller as usize].as_deref()).await;
                let served =
                    !response.as_ref().is_err_and(|status| status.code() == tonic::Code::Unimplemented);
                if served != routes.grpc.contains(method)
                    || served && is_refusal(&case, &response) != (caller < least)
                {
                    wrong.push(format!("{caller:?}: {method}: {response:?}"));
                }
                if method.ends_with("/AuthDisable") && response.is_ok() {
                    self.enable_again().await;
                }
            }
        }
        wrong
    }
}

#[tokio::test]
async fn every_route_of_a_member() {
    let metrics = free_port();
    let mut server = Server::start(&[&format!("--listen-metrics-urls=http://127.0.0.1:{metrics}")]).await;
    let mut all = server.routes("Client");
    assert!(all.http.len() > 100 && all.grpc.len() > 50, "{all:?}");
    all.http.extend(server.routes("Peer").http);
    server.routes("Metrics").assert_monitoring_only();
    for (kind, port) in [("Client", server.ports.client), ("Metrics", metrics), ("Peer", server.ports.peer)] {
        let routes = server.routes(kind);
        server.check(kind, port, &routes, &all).await;
    }
}

#[tokio::test]
async fn every_route_of_a_member_with_all_options() {
    let mut server = Server::start(&[]).await;
    let Ports { client: port, peer: metrics } = Ports::free();
    let member = &mut server.cluster.members[0];
    member.kill();
    // This marker adds the routes of a member in a conversion.
    std::fs::write(member.data_dir.join("member/snap/db.shadow"), "").unwrap();
    member.flags.extend(["--enable-v2".to_owned(), "--enable-pprof".to_owned()]);
    member.flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{port}"));
    member.flags.push(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
    member.spawn().unwrap();
    let all = server.routes("ClientHttp");
    assert!(["/v2/keys", "/debug/pprof/", "/shadow"].iter().all(|path| all.http.contains(*path)), "{all:?}");
    server.routes("Metrics").assert_monitoring_only();
    server.log_in().await;
    server.v2 = true;
    for (path, body) in [
        ("users/root", json!({ "user": "root", "password": "pw" })),
        ("users/nobody", json!({ "user": "nobody", "password": "pw" })),
        ("roles/guest", json!({ "role": "guest" })),
        ("enable", json!({})),
    ] {
        let (status, text) = http(port, "PUT", &format!("/v2/auth/{path}"), "", &body).await;
        assert!(status < 300, "{path}: {text}");
    }
    for (kind, port) in [("ClientGrpc", server.ports.client), ("ClientHttp", port), ("Metrics", metrics)] {
        let routes = server.routes(kind);
        server.check(kind, port, &routes, &all).await;
    }
}

#[tokio::test]
async fn every_route_of_the_grpc_proxy() {
    let mut server = Server::start(&[]).await;
    let (Ports { client: port, peer: metrics }, member) = (Ports::free(), server.ports.client_url());
    // Clients must not get the permissions of the proxy's own user.
    let line = format!(
        "grpc-proxy start --debug --user=root:pw --endpoints={member} --listen-addr=127.0.0.1:{port} \
         --metrics-addr=http://127.0.0.1:{metrics}"
    );
    let (proxy, all) = (server.proxy("grpc", &line, port), server.routes("Client"));
    let [client, monitoring] = ["Client", "Metrics"].map(|kind| Routes::logged(|| proxy.log(), kind));
    monitoring.assert_monitoring_only();
    server.check("gRPC proxy", port, &client, &all).await;
    server.check("metrics port", metrics, &monitoring, &all).await;
}

#[tokio::test]
async fn every_route_of_the_http_proxy() {
    let mut server = Server::start(&[]).await;
    let (Ports { client: port, peer: metrics }, peer) = (Ports::free(), server.ports.peer_url());
    let line = format!(
        "--proxy=on --log-level=debug --initial-cluster=m={peer} --listen-client-urls=http://127.0.0.1:{port} \
         --listen-metrics-urls=http://127.0.0.1:{metrics} --data-dir={}/proxy",
        server.cluster.directory().display()
    );
    let (proxy, all) = (server.proxy("http", &line, port), server.routes("Client"));
    let [mut client, monitoring] = ["Client", "Metrics"].map(|kind| Routes::logged(|| proxy.log(), kind));
    monitoring.assert_monitoring_only();
    // These two patterns forward all of the member's routes.
    assert!(client.http.remove("/") && client.http.remove("/{*path}"));
    client.http.extend(all.http);
    server.check("HTTP proxy", port, &client, &client).await;
    server.check("metrics port", metrics, &monitoring, &client).await;
}

/// The gateway copies bytes and has no router, so its routes are those of the member.
#[tokio::test]
async fn every_route_of_the_tcp_gateway() {
    let mut server = Server::start(&[]).await;
    let (port, member) = (free_port(), server.ports.client);
    let line = format!("gateway start --endpoints=127.0.0.1:{member} --listen-addr=127.0.0.1:{port}");
    let (_gateway, routes, peer) =
        (server.proxy("tcp", &line, port), server.routes("Client"), server.routes("Peer"));
    server.check("gateway", port, &routes, &peer).await;
}
