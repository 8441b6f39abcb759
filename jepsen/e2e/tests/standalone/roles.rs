//! The server's other roles: a member that bootstraps through discovery or becomes an HTTP proxy, and the TCP gateway.

use cairn_e2e::ctl::{ctl, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Ports, free_port, http, loopback_url};

use crate::json::send_json;

#[test]
fn members_discover_each_other_and_a_surplus_member_becomes_a_proxy() {
    let registry = Side::Cairn.start(1, &["--enable-v2=true"]);
    let token = format!("{}/v2/keys/_etcd/registry/78b12ad7", registry.client_url(0));
    assert_eq!(send_json(&token, "PUT", "/_config/size?value=2", "", "").status, 201);

    let spawn = |name: &str, ports: Ports| {
        let (client, peer) = (ports.client_url(), ports.peer_url());
        let line = format!(
            "-name {name} -initial-advertise-peer-urls {peer} -listen-peer-urls {peer} -listen-client-urls {client} \
             -advertise-client-urls {client} -discovery {token} -initial-cluster-state new"
        );
        Side::Cairn.spawn(registry.directory(), name, &line)
    };
    let ports = [(); 3].map(|()| Ports::free());
    let [a, b, c] = ports.map(Ports::client_url);
    let (mut first, mut second) = (spawn("infra0", ports[0]), spawn("infra1", ports[1]));
    first.wait_healthy(&a).unwrap();
    second.wait_healthy(&b).unwrap();
    for member in &ports[..2] {
        wait_until("the member lists both client URLs", || {
            let listed = http::get(&format!("{}/members", member.peer_url()));
            listed.is_ok_and(|list| list.contains(&a) && list.contains(&b))
        });
    }

    // The second start uses the proxy configuration that the first start saved.
    for round in 0..2 {
        let mut proxy = spawn("infra2", ports[2]);
        proxy.wait_healthy(&c).unwrap();
        let members = http::get(&format!("{c}/v2/members")).unwrap();
        assert!(members.contains("infra0") && members.contains("infra1"), "{round}: {members}");
        let endpoints = http::get(&format!("{c}/v2/config/local/proxy")).unwrap();
        assert!(endpoints.contains(&a) && endpoints.contains(&b), "{round}: {endpoints}");
    }
    assert!(!registry.directory().join("infra2.etcd/member").exists());
}

#[test]
fn the_tcp_gateway_skips_a_member_that_is_down() {
    let cluster = Side::Cairn.start(1, &[]);
    let (down, address) = (loopback_url(free_port()), format!("127.0.0.1:{}", free_port()));
    let line = format!("gateway start --listen-addr={address} --endpoints={down},{}", cluster.client_url(0));
    let mut gateway = Side::Cairn.spawn(cluster.directory(), "gateway", &line);
    gateway.wait_for("a write through the gateway", |_| try_ctl(&address, "put key value").ok()).unwrap();
    for _ in 0..4 {
        assert_eq!(ctl(&address, "get key"), "key\nvalue\n");
    }
}

#[test]
fn a_command_does_not_wait_for_silent_endpoints() {
    let cluster = Side::Cairn.start(1, &[]);
    let silent = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = silent.each_ref().map(|listener| listener.local_addr().unwrap());
    let endpoints = format!("http://{first},http://{second},{}", cluster.client_url(0));
    ctl(&endpoints, "put key value --dial-timeout=60s --command-timeout=30s");
}
