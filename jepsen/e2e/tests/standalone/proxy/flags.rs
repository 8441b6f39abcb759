//! The effects of the proxies' flags that etcd added after 3.4.

use cairn_e2e::ctl::{ctl, enable_auth, try_ctl};
use cairn_e2e::servers::Side;
use cairn_harness::{free_port, http};

#[test]
fn a_grpc_proxy_with_the_flags_of_etcd_3_7() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let flags = [
        "--advertise-client-url=",
        "--max-send-bytes=100",
        "--experimental-enable-grpc-logging",
        "--enable-pprof",
        "--permit-without-stream",
    ];
    let mut proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &flags);
    let (address, url) = (proxy.address.clone(), proxy.url.clone());
    let page = |path: &str| http::get(&format!("{url}{path}")).unwrap();

    assert_eq!(ctl(&address, "member list"), ctl(&cluster.client_url(0), "member list"));
    ctl(&address, "put key value");
    proxy.process.wait_for_log(r#"{\"key\":\"a2V5\",\"value\":\"dmFsdWU=\"}"#).unwrap();
    let refused = try_ctl(&address, &format!("put key {}", "v".repeat(100))).unwrap_err();
    assert!(refused.contains("trying to send message larger than max (107 vs. 100)"), "{refused}");

    assert_eq!(page("/proxy/health"), r#"{"health":"true","reason":""}"#);
    assert!(page("/debug/pprof/cmdline").contains("grpc-proxy"));
    let puts =
        r#"grpc_server_started_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 2"#;
    assert!(page("/proxy/metrics").contains(puts));

    enable_auth(&address);
    ctl(&address, "--user=root:r get key");
    proxy.process.wait_for_log(r#""grpc.method":"Range""#).unwrap();
    let log = proxy.process.log();
    let logins: Vec<&str> =
        log.lines().filter(|line| line.contains(r#""grpc.method":"Authenticate""#)).collect();
    assert!(!logins.is_empty() && logins.iter().all(|line| line.contains("(omitted)")), "{log}");
}

#[test]
fn contradictory_flags_prevent_the_start() {
    let (directory, own) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", free_port()));
    for (index, (proxy, flags, error)) in [
        ("gateway", "", "should not resolve to the gateway listen addr"),
        ("grpc-proxy", "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "is greater than max version"),
        (
            "grpc-proxy",
            "--advertise-client-url= --resolver-prefix=p --resolver-ttl=9",
            "invalid advertise-client-url",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let line = format!("{proxy} --listen-addr={own} --endpoints={own} start {flags}");
        let mut process = Side::Cairn.spawn(directory.path(), &index.to_string(), line.trim_end());
        assert_eq!(process.wait_exit().unwrap().code(), Some(1));
        assert!(process.log().contains(error), "{}", process.log());
    }
}
