//! The proxies as clients see them.
//!
//! Unlike Go clients, `cairnctl` sends `content-length`, which the gRPC proxy must drop when it rewrites a request.

mod access;
mod advertised;
mod flags;
mod leasing;
mod referrals;
mod replacement;
mod watchers;

use cairn_e2e::ctl::{ctl, enable_auth, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{free_port, loopback_url};

use crate::dns_client::resolve;
use crate::json::send_json;

#[test]
fn proxies_are_listed_and_keep_namespaces_apart() {
    let cluster = Side::Cairn.start(1, &[]);
    let resolver = ["--resolver-prefix", "___grpc_proxy_endpoint", "--resolver-ttl", "60"];
    let a = Side::Cairn.grpc_proxy(&cluster, "a", &resolver);
    let b = Side::Cairn.grpc_proxy(&cluster, "b", &resolver);
    let c = Side::Cairn.grpc_proxy(&cluster, "c", &["--namespace", "ns/"]);
    let (a, b, c) = (&a.address, &b.address, &c.address);
    eventually("both proxies are listed", || {
        let list = ctl(a, "member list");
        (list.lines().count() == 2 && list.contains(a) && list.contains(b)).then_some(())
    });
    ctl(c, "put key value");
    assert_eq!(ctl(c, "get '' --prefix"), "key\nvalue\n");
    assert_eq!(ctl(&cluster.client_url(0), "get ns/ --prefix"), "ns/key\nvalue\n");
    assert_eq!(ctl(c, "lock name echo {}").lines().count(), 1);
}

#[test]
fn a_proxy_does_not_confirm_a_renewal_with_an_earlier_response() {
    let cluster = Side::Cairn.start(1, &[]);
    let (member, proxy) = (cluster.client_url(0), Side::Cairn.grpc_proxy(&cluster, "proxy", &[]));
    let granted = ctl(&member, "lease grant 3600");
    let id = granted.split_whitespace().nth(1).unwrap();
    let renew = format!("lease keep-alive --once {id}");
    assert!(ctl(&proxy.address, &renew).contains("TTL(3600)"));
    ctl(&member, &format!("lease revoke {id}"));
    let refused = try_ctl(&proxy.address, &renew).unwrap_err();
    assert!(refused.contains("lease not found"), "{refused}");
}

#[test]
fn a_proxy_exports_the_clusters_metrics_and_its_own() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = loopback_url(free_port());
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &["--metrics-addr", &url]);
    let endpoint = proxy.address.clone();
    ctl(&endpoint, "put key value");
    for _ in 0..5 {
        ctl(&endpoint, "get key --consistency=s");
    }
    let page = cairn_e2e::metrics::scrape(&url);
    assert!(page.contains("etcd_server_has_leader 1"), "{page}");
    assert!(page.contains("etcd_grpc_proxy_cache_misses_total"), "{page}");
    assert_eq!(page.matches("# TYPE etcd_grpc_proxy_cache_hits_total").count(), 1);
    assert_eq!(send_json(&proxy.url, "GET", "/other", "", "").status, 404);
}

#[test]
fn clients_do_not_inherit_the_proxys_user() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let (url, dns) = (cluster.client_url(0), free_port());
    ctl(&url, r#"put /skydns/test/web '{"host":"10.0.0.1"}'"#);
    ctl(&url, "put secret value");
    enable_auth(&url);
    let listen = format!("--listen-dns-urls=udp://127.0.0.1:{dns}");
    let flags = ["--user=root:r", &listen, "--dns-domain=test", "--resolver-prefix=p", "--resolver-ttl=60"];
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &flags);
    let endpoint = proxy.address.clone();
    eventually("the proxy reads the records", || {
        (resolve(dns, "web.test") == Ok(vec![[10, 0, 0, 1]])).then_some(())
    });
    eventually("the proxy is listed", || ctl(&endpoint, "member list").contains(&endpoint).then_some(()));
    assert_eq!(ctl(&endpoint, "--user root:r get secret --consistency=s"), "secret\nvalue\n");
    // A client without a token gets neither the proxy's own permissions nor a response cached for another
    // user.
    let refused = try_ctl(&endpoint, "get secret --consistency=s").unwrap_err();
    assert!(refused.contains("user name is empty"), "{refused}");
}
