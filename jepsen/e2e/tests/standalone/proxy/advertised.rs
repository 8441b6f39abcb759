//! Proxies use the URLs that members advertise only if those URLs lead to the same cluster.

use cairn_e2e::ctl::{ctl, enable_auth, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Ports, block_on, free_port, http, loopback_url};

const LEARNED: &str = "added an endpoint that a member advertises";

#[test]
fn proxies_do_not_write_into_another_cluster() {
    let other = Side::Cairn.start(1, &[]);
    let advertise = format!("--advertise-client-urls={}", other.client_url(0));
    let ports = [Ports::free(), Ports::free()];
    let mut cluster = Side::Cairn.start_on(&ports, &[&advertise]);
    let start = |name: &str, line: String| Side::Cairn.spawn(other.directory(), name, &line);
    let (tcp, http) = (free_port(), loopback_url(free_port()));
    let (endpoint, peer) = (ports[0].client_url(), ports[0].peer_url());
    let mut gateway =
        start("gateway", format!("gateway start --endpoints={endpoint} --listen-addr=127.0.0.1:{tcp}"));
    let http = start("http", format!("--proxy=on --listen-client-urls={http} --initial-cluster=m0={peer}"));
    gateway.wait_healthy(&loopback_url(tcp)).unwrap();
    let grpc_proxy = Side::Cairn.grpc_proxy(&cluster, "grpc", &["--debug"]);
    eventually("the HTTP proxy checks the URL", || http.log().contains("another cluster").then_some(()));
    wait_until("the gateway learns the URL", || gateway.log().contains("discovered a member"));
    wait_until("the gRPC proxy learns the URL", || grpc_proxy.process.log().contains(LEARNED));
    cluster.kill_all();
    for (proxy, port) in [(grpc_proxy.process, grpc_proxy.port), (gateway, tcp)] {
        eventually("the proxy checks the URL", || {
            try_ctl(&format!("127.0.0.1:{port}"), "put key value --command-timeout=500ms").unwrap_err();
            proxy.log().contains("cluster ID mismatch").then_some(())
        });
    }
    assert_eq!(ctl(&other.client_url(0), "get key"), "");
}

#[test]
fn the_grpc_proxy_follows_the_membership_with_authentication() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, [b's'; 32]).unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.path().display());

    let mut cluster = Side::Cairn.start(3, &[&jwt, "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let proxy =
        Side::Cairn.grpc_proxy(&cluster, "proxy", &["--user=root:r", "--endpoints-auto-sync-interval=50ms"]);
    // This makes the proxy's token stale.
    ctl(&url, "--user=root:r role add any");
    block_on(http::check_health(&proxy.url)).unwrap();
    wait_until("the proxy learns the members", || proxy.process.log().matches(LEARNED).count() >= 2);
    cluster.members[0].kill();
    eventually("another member serves", || try_ctl(&proxy.address, "--user=root:r get key").ok());
}
