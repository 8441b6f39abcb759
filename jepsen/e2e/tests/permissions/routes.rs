//! Every route of every listener in every role, called by an anonymous client, a user without permissions, and root.
//!
//! Each process lists its routes in its debug log, from the table that builds its routers. The expected verdicts stand
//! here and in `cases`, so a new route fails the test until somebody has decided who may use it. Each listener is also
//! sent all routes that it does not list, and must not serve them.

use std::collections::BTreeSet;
use std::path::Path;

use cairn_client::proto::migrationpb;
use cairn_e2e::process::{Cluster, Ports, Program, Side};
use prost::Message as _;
use serde_json::{Value, json};

use super::cases::{Case, Need, cases};
use super::setup::{connect, enable_auth, http, start};
use super::{call, ctl, is_refusal, methods, pb, token};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    Anonymous,
    Limited,
    Root,
}
use Who::{Anonymous, Limited, Root};

/// The routes of one listener.
#[derive(Clone, Debug, Default)]
struct Routes {
    http: BTreeSet<String>,
    grpc: BTreeSet<String>,
}

impl Routes {
    /// Waits for the line in which a process lists the routes of a kind of port.
    fn logged(log: impl Fn() -> String, port: &str) -> Self {
        let line = super::setup::eventually(port, || {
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
        };
        assert!(
            self.http.contains("/metrics") && self.http.iter().all(monitors) && self.grpc.is_empty(),
            "{self:?}"
        );
    }
}

/// The methods with which an HTTP route is called, and the least caller who may use each.
fn expected(path: &str, v2: bool) -> Vec<(&'static str, Who)> {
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
        "/members" | "/proxy/health" | "/proxy/metrics" | "/v2/config/local/proxy" => {
            vec![("GET", Anonymous)]
        }
        "/ui/api/status" => vec![("GET", Limited)],
        "/ui/api/groups" | "/ui/api/changes" => vec![("POST", Root)],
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
        _ => panic!("nobody has decided who may use {path}"),
    }
}

/// A path that matches a route's pattern.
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

/// A member with authentication on.
struct Site {
    cluster: Cluster,
    ports: Ports,
    v2: bool,
    cases: Vec<Case>,
    /// In the order of [`Who`].
    tokens: [Option<String>; 3],
}

