//! A member's DNS server, tested over UDP and TCP.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use cairn_e2e::ctl::{ctl, ctl_with_input};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, free_port, loopback_url};

use crate::dns_client::{query, resolve, send};

fn start(port: u16, more: &[&str]) -> Cluster {
    let listen = format!("--listen-dns-urls=udp://127.0.0.1:{port},tcp://127.0.0.1:{port}");
    Side::Cairn.start(1, &[&[&listen, "--dns-domain=skydns.test"], more].concat())
}

#[test]
fn answers_follow_writes_and_other_names_are_forwarded() {
    let (upstream, port) = (free_port(), free_port());
    let other = start(upstream, &["--dns-domain=example.test"]);
    ctl(&other.client_url(0), r#"put /skydns/test/example/www '{"host":"10.9.9.9"}'"#);
    let cluster = start(port, &[&format!("--dns-forward=127.0.0.1:{upstream}")]);
    let url = cluster.client_url(0);
    eventually("the keys are read", || (resolve(port, "web.skydns.test") == Err(3)).then_some(()));
    ctl(&url, r#"put /skydns/test/skydns/web '{"host":"10.0.0.1"}'"#);
    eventually("the name is known", || {
        (resolve(port, "web.skydns.test") == Ok(vec![[10, 0, 0, 1]])).then_some(())
    });
    ctl(&url, "del /skydns/test/skydns/web");
    eventually("the name is gone", || (resolve(port, "web.skydns.test") == Err(3)).then_some(()));
    eventually("the other server answers", || {
        (resolve(port, "www.example.test") == Ok(vec![[10, 9, 9, 9]])).then_some(())
    });
    assert_eq!(resolve(upstream, "www.elsewhere.test"), Err(5), "REFUSED without an upstream server");
    // The server resolves an alias to a foreign name through the upstream server.
    ctl(&url, r#"put /skydns/test/skydns/out '{"host":"www.example.test"}'"#);
    eventually("the alias is resolved", || {
        (resolve(port, "out.skydns.test") == Ok(vec![[10, 9, 9, 9]])).then_some(())
    });
}

#[test]
fn an_http_proxy_reads_the_records_as_its_user() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let initial_cluster = cluster.members[0].initial_cluster.clone();
    let url = cluster.client_url(0);
    for line in [
        r#"put /skydns/test/web '{"host":"10.0.0.1"}'"#,
        "user add root:r",
        "user grant-role root root",
        "role add dns",
        "role grant-permission dns read /skydns/ --prefix",
        "user add names:n",
        "user grant-role names dns",
        "auth enable",
    ] {
        ctl(&url, line);
    }
    let proxy = |name: &str, user: &str| {
        let (http, port) = (loopback_url(free_port()), free_port());
        let line = format!(
            "--proxy=on --name={name} --listen-client-urls={http} --initial-cluster={initial_cluster} \
             --listen-dns-urls=udp://127.0.0.1:{port} --dns-domain=test {user}"
        );
        (Side::Cairn.spawn(cluster.directory(), name, &line), port)
    };
    let (_named, port) = proxy("named", "--dns-user=names:n");
    eventually("the name is known", || (resolve(port, "web.test") == Ok(vec![[10, 0, 0, 1]])).then_some(()));
    let (mut anonymous, port) = proxy("anonymous", "--dns-user=");
    eventually("the proxy logs the missing user", || {
        anonymous.log().contains("user name is empty").then_some(())
    });
    assert_eq!((resolve(port, "web.test"), anonymous.exit_status()), (Err(2), None));
}

#[test]
fn malformed_packets_do_no_harm() {
    let port = free_port();
    let cluster = start(port, &[]);
    ctl(&cluster.client_url(0), r#"put /skydns/test/skydns/web '{"host":"10.0.0.1"}'"#);
    let known = || resolve(port, "web.skydns.test") == Ok(vec![[10, 0, 0, 1]]);
    eventually("the name is known", || known().then_some(()));
    let whole = query("web.skydns.test", 1);
    let short = Duration::from_millis(100);
    let code = |packet: &[u8]| send(port, packet, Duration::from_secs(5)).map(|answer| answer[3] & 15);
    // A packet shorter than a header gets no response; any other truncated packet gets FORMERR.
    assert_eq!(send(port, &whole[..11], short), None);
    for len in [12, 13, 20, whole.len() - 1] {
        assert_eq!(code(&whole[..len]), Some(1), "{len} bytes");
    }
    let changed = |at: usize, byte: u8| {
        let mut packet = whole.clone();
        packet[at] = byte;
        packet
    };
    assert_eq!(send(port, &changed(2, 0x81), short), None, "a response gets no response");
    assert_eq!(code(&changed(2, 0x29)), Some(4), "an update is not implemented");
    assert_eq!(code(&changed(12, 0xc0)), Some(1), "a name that points to itself");
    assert_eq!(code(&changed(5, 2)), Some(1), "a missing question");
    let edns_1 = [&changed(11, 1)[..], &[0, 0, 41, 4, 0, 0, 1, 0, 0, 0, 0]].concat();
    let answer = send(port, &edns_1, Duration::from_secs(30)).unwrap();
    assert!(answer[7] == 0 && answer.ends_with(&[1, 0, 0, 0, 0, 0]), "BADVERS with version 0: {answer:?}");
    for seed in 0..2000_u32 {
        let noise: Vec<u8> =
            (0..64).map(|at| (seed.wrapping_mul(2_654_435_761) >> (at % 24)) as u8 ^ at).collect();
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.send_to(&noise, ("127.0.0.1", port)).unwrap();
    }
    // A TCP client that sends less than it announced delays no other client.
    let mut silent = TcpStream::connect(("127.0.0.1", port)).unwrap();
    silent.write_all(&[0xff, 0xff, 1]).unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let len = u16::try_from(whole.len()).unwrap();
    stream.write_all(&[&len.to_be_bytes(), &whole[..]].concat()).unwrap();
    let mut answer = [0; 14];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!((answer[2], answer[5] & 15), (0x12, 0));
    // The noise may still fill the socket's buffer, so a query can be lost.
    wait_until("the name resolves", known);
}

#[test]
fn stored_records_cannot_crash_or_block_the_member() {
    let port = free_port();
    let cluster = start(port, &[]);
    let url = cluster.client_url(0);
    let alias =
        |n| format!("put /skydns/test/skydns/n{}/{1} {{\"host\":\"n{1}.skydns.test\"}}\n", n / 11, n % 11);
    let quoted = |line: String| line.replace('"', "\\\"").replace('{', "\"{").replace('}', "}\"");
    ctl_with_input(&url, "txn", &format!("\n{}\n\n", (0..121).map(alias).map(quoted).collect::<String>()));
    for n in [1, 2] {
        ctl(
            &url,
            &format!(r#"put /skydns/test/skydns/web/{n} '{{"host":"10.0.0.{n}","weight":{}}}'"#, i64::MAX),
        );
    }
    eventually("the records are known", || resolve(port, "2.web.skydns.test").ok());
    let look_up = |name, kind| {
        send(port, &query(name, kind), Duration::from_secs(30)).map(|answer| (answer[3] & 15, answer[7]))
    };
    assert_eq!(look_up("web.skydns.test", 33), Some((0, 2)), "two SRV records");
    assert_eq!(look_up("1.n0.skydns.test", 5), Some((0, 1)), "each alias is valid");
    for kind in [1, 33] {
        assert_eq!(
            look_up("n0.skydns.test", kind),
            Some((2, 0)),
            "SERVFAIL for names that all list each other"
        );
    }
}

#[test]
fn a_response_comes_from_the_queried_address() {
    let port = free_port();
    let _cluster = start(port, &[&format!("--listen-dns-urls=udp://0.0.0.0:{port}")]);
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    socket.send_to(&query("web.skydns.test", 1), ("127.0.0.2", port)).unwrap();
    assert_eq!(socket.recv_from(&mut [0; 512]).unwrap().1, ([127, 0, 0, 2], port).into());
}
