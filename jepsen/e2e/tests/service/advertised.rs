//! Proxies use the URLs that members advertise only if these lead to the same cluster.

use cairn_client::advertised::cluster_at;
use cairn_client::dial::Dialer;
use cairn_e2e::process::{Cluster, Ports, Program, Side, http_get};

use super::proxied::proxy;
use super::run::{ctl, enable_auth, eventually, try_ctl};

#[test]
fn proxies_do_not_write_into_another_cluster() {
    let other = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let flags = [format!("--advertise-client-urls={}", other.client_url(0))];
    let ports = [Ports::free(), Ports::free()];
    let mut cluster = Cluster::start(Side::Ours, &ports, &flags);
    let start = |name: &str, line: String| {
        Program::start(&Side::Ours.binary(), other.folder(), name, &line.split(' ').collect::<Vec<_>>())
    };
    let (tcp, http) = (Ports::free().client, Ports::free().client_url());
    let (endpoint, peer) = (ports[0].client_url(), ports[0].peer_url());
    let mut gateway =
        start("gateway", format!("gateway start --endpoints={endpoint} --listen-addr=127.0.0.1:{tcp}"));
    let http = start("http", format!("--proxy=on --listen-client-urls={http} --initial-cluster=m0={peer}"));
    gateway.await_healthy(tcp);
    let (grpc, port) = proxy(&cluster, "grpc", &["--debug"]);
    eventually("the HTTP proxy checks the URL", || http.log().contains("another cluster").then_some(()));
    cluster.members().clear();
    for (proxy, port) in [(grpc, port), (gateway, tcp)] {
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
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut cluster = Cluster::start(Side::Ours, &ports, &[jwt, "--bcrypt-cost=4".to_owned()]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let (_proxy, port) = proxy(&cluster, "proxy", &["--user=root:r", "--endpoints-auto-sync-interval=50ms"]);
    // This outdates the proxy's token.
    ctl(&url, "--user=root:r role add any");
    assert!(http_get(port, "/health").unwrap().contains("true"));
    cluster.members()[0].kill();
    eventually("another member serves", || {
        try_ctl(&format!("127.0.0.1:{port}"), "--user=root:r get key").ok()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn members_name_their_cluster_without_a_user_and_proxies_name_none() {
    for side in Side::BOTH {
        let cluster = Cluster::start(side, &[Ports::free()], &["--bcrypt-cost=4".to_owned()]);
        let (url, dialer) = (cluster.client_url(0), Dialer::default());
        let header = ctl(&url, "get key -w json");
        enable_auth(&url);
        let id = cluster_at(&dialer, &url).await.unwrap();
        assert!(header.contains(&format!("\"cluster_id\":{id},")), "{id} is not in {header}");
        let (_proxy, port) = proxy(&cluster, "proxy", &[]);
        assert_eq!(cluster_at(&dialer, &format!("http://127.0.0.1:{port}")).await, Ok(0));
    }
}