impl Site {
    async fn start(flags: &[&str]) -> Self {
        let (cluster, ports) = start(&[&["--log-level=debug"], flags].concat());
        let mut leases = pb::lease_client::LeaseClient::new(connect(ports.client).await);
        let lease =
            leases.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3600 }).await.unwrap().into_inner();
        ctl(&cluster, &format!("put x/leased 1 --lease={:x}", lease.id));
        // The election that is observed has a leader.
        ctl(&cluster, "put abc/leader 1");
        enable_auth(&cluster);
        let mut cases = cases(&lease);
        // Root's call must leave the lease that the other cases need.
        let revoke = cases.iter_mut().find(|case| case.method.ends_with("/LeaseRevoke")).unwrap();
        (revoke.request, revoke.need) =
            (pb::LeaseRevokeRequest { id: 2 }.encode_to_vec().into(), Need::Known);
        let begin = migrationpb::command::Step::Begin(Default::default());
        for (method, request, need) in [
            (
                "migrationpb.Migration/Apply",
                migrationpb::Command { step: Some(begin) }.encode_to_vec(),
                Need::Root,
            ),
            ("migrationpb.Migration/Status", Vec::new(), Need::Root),
            ("grpc.health.v1.Health/Check", Vec::new(), Need::Nothing),
            ("grpc.health.v1.Health/Watch", Vec::new(), Need::Nothing),
            ("cairn.peer.Peer/Messages", Vec::new(), Need::Nothing),
            ("cairn.peer.Peer/InstallSnapshot", Vec::new(), Need::Nothing),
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
        let mut site = Self { cluster, ports, v2: false, cases, tokens: Default::default() };
        site.log_in().await;
        site
    }

    async fn log_in(&mut self) {
        let channel = connect(self.ports.client).await;
        self.tokens = [None, token(&channel, "nobody").await, token(&channel, "root").await];
    }

    /// Undoes root's call of `AuthDisable`.
    async fn enable_again(&mut self) {
        ctl(&self.cluster, "auth enable");
        self.log_in().await;
    }

    fn routes(&mut self, port: &str) -> Routes {
        let name = format!("{}.log", self.cluster.members()[0].spec().name);
        Routes::logged(|| std::fs::read_to_string(self.cluster.folder().join(&name)).unwrap(), port)
    }

    fn proxy(&self, name: &str, line: &str, port: u16) -> Program {
        let args: Vec<&str> = line.split(' ').collect();
        let mut proxy = Program::start(&Side::Ours.binary(), self.cluster.folder(), name, &args);
        proxy.await_healthy(port);
        proxy
    }

    /// Checks a listener that lists `routes`. `all` has the HTTP routes that other listeners serve.
    async fn check(&mut self, name: &str, port: u16, routes: &Routes, all: &Routes) {
        let mut wrong = Vec::new();
        for who in [Anonymous, Limited, Root] {
            for path in routes.http.union(&all.http) {
                wrong.extend(self.check_http(port, path, routes.http.contains(path), who).await);
            }
        }
        wrong.extend(self.check_grpc(name, port, routes).await);
        assert!(wrong.is_empty(), "{name}:\n{}", wrong.join("\n"));
    }

    async fn check_http(&mut self, port: u16, path: &str, listed: bool, who: Who) -> Vec<String> {
        // One document is a valid request for all routes, and names no real member.
        let key = "YWJj";
        let body = json!({
            "key": key, "name": key, "user": key, "role": key, "perm": { "key": key }, "Level": "DEBUG", "TTL": 60,
            "create_request": { "key": key }, "compare": [{ "key": key }], "lease": 2, "ID": 1, "targetID": 1,
            "leader": { "name": key, "key": key, "rev": 1, "lease": 2 }, "peerURLs": [self.ports.peer_url()],
        });
        let credentials = match self.v2 && path.starts_with("/v2/") {
            true => ["", "nobody:pw", "root:pw"][who as usize].to_owned(),
            false => self.tokens[who as usize].clone().unwrap_or_default(),
        };
        let mut wrong = Vec::new();
        for (method, least) in expected(path, self.v2) {
            let (status, text) = http(port, method, &example(path), &credentials, &body).await;
            let served = text != "404 page not found\n";
            let refused =
                status == 401 || text.contains("user name is empty") || text.contains("permission denied");
            if served != listed || status == 405 || listed && refused != (who < least) {
                wrong.push(format!("{who:?}: {method} {path}: {status} {text:.200}"));
            }
            if path.ends_with("auth/disable") && status == 200 {
                self.enable_again().await;
            }
        }
        wrong
    }

    async fn check_grpc(&mut self, name: &str, port: u16, routes: &Routes) -> Vec<String> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../net/client/proto");
        let files = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
        let files = files.filter(|file| file.extension().is_some_and(|extension| extension == "proto"));
        let defined =
            methods(&protox::compile(files, [&folder]).unwrap()).into_iter().map(|(method, _)| method);
        // Cairn is only a client of the trace collector.
        let defined = defined.filter(|method| !method.starts_with("opentelemetry.")).collect();
        let (channel, mut wrong) = (connect(port).await, Vec::new());
        for method in routes.grpc.union(&defined) {
            let case =
                self.cases.iter().filter(|case| case.method == method).min_by_key(|case| case.ends_test);
            let case = case.unwrap_or_else(|| panic!("nobody has decided who may use {method}")).clone();
            let least = match case.need {
                // The proxy lists itself.
                _ if name == "gRPC proxy" && method.ends_with("/MemberList") => Anonymous,
                Need::Login | Need::Nothing => Anonymous,
                Need::Known => Limited,
                _ => Root,
            };
            for who in [Anonymous, Limited, Root] {
                let answer = call(&channel, &case, self.tokens[who as usize].as_deref()).await;
                let served =
                    !answer.as_ref().is_err_and(|status| status.code() == tonic::Code::Unimplemented);
                if served != routes.grpc.contains(method)
                    || served && is_refusal(&case, &answer) != (who < least)
                {
                    wrong.push(format!("{who:?}: {method}: {answer:?}"));
                }
                if method.ends_with("/AuthDisable") && answer.is_ok() {
                    self.enable_again().await;
                }
            }
        }
        wrong
    }
}

