//! A start that cannot succeed converts nothing, and `--dry-run` predicts the failure.

use std::net::TcpListener;

use cairn_e2e::servers::Side;
use cairn_harness::Cluster;

use super::site::{WHOLE_CLUSTER, ctl, first_as, old_files, start_as, start_etcd};
use super::takeover::relative_files;

/// Runs Cairn as the cluster's first member with additional flags until it exits. Returns whether it succeeded,
/// and its output.
pub(crate) fn run_to_exit(cluster: &Cluster, flags: &[&str]) -> (bool, String) {
    let mut member = first_as(cluster, Side::Cairn);
    let status = member.spawn_with(flags).unwrap().wait_exit().unwrap();
    (status.success(), member.log())
}

pub(crate) fn assert_refused(cluster: &Cluster, flags: &[&str], reason: &str) {
    for dry_run in ["--dry-run=true", "--dry-run=false"] {
        let (succeeded, printed) = run_to_exit(cluster, &[flags, &[dry_run]].concat());
        assert!(!succeeded && printed.contains(reason), "{flags:?} {dry_run}: {printed}");
        assert_eq!(old_files(cluster), None, "{flags:?} {dry_run}");
    }
}

#[test]
fn ports_certificates_and_output_files_are_checked_before_the_conversion() {
    let mut cluster = start_etcd(1);
    cluster.kill_all();
    let old = relative_files(&cluster.data_dir(0));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let missing = cluster.directory().join("missing/file").display().to_string();
    assert_refused(
        &cluster,
        &["--listen-metrics-urls", &format!("http://{}", taken.local_addr().unwrap())],
        "address already in use",
    );
    assert_refused(&cluster, &["--peer-cert-file", &missing, "--peer-key-file", &missing], &missing);
    assert_refused(&cluster, &["--audit-log", &missing], "audit log");
    let tracing = ["--enable-distributed-tracing", "--distributed-tracing-address=127.0.0.1:43 17"];
    assert_refused(&cluster, &tracing, "is not a valid collector address");
    assert!(relative_files(&cluster.data_dir(0)) == old);
}

#[test]
fn a_member_with_the_v2_api_is_not_swapped() {
    let mut cluster = start_etcd(3);
    let (succeeded, printed) = run_to_exit(&cluster, &["--dry-run"]);
    assert!(!succeeded && printed.contains(WHOLE_CLUSTER), "{printed}");
    let (succeeded, printed) = run_to_exit(&cluster, &["--dry-run", WHOLE_CLUSTER]);
    assert!(succeeded && printed.contains("once the running server is stopped"), "{printed}");
    assert_eq!(ctl(&cluster.client_url(0), &["put", "a", "b"]), "OK\n");
    cluster.members[0].kill();
    assert_refused(&cluster, &[], "this member cannot be swapped: --enable-v2");
    assert_refused(&cluster, &[WHOLE_CLUSTER], "runs etcd. Stop etcd on all members");
    // Silent peers do not show that the cluster is stopped.
    cluster.kill_all();
    assert_refused(&cluster, &[], "this member cannot be swapped: --enable-v2");
    cluster.members[1].spawn().unwrap();
    first_as(&cluster, Side::Etcd).start().unwrap();
}

#[test]
fn a_dry_run_writes_nothing() {
    let mut cluster = start_etcd(1);
    let (data, new) = (cluster.data_dir(0), cluster.data_dir(0).join("new").display().to_string());
    let config = cluster.directory().join("config.yaml");
    let ports = cluster.members[0].ports;
    let (client, peer) = (ports.client_url(), ports.peer_url());
    let urls =
        format!("listen-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}");
    std::fs::write(&config, format!("data-dir: {}\n{urls}\n", data.display())).unwrap();
    // First on etcd's files, then on Cairn's.
    for _ in 0..2 {
        cluster.kill_all();
        let old = relative_files(&data);
        for flags in [
            &["--auto-tls", "--peer-auto-tls", "--log-outputs", &new, "--audit-log", &new][..],
            &["--data-dir", &new],
            &["--config-file", config.to_str().unwrap()],
        ] {
            let (succeeded, printed) = run_to_exit(&cluster, &[flags, &["--dry-run"]].concat());
            assert!(succeeded && printed.contains("would succeed."), "{flags:?}: {printed}");
        }
        assert!(relative_files(&data) == old && !data.join("new").exists());
        start_as(&mut cluster, Side::Cairn);
    }
}
