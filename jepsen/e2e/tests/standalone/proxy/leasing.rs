//! The leasing gRPC proxy, as clients see it. `cairn-jepsen leasing` tests it together with etcd's proxy.

use cairn_e2e::ctl::{ctl, ctl_with_input, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Cluster, Process};

fn proxy(cluster: &Cluster, name: &str, flags: &[&str]) -> (Process, String) {
    let flags = [&["--experimental-leasing-prefix=_leasing/"], flags].concat();
    let proxy = Side::Cairn.grpc_proxy(cluster, name, &flags);
    (proxy.process, proxy.address)
}

/// Reads a key through a proxy until the proxy owns it.
fn own(address: &str, url: &str, key: &str, leasing_key: &str) {
    eventually("the proxy owns the key", || {
        ctl(address, &format!("get {key}"));
        (!ctl(url, &format!("get {leasing_key}")).is_empty()).then_some(())
    });
}

#[test]
fn owned_keys_are_served_while_all_members_are_down() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let (_proxy, address) = proxy(&cluster, "proxy", &[]);
    ctl(&address, "put key old");
    own(&address, &url, "key", "_leasing/key");
    ctl(&address, "put key new");
    assert_eq!(ctl(&url, "get key"), "key\nnew\n");
    cluster.kill_all();
    assert_eq!(ctl(&address, "get key"), "key\nnew\n");
    // The proxy serves the key only while its lease is certain to be alive.
    let error = eventually("the proxy stops serving the key", || {
        try_ctl(&address, "get key --command-timeout=1s").err()
    });
    assert!(error.contains("deadline") || error.contains("connection"), "{error}");
}

#[test]
fn a_write_through_another_proxy_ends_the_ownership() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let (mut a, first) = proxy(&cluster, "a", &["--namespace=ns/"]);
    let (_b, second) = proxy(&cluster, "b", &["--namespace=ns/"]);
    for line in ["put key 2", "put key 3 --ignore-lease", "del key", "del '' --from-key", "txn"] {
        ctl(&first, "put key 1");
        own(&first, &url, "key", "ns/_leasing/key");
        if line == "txn" {
            ctl_with_input(&second, "txn", "\nput key 4\n\n\n");
        } else {
            ctl(&second, line);
        }
        assert_eq!(ctl(&first, "get key"), ctl(&url, "get ns/key").replace("ns/", ""), "{line}");
    }
    // A proxy that shuts down releases its keys, so writers need not wait for its lease to expire.
    own(&first, &url, "key", "ns/_leasing/key");
    a.terminate().unwrap();
    assert_eq!(ctl(&url, "get ns/_leasing/ --prefix"), "");
    assert_eq!(ctl(&second, "put key 5"), "OK\n");
}

#[test]
fn responses_and_errors_equal_a_members() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let (_proxy, address) = proxy(&cluster, "proxy", &[]);
    let lease = ctl(&url, "lease grant 600").split(' ').nth(1).map(str::to_owned).unwrap();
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
        let run = |endpoint: &str, prefix: &str| {
            let response = try_ctl(endpoint, &line.replace('/', prefix));
            response.map(|text| text.replace(prefix, "/")).map_err(|text| last_line(&text))
        };
        assert_eq!(run(&address, "/proxied/"), run(&url, "/direct/"), "{line}");
    }
}

/// Returns an error message without the client's preceding log lines.
fn last_line(error: &str) -> String {
    error.lines().last().unwrap_or_default().to_owned()
}