#[tokio::test]
async fn every_route_of_a_member() {
    let metrics = Ports::free().client;
    let mut site = Site::start(&[&format!("--listen-metrics-urls=http://127.0.0.1:{metrics}")]).await;
    let mut all = site.routes("Client");
    assert!(all.http.len() > 100 && all.grpc.len() > 50, "{all:?}");
    all.http.extend(site.routes("Peer").http);
    site.routes("Metrics").assert_monitoring_only();
    for (kind, port) in [("Client", site.ports.client), ("Metrics", metrics), ("Peer", site.ports.peer)] {
        let routes = site.routes(kind);
        site.check(kind, port, &routes, &all).await;
    }
}

#[tokio::test]
async fn every_route_of_a_member_with_all_options() {
    let mut site = Site::start(&[]).await;
    let Ports { client: port, peer: metrics } = Ports::free();
    let mut spec = site.cluster.members().remove(0).spec().clone();
    spec.flags.extend(["--enable-v2".to_owned(), "--enable-pprof".to_owned()]);
    spec.flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{port}"));
    spec.flags.push(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
    let member = cairn_e2e::process::Member::spawn(&Side::Ours.binary(), site.cluster.folder(), spec);
    site.cluster.members().push(member);
    let all = site.routes("ClientHttp");
    assert!(all.http.contains("/v2/keys") && all.http.contains("/debug/pprof/"), "{all:?}");
    site.routes("Metrics").assert_monitoring_only();
    site.log_in().await;
    site.v2 = true;
    for (path, body) in [
        ("users/root", json!({ "user": "root", "password": "pw" })),
        ("users/nobody", json!({ "user": "nobody", "password": "pw" })),
        ("roles/guest", json!({ "role": "guest" })),
        ("enable", json!({})),
    ] {
        let (status, text) = http(port, "PUT", &format!("/v2/auth/{path}"), "", &body).await;
        assert!(status < 300, "{path}: {text}");
    }
    for (kind, port) in [("ClientGrpc", site.ports.client), ("ClientHttp", port), ("Metrics", metrics)] {
        let routes = site.routes(kind);
        site.check(kind, port, &routes, &all).await;
    }
}

#[tokio::test]
async fn every_route_of_the_grpc_proxy() {
    let mut site = Site::start(&[]).await;
    let (Ports { client: port, peer: metrics }, member) = (Ports::free(), site.ports.client_url());
    // The proxy's own user must give its clients nothing.
    let line = format!(
        "grpc-proxy start --debug --user=root:pw --endpoints={member} --listen-addr=127.0.0.1:{port} \
         --metrics-addr=http://127.0.0.1:{metrics}"
    );
    let (proxy, all) = (site.proxy("grpc", &line, port), site.routes("Client"));
    let [client, monitoring] = ["Client", "Metrics"].map(|kind| Routes::logged(|| proxy.log(), kind));
    monitoring.assert_monitoring_only();
    site.check("gRPC proxy", port, &client, &all).await;
    site.check("metrics port", metrics, &monitoring, &all).await;
}

#[tokio::test]
async fn every_route_of_the_http_proxy() {
    let mut site = Site::start(&[]).await;
    let (Ports { client: port, peer: metrics }, peer) = (Ports::free(), site.ports.peer_url());
    let line = format!(
        "--proxy=on --log-level=debug --initial-cluster=m={peer} --listen-client-urls=http://127.0.0.1:{port} \
         --listen-metrics-urls=http://127.0.0.1:{metrics} --data-dir={}/proxy",
        site.cluster.folder().display()
    );
    let (proxy, all) = (site.proxy("http", &line, port), site.routes("Client"));
    let [mut client, monitoring] = ["Client", "Metrics"].map(|kind| Routes::logged(|| proxy.log(), kind));
    monitoring.assert_monitoring_only();
    // These two patterns stand for the member's routes.
    assert!(client.http.remove("/") && client.http.remove("/{*path}"));
    client.http.extend(all.http);
    site.check("HTTP proxy", port, &client, &client).await;
    site.check("metrics port", metrics, &monitoring, &client).await;
}

/// The gateway copies bytes and has no router, so its routes are those of the member.
#[tokio::test]
async fn every_route_of_the_tcp_gateway() {
    let mut site = Site::start(&[]).await;
    let (port, member) = (Ports::free().client, site.ports.client);
    let line = format!("gateway start --endpoints=127.0.0.1:{member} --listen-addr=127.0.0.1:{port}");
    let (_gateway, routes, peer) =
        (site.proxy("tcp", &line, port), site.routes("Client"), site.routes("Peer"));
    site.check("gateway", port, &routes, &peer).await;
}
