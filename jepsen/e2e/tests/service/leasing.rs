//! A gRPC proxy that owns keys, as clients see it. `cairn-jepsen leasing` has it compete with etcd's.

use cairn_e2e::process::{Cluster, Member, Ports, Program, Side};

use super::run::{ctl, eventually, try_ctl};

const PREFIX: &str = "_leasing/";

fn proxy(cluster: &Cluster, name: &str, flags: &[&str]) -> (Program, String) {
    let port = Ports::free().client;
    let (address, endpoint) = (format!("127.0.0.1:{port}"), cluster.client_url(0));
    let mut args = vec!["grpc-proxy", "start", "--endpoints", &endpoint, "--listen-addr", &address];
    args.extend(["--experimental-leasing-prefix", PREFIX]);
    args.extend(flags);
    let mut proxy = Program::start(&Side::Ours.binary(), cluster.folder(), name, &args);
    proxy.await_healthy(port);
    (proxy, address)
}

/// Reads a key through a proxy until that owns it.
fn own(address: &str, url: &str, key: &str, leasing_key: &str) {
    eventually("the proxy owns the key", || {
        ctl(address, &format!("get {key}"));
        (!ctl(url, &format!("get {leasing_key}")).is_empty()).then_some(())
    });
}

#[test]
fn owned_keys_are_read_while_no_member_answers() {
    let mut cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let url = cluster.client_url(0);
    let (_proxy, address) = proxy(&cluster, "proxy", &[]);
    ctl(&address, "put key old");
    own(&address, &url, "key", "_leasing/key");
    ctl(&address, "put key new");
    assert_eq!(ctl(&url, "get key"), "key\nnew\n");
    cluster.members().iter_mut().for_each(Member::kill);
    assert_eq!(ctl(&address, "get key"), "key\nnew\n");
    // Not for longer than the proxy's lease is certain to live.
    let error =
        eventually("the proxy asks a member", || try_ctl(&address, "get key --command-timeout=1s").err());
    assert!(error.contains("deadline") || error.contains("connection"), "{error}");
}

#[test]
fn a_write_through_another_proxy_ends_the_ownership() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let url = cluster.client_url(0);
    let (mut a, first) = proxy(&cluster, "a", &["--namespace=ns/"]);
    let (_b, second) = proxy(&cluster, "b", &["--namespace=ns/"]);
    for line in ["put key 2", "put key 3 --ignore-lease", "del key", "del '' --from-key", "txn"] {
        ctl(&first, "put key 1");
        own(&first, &url, "key", "ns/_leasing/key");
        if line == "txn" {
            super::run::txn(&second, "\nput key 4\n\n\n");
        } else {
            ctl(&second, line);
        }
        assert_eq!(ctl(&first, "get key"), ctl(&url, "get ns/key").replace("ns/", ""), "{line}");
    }
    // A proxy that ends gives up what it owns, so nobody waits for its lease.
    own(&first, &url, "key", "ns/_leasing/key");
    a.terminate();
    assert_eq!(ctl(&url, "get ns/_leasing/ --prefix"), "");
    assert_eq!(ctl(&second, "put key 5"), "OK\n");
}

#[test]
fn answers_and_errors_are_those_of_a_member() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let url = cluster.client_url(0);
    let (_proxy, address) = proxy(&cluster, "proxy", &[]);
    let lease = ctl(&url, "lease grant 600").split(' ').nth(1).map(str::to_owned).expect("it has an id");
    let lines = [
        "put /a 1 --prev-kv",
        "get /a",
        "put /a 2 --prev-kv",
        "get /a",
        "get /a --keys-only",
        "put /a --ignore-value",
        "put /a 3 --ignore-lease",
        "get /a",
        "put '' v",
        "put /missing --ignore-value",
        "put /a v --lease=123abc",
        &format!("put /a leased --lease={lease}"),
        "get /a",
        "put /b 1",
        "get /b",
        "get /c",
        "del /b --prev-kv",
        "get /b",
        "del / --prefix --prev-kv",
        "get / --prefix",
        "del '' --prefix",
    ];
    for line in lines {
        let run = |endpoint: &str, own: &str| {
            let answer = try_ctl(endpoint, &line.replace('/', own));
            answer.map(|text| text.replace(own, "/")).map_err(|text| last_words(&text))
        };
        assert_eq!(run(&address, "/proxied/"), run(&url, "/direct/"), "{line}");
    }
}

/// An error without what the client logs of it.
fn last_words(error: &str) -> String {
    error.lines().last().unwrap_or_default().to_owned()
}
