//! Long-running commands continue after their token has become invalid.

use std::path::Path;

use cairn_e2e::process::{Cluster, Ports, Program, Side, cairnctl, etcdctl};

use super::proxied::proxy;
use super::run::{ctl, enable_auth, eventually, invalidate_tokens};

fn cluster_with_auth() -> Cluster {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &["--bcrypt-cost=4".to_owned()]);
    enable_auth(&cluster.client_url(0));
    cluster
}

fn start_client(cluster: &Cluster, binary: &Path, endpoint: &str, line: &str) -> Program {
    let mut args = vec!["--user=root:r", "--dial-timeout=30s", "--endpoints", endpoint];
    args.extend(line.split(' '));
    Program::start(binary, cluster.folder(), "client", &args)
}

fn await_output(client: &mut Program, text: &str, count: usize) {
    eventually(text, || {
        assert!(client.exit_status().is_none(), "{}", client.log());
        (client.log().matches(text).count() >= count).then_some(())
    });
}

#[test]
fn cairnctl_logs_in_again_to_renew_a_lease() {
    let cluster = cluster_with_auth();
    let url = cluster.client_url(0);
    let granted = ctl(&url, "--user=root:r lease grant 9");
    let line = format!("lease keep-alive {}", granted.split(' ').nth(1).unwrap());
    let mut client = start_client(&cluster, &cairnctl(), &url, &line);
    await_output(&mut client, "keepalived", 1);
    invalidate_tokens(&url);
    // One renewal with the old token may not have been printed yet.
    let count = client.log().matches("keepalived").count() + 2;
    await_output(&mut client, "keepalived", count);
}

#[test]
fn a_watch_through_the_proxy_resumes_after_a_restart() {
    let mut cluster = cluster_with_auth();
    let url = cluster.client_url(0);
    let (_proxy, port) = proxy(&cluster, "proxy", &[]);
    let mut client = start_client(&cluster, &etcdctl(), &format!("127.0.0.1:{port}"), "watch k --rev=1");
    ctl(&url, "--user=root:r put k before");
    await_output(&mut client, "before", 1);
    invalidate_tokens(&url);
    cluster.members()[0].restart();
    ctl(&url, "--user=root:r put k after");
    await_output(&mut client, "after", 1);
}
