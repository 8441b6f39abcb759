//! What the dry run of a swap finds out about the peers.

use std::fs;
use std::path::Path;

use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{ctl, run};
use cairn_e2e::servers::{Side, await_ready};
use cairn_e2e::wait::wait_until;
use cairn_harness::programs::Finished;
use cairn_harness::{Cluster, Ports};
use rcgen::ExtendedKeyUsagePurpose;

use super::site::enable_auth;
use super::swap::start;
use crate::migration::preflight::{assert_refused, run_to_exit};
use crate::migration::release::Release;
use crate::migration::site::{ROOT, first_as};

const HAS_ACCESS: &str = "ok: this member may fetch etcd's snapshots";

/// Starts two members of etcd whose client ports use TLS.
fn start_with_tls(flags: impl FnOnce(&Path) -> Vec<String>) -> Cluster {
    let mut cluster =
        Cluster::new(&Release::installed().server, &Ports::for_members(2), &["--bcrypt-cost=4"]).unwrap();
    let flags = flags(cluster.directory());
    for member in &mut cluster.members {
        member.client_tls = true;
        member.flags.extend(flags.clone());
    }
    cluster.spawn_all().unwrap();
    for member in &mut cluster.members {
        await_ready(member.process());
    }
    wait_until("the cluster has a version", || {
        !dry_run(&cluster, &[], None).text().contains("cannot be swapped")
    });
    cluster
}

/// Returns the flags for a new certificate in the files `name`.
fn certificate(ca: &Ca, directory: &Path, name: &str, prefix: &str, spec: &Spec) -> Vec<String> {
    let files = ca.issue(directory, name, spec, "");
    vec![
        format!("--{prefix}cert-file={}", files.cert.display()),
        format!("--{prefix}key-file={}", files.key.display()),
    ]
}

/// Runs the dry run with the first member's flags and `more`. `ca` is the value of `SSL_CERT_FILE`.
fn dry_run(cluster: &Cluster, more: &[String], ca: Option<&Path>) -> Finished {
    let mut member = first_as(cluster, Side::Cairn);
    member.client_tls = true;
    let mut command = member.command();
    command.arg("--dry-run").args(more).envs(ca.map(|ca| ("SSL_CERT_FILE", ca)));
    run(&mut command)
}

#[track_caller]
fn assert_approves(finished: &Finished, line: &str) {
    let text = finished.text();
    assert!(
        finished.success() && text.contains("ok: this member can be swapped") && text.contains(line),
        "{text}"
    );
}

#[test]
fn the_comparison_needs_the_private_ca() {
    let ca = Ca::new("ca");
    let cluster = start_with_tls(|directory| certificate(&ca, directory, "own", "", &Spec::new("own")));
    assert_approves(&dry_run(&cluster, &[], None), "SSL_CERT_FILE");
    let ca_file = ca.write_own(cluster.directory(), "ca").cert;
    assert_approves(&dry_run(&cluster, &[], Some(&ca_file)), HAS_ACCESS);
}

#[test]
fn the_comparison_needs_a_certificate_for_clients() {
    let ca = Ca::new("ca");
    let cluster = start_with_tls(|directory| {
        let spec = Spec { usages: vec![ExtendedKeyUsagePurpose::ServerAuth], ..Spec::new("own") };
        let mut flags = certificate(&ca, directory, "own", "", &spec);
        flags.push(format!("--trusted-ca-file={}", ca.write_own(directory, "ca").cert.display()));
        flags
    });
    assert_approves(&dry_run(&cluster, &[], None), "the usage clientAuth");
    let client = certificate(&ca, cluster.directory(), "client", "client-", &Spec::new("client"));
    assert_approves(&dry_run(&cluster, &client, None), HAS_ACCESS);
}

#[test]
fn a_login_is_not_sent_to_an_unknown_generated_certificate() {
    let cluster = start_with_tls(|_| vec!["--auto-tls".into()]);
    assert_approves(&dry_run(&cluster, &[], None), HAS_ACCESS);
    ctl(&cluster.client_url(0), &format!("--insecure-skip-tls-verify user add {ROOT}"));
    let login = cluster.directory().join("login");
    fs::write(&login, ROOT).unwrap();
    let flags = [format!("--shadow-login-file={}", login.display())];
    assert_approves(&dry_run(&cluster, &flags, None), "a login needs a verified certificate");
    let generated = cluster.members.iter().map(|member| member.data_dir.join("fixtures/client/cert.pem"));
    let joined = cluster.directory().join("generated.pem");
    fs::write(&joined, generated.map(|path| fs::read_to_string(path).unwrap()).collect::<String>()).unwrap();
    assert_approves(&dry_run(&cluster, &flags, Some(&joined)), HAS_ACCESS);
}

#[test]
fn a_swap_needs_a_login_that_works() {
    for release in Release::all_and_current().iter().filter(|release| release.has_strict_permissions()) {
        let mut cluster = start(release);
        enable_auth(&cluster.client_url(0));
        cluster.members[0].terminate().unwrap();
        assert_refused(&cluster, &[], "--shadow-login-file must name a user");
        let login = cluster.directory().join("login");
        let flag = format!("--shadow-login-file={}", login.display());
        fs::write(&login, "root:wrong").unwrap();
        assert_refused(&cluster, &[&flag], "authentication failed");
        fs::write(&login, ROOT).unwrap();
        let (succeeded, printed) = run_to_exit(&cluster, &[&flag, "--dry-run"]);
        assert!(succeeded && printed.contains(HAS_ACCESS), "{printed}");
    }
}

#[test]
fn a_swap_neither_splits_the_cluster_nor_takes_its_quorum() {
    let mut cluster = start(&Release::installed());
    let expect_failure = |cluster: &Cluster, flag, reason| {
        let (succeeded, printed) = run_to_exit(cluster, &["--dry-run", flag]);
        assert!(
            !succeeded && printed.contains(reason) && !printed.contains("ok: this member can"),
            "{printed}"
        );
    };
    expect_failure(&cluster, "--force-new-cluster", "but one of them runs");
    cluster.members[2].kill();
    expect_failure(&cluster, "--force-new-cluster=false", "the swap would stop the cluster");
    cluster.members[0].terminate().unwrap();
    assert_refused(&cluster, &["--force-new-cluster"], "but one of them runs");
}
