//! Long-running commands continue after their token has become invalid, and fail without permission.

use cairn_e2e::ctl::{Tool, ctl, enable_auth, invalidate_tokens};
use cairn_e2e::metrics::scrape;
use cairn_e2e::servers::Side;
use cairn_harness::Process;

#[test]
fn cairnctl_logs_in_again_to_renew_a_lease() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let granted = ctl(&url, "--user=root:r lease grant 9");
    let line =
        format!("--user=root:r --dial-timeout=30s lease keep-alive {}", granted.split(' ').nth(1).unwrap());
    let log = cluster.directory().join("client.log");
    let mut client = Process::spawn(&mut Tool::Cairnctl.command_at(&url, &line), &log).unwrap();
    client.wait_for_log("keepalived").unwrap();
    client
        .wait_for("a second renewal", |client| client.log().matches("keepalived").nth(1).map(drop))
        .unwrap();
    let page = scrape(&url);
    let streams = |name| {
        let lines = page.lines().filter(|line| line.starts_with(name) && line.contains("LeaseKeepAlive"));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>()
    };
    assert_eq!(streams("grpc_server_started") - streams("grpc_server_handled"), 1, "the stream stays open");

    invalidate_tokens(&url);
    let renewals = |client: &Process| client.log().matches("keepalived").count();
    // One renewal with the old token may not have been printed yet.
    let count = renewals(&client) + 2;
    client
        .wait_for("a renewal with a new token", |client| (renewals(client) >= count).then_some(()))
        .unwrap();
}

#[test]
fn lock_and_elect_fail_without_permission() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    ctl(&url, "user add alice:a");
    enable_auth(&url);
    for command in ["lock", "elect"] {
        let mut line = Tool::Cairnctl.command_at(&url, &format!("--user=alice:a {command} secret true"));
        let mut client = Process::spawn(&mut line, &cluster.directory().join(command)).unwrap();
        assert_eq!(client.wait_exit().unwrap().code(), Some(1));
        assert!(client.log().contains("permission denied"), "{}", client.log());
    }
}
