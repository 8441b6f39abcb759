//! The gRPC proxy as clients see it, compared with etcd's.

use cairn_e2e::process::{Cluster, Ports, Program, Side, http_get};
use cairn_e2e::script::{Step, all, await_lines, script, spawn, stop};
use cairn_e2e::transcript::compare_apart;

use super::run::{ctl, eventually, resolve, try_ctl};

#[test]
fn clients_see_what_etcds_proxy_shows() {
    let mut steps = all(&[
        "put a 1 --prev-kv",
        "put a 2 --prev-kv",
        "put b 3",
        "get a b -w fields",
        "get '' --prefix --keys-only",
        "get a --consistency=s",
        "get missing",
        "get a --rev 99",
        "put '' v",
        "del a --prev-kv",
        "compaction 2",
        "get b --rev 1",
        "member list",
        "endpoint health",
        "alarm list",
        "user add ann:secret",
        "role add reader",
        "user list",
        "lease revoke 1",
        "lease timetolive 1",
    ]);
    steps.extend(all(&["put w/1 x", "put w/1 y", "del w/1"]));
    steps.push(spawn("watcher", "watch w/ --prefix --rev=6"));
    steps.push(await_lines("watcher", 8));
    steps.push(stop("watcher"));
    steps.extend(all(&["watch w/ --prefix --rev=1"]));
    // etcd's proxy forgets the codes of errors.
    let steps = steps.into_iter().map(|step| match step {
        Step::Ctl(_) => step.replace(r"code = \w+", "code = <code>"),
        other => other,
    });
    compare_apart(&script("proxied", steps.collect()).proxied());
}

/// A proxy with further flags in front of a cluster, and its port.
pub(super) fn proxy(cluster: &Cluster, name: &str, flags: &[&str]) -> (Program, u16) {
    let port = Ports::free().client;
    let (address, endpoint) = (format!("127.0.0.1:{port}"), cluster.client_url(0));
    let mut args = vec!["grpc-proxy", "start", "--endpoints", &endpoint, "--listen-addr", &address];
    args.extend(["--advertise-client-url", &address]);
    args.extend(flags);
    let mut proxy = Program::start(&Side::Ours.binary(), cluster.folder(), name, &args);
    proxy.await_healthy(port);
    (proxy, port)
}

#[test]
fn proxies_are_listed_and_keep_namespaces_apart() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let resolver = ["--resolver-prefix", "___grpc_proxy_endpoint", "--resolver-ttl", "60"];
    let (_a, a) = proxy(&cluster, "a", &resolver);
    let (_b, b) = proxy(&cluster, "b", &resolver);
    let (_c, c) = proxy(&cluster, "c", &["--namespace", "ns/"]);
    let (a, b, c) = (format!("127.0.0.1:{a}"), format!("127.0.0.1:{b}"), format!("127.0.0.1:{c}"));
    eventually("both proxies are listed", || {
        let list = ctl(&a, "member list");
        (list.lines().count() == 2 && list.contains(&a) && list.contains(&b)).then_some(())
    });
    ctl(&c, "put key value");
    assert_eq!(ctl(&c, "get '' --prefix"), "key\nvalue\n");
    assert_eq!(ctl(&cluster.client_url(0), "get ns/ --prefix"), "ns/key\nvalue\n");
    assert_eq!(ctl(&c, "lock name echo {}").lines().count(), 1);
}

#[test]
fn a_proxy_tells_the_metrics_of_the_cluster_and_its_own() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let metrics = Ports::free().client;
    let url = format!("http://127.0.0.1:{metrics}");
    let (_proxy, port) = proxy(&cluster, "proxy", &["--metrics-addr", &url]);
    let endpoint = format!("127.0.0.1:{port}");
    ctl(&endpoint, "put key value");
    for _ in 0..5 {
        ctl(&endpoint, "get key --consistency=s");
    }
    let page = http_get(metrics, "/metrics").expect("it listens");
    assert!(page.contains("etcd_server_has_leader 1"), "{page}");
    assert!(page.contains("etcd_grpc_proxy_cache_misses_total"), "{page}");
    assert_eq!(page.matches("# TYPE etcd_grpc_proxy_cache_hits_total").count(), 1);
    assert!(http_get(port, "/other").expect("it listens").contains("404"));
}

#[test]
fn a_proxy_has_a_user_of_its_own_and_clients_have_theirs() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &["--bcrypt-cost=4".to_owned()]);
    let (url, dns) = (cluster.client_url(0), Ports::free().client);
    ctl(&url, r#"put /skydns/test/web '{"host":"10.0.0.1"}'"#);
    ctl(&url, "put secret value");
    for line in ["user add root:r", "user grant-role root root", "auth enable"] {
        ctl(&url, line);
    }
    let listen = format!("--listen-dns-urls=udp://127.0.0.1:{dns}");
    let flags = ["--user=root:r", &listen, "--dns-domain=test", "--resolver-prefix=p", "--resolver-ttl=60"];
    let (_proxy, port) = proxy(&cluster, "proxy", &flags);
    let endpoint = format!("127.0.0.1:{port}");
    eventually("the proxy reads the records", || {
        (resolve(dns, "web.test") == Ok(vec![[10, 0, 0, 1]])).then_some(())
    });
    eventually("the proxy is listed", || ctl(&endpoint, "member list").contains(&endpoint).then_some(()));
    assert_eq!(ctl(&endpoint, "--user root:r get secret --consistency=s"), "secret\nvalue\n");
    // Neither the proxy's own user nor an answer to another one is for a client without a token.
    let refused = try_ctl(&endpoint, "get secret --consistency=s").unwrap_err();
    assert!(refused.contains("user name is empty"), "{refused}");
}
