//! A running cluster moves from plain text to TLS one member at a time.

use std::path::Path;

use cairn_e2e::certificates::{Ca, Spec, replace_file};
use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::{await_ready, spawn_with_variables};
use cairn_harness::{Ports, Process};

/// The protocols that a member's peer port accepts.
#[derive(Clone, Copy, Debug)]
enum Peers {
    Plain,
    Both,
    Tls,
}

fn start(directory: &Path, ports: &[Ports; 3], number: usize, peers: Peers) -> Process {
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
    spawn_with_variables(directory, &variables)
}

#[test]
fn peers_move_to_tls_one_member_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let ca = Ca::new("ca");
    ca.issue(directory, "peer", &Spec::new("peer"), "");
    replace_file(&directory.join("ca.pem"), &ca.pem);

    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut members: Vec<Process> =
        (0..3).map(|number| start(directory, &ports, number, Peers::Plain)).collect();
    members.iter_mut().for_each(await_ready);
    let ctl_at = |number: usize, line: &str| {
        ctl(&ports[number].client_url(), &format!("--command-timeout=30s {line}"))
    };
    let mut written = Vec::new();
    let mut check = |key: String| {
        // A replace_file through each member shows that each is connected to a quorum.
        for number in 0..3 {
            assert_eq!(ctl_at(number, &format!("put {key} x")), "OK\n");
        }
        written.push(key);
        let keys = ctl_at(1, "get '' --prefix --keys-only");
        assert_eq!(keys.split_whitespace().count(), written.len(), "{keys}");
    };
    let mut restart = |number: usize, peers: Peers| {
        members[number].kill();
        members[number] = start(directory, &ports, number, peers);
        await_ready(&mut members[number]);
    };

    check("plain".to_owned());
    for number in 0..3 {
        restart(number, Peers::Both);
        check(format!("both-{number}"));
    }
    let listed = ctl_at(0, "member list");
    for (number, ports) in ports.iter().enumerate() {
        let line = listed.lines().find(|line| line.contains(&format!(" m{number},"))).unwrap();
        let id = line.split(',').next().unwrap();
        let url = format!("--peer-urls=https://127.0.0.1:{}", ports.peer);
        ctl_at(0, &format!("member update {id} {url}"));
        check(format!("updated-{number}"));
    }
    for number in 0..3 {
        restart(number, Peers::Tls);
        check(format!("encrypted-{number}"));
    }
}
