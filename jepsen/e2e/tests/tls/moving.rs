//! A running cluster moves from plain text to TLS one member at a time.

use std::path::Path;

use cairn_e2e::process::{Ports, etcdctl};

use crate::authority::{Authority, Wanted, write};
use crate::server::{Server, output};

/// What the members' peers' port speaks.
#[derive(Clone, Copy, Debug)]
enum Peers {
    Plain,
    Both,
    Tls,
}

fn start(folder: &Path, ports: &[Ports; 3], number: usize, peers: Peers) -> Server {
    let port = ports[number].peer;
    let listen = match peers {
        Peers::Plain => format!("http://127.0.0.1:{port}"),
        Peers::Both => format!("http://127.0.0.1:{port},https://127.0.0.1:{port}"),
        Peers::Tls => format!("https://127.0.0.1:{port}"),
    };
    let cluster: Vec<String> =
        ports.iter().enumerate().map(|(number, ports)| format!("m{number}={}", ports.peer_url())).collect();
    let (name, cluster) = (format!("m{number}"), cluster.join(","));
    let (data, client, advertised) =
        (format!("{name}.data"), ports[number].client_url(), ports[number].peer_url());
    let mut variables = vec![
        ("NAME", name.as_str()),
        ("DATA_DIR", &data),
        ("LISTEN_PEER_URLS", &listen),
        ("LISTEN_CLIENT_URLS", &client),
        ("ADVERTISE_CLIENT_URLS", &client),
        ("INITIAL_ADVERTISE_PEER_URLS", &advertised),
        ("INITIAL_CLUSTER", &cluster),
    ];
    if !matches!(peers, Peers::Plain) {
        variables.extend([
            ("PEER_CERT_FILE", "peer.pem"),
            ("PEER_KEY_FILE", "peer-key.pem"),
            ("PEER_TRUSTED_CA_FILE", "ca.pem"),
            ("PEER_CLIENT_CERT_AUTH", "true"),
        ]);
    }
    Server::start(folder, &variables)
}

#[test]
fn one_member_at_a_time() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let authority = Authority::new("authority");
    authority.issue(folder, "peer", &Wanted::new("peer"), "");
    write(&folder.join("ca.pem"), &authority.pem);

    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut members: Vec<Server> = (0..3).map(|number| start(folder, &ports, number, Peers::Plain)).collect();
    members.iter_mut().for_each(Server::await_ready);
    let etcdctl = |number: usize, args: &[&str]| {
        let endpoint = format!("--endpoints={}", ports[number].client_url());
        output(etcdctl(), folder, &[&[endpoint.as_str(), "--command-timeout=30s"][..], args].concat())
    };
    let mut written = Vec::new();
    let mut check = |what: String| {
        // Through each member, so each is connected with a quorum.
        for number in 0..3 {
            assert_eq!(etcdctl(number, &["put", &what, "x"]), "OK\n");
        }
        written.push(what);
        let keys = etcdctl(1, &["get", "", "--prefix", "--keys-only"]);
        assert_eq!(keys.split_whitespace().count(), written.len(), "{keys}");
    };
    let mut restart = |number: usize, peers: Peers| {
        let ready = members[number].logged("ready to serve client requests").len();
        // Dropped first: the new process needs its ports.
        let old = members.remove(number);
        drop(old);
        let mut member = start(folder, &ports, number, peers);
        member.await_line("ready to serve client requests", ready);
        members.insert(number, member);
    };

    check("plain".to_owned());
    for number in 0..3 {
        restart(number, Peers::Both);
        check(format!("both-{number}"));
    }
    let listed = etcdctl(0, &["member", "list"]);
    for (number, ports) in ports.iter().enumerate() {
        let line = listed.lines().find(|line| line.contains(&format!(" m{number},"))).expect("it is listed");
        let id = line.split(',').next().expect("a line begins with the id");
        let url = format!("--peer-urls=https://127.0.0.1:{}", ports.peer);
        etcdctl(0, &["member", "update", id, &url]);
        check(format!("updated-{number}"));
    }
    for number in 0..3 {
        restart(number, Peers::Tls);
        check(format!("encrypted-{number}"));
    }
}
