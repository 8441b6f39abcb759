//! `cairnctl doctor` in the incidents that need no privileges. The acceptance scenario `incidents` has the others.

use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{Tool, enable_auth, run};
use cairn_e2e::doctor::{await_first, check_common_incidents};
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, Ports, Signal, free_port, loopback_url};
use serde_json::json;

#[test]
fn a_full_quota_a_lost_member_and_a_lost_quorum_are_diagnosed() {
    assert_eq!(check_common_incidents(&Side::Cairn.binary())["unchecked"], json!([]));
}

#[test]
fn a_frozen_endpoint_hides_nothing_and_a_starting_member_answers_at_its_metrics_port() {
    let mut cluster = Side::Cairn.start(3, &["--enable-grpc-gateway=false"]);
    let all = cluster.client_urls().join(",");
    cluster.members[0].process().signal(Signal::STOP);
    let diagnosis = await_first(&all, "--command-timeout 3s", &["member_down", "m0"]);
    assert!(!diagnosis.to_string().contains("endpoint_down"), "{diagnosis:#}");
    cluster.members[0].process().signal(Signal::CONT);
    await_first(&all, "", &[]);

    cluster.terminate_all().unwrap();
    assert_eq!(await_first(&all, "", &["endpoint_down"])["severity"], "critical");
    let metrics = loopback_url(free_port());
    cluster.members[0].spawn_with(&[&format!("--listen-metrics-urls={metrics}")]).unwrap();
    await_first(&metrics, "", &["no_quorum"]);
}

#[test]
fn a_stray_endpoint_a_wrong_password_and_a_missing_login_are_named() {
    let clusters = [(); 2].map(|()| Side::Cairn.start(1, &["--bcrypt-cost=4"]));
    let [url, stray] = clusters.each_ref().map(|cluster| cluster.client_url(0));
    let printed = run(&mut Tool::Cairnctl.command_at(&format!("{url},{stray}"), "doctor")).stdout;
    assert_eq!(printed.lines().nth(2), Some(&*format!("CRITICAL: {stray} belongs to another cluster")));
    assert!(printed.contains(&format!("status -w json --endpoints={url},{stray}\n")), "{printed}");

    enable_auth(&url);
    let denied = run(&mut Tool::Cairnctl.command_at(&url, "doctor --user root:wrong"));
    assert!(denied.code == Some(2) && denied.stderr.contains("invalid user ID or password"), "{denied:?}");
    assert!(await_first(&url, "", &[])["unchecked"].to_string().contains("add --user"));
}

#[test]
fn a_failing_backup_command_and_an_expiring_certificate_clear_after_their_repairs() {
    let mut cluster =
        Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &["--backup-schedule=1s"]).unwrap();
    let directory = cluster.directory().to_owned();
    let ca = Ca::new("ca");
    let trusted = ca.write_own(&directory, "ca").cert;
    let files = ca.issue(&directory, "root", &Spec { until: 5, ..Spec::new("root") }, "");
    let member = &mut cluster.members[0];
    member.use_mutual_tls(&trusted, &files.cert, &files.key);
    member.flags.push(format!("--backup-dir={}/backups", directory.display()));
    member.flags.push(format!("--backup-command=test -e {}/repaired #", directory.display()));
    member.spawn().unwrap();
    let url = member.client_url();
    let tls = format!(
        "--cacert={} --cert={} --key={}",
        trusted.display(),
        files.cert.display(),
        files.key.display()
    );
    await_first(&url, &tls, &["backup_command_failed", "m0"]);
    // The certificate then names the user.
    enable_auth(&format!("{url} {tls}"));
    std::fs::write(directory.join("repaired"), "").unwrap();
    await_first(&url, &tls, &["certificate_expires", "m0"]);
    ca.issue(&directory, "root", &Spec::new("root"), "");
    assert_eq!(await_first(&url, &tls, &[])["unchecked"], json!([]));
}

#[test]
fn a_healthy_verdict_points_to_top_without_the_password() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let finished = run(&mut Tool::Cairnctl.command_at(&url, "doctor --user root:r"));
    let hint = format!("$ cairnctl top --once --endpoints={url} --user=root\n");
    // A busy or full host can cause a warning.
    assert_eq!(finished.stdout.ends_with(&hint), finished.success(), "{finished:?}");
    assert!(finished.stdout.contains("1 of 1") && !finished.stdout.contains("root:r"), "{finished:?}");
}
