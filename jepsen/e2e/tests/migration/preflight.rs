//! A start that could not succeed converts nothing, and `--dry-run` says so beforehand.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use cairn_e2e::process::{Member, POLL_INTERVAL, Side};

use crate::site::{Site, ctl};
use crate::takeover::below;

/// Runs Cairn as the site's first member with more flags, until it exits. Returns whether it succeeded, and its output.
pub(crate) fn run_to_exit(site: &Site, flags: &[&str]) -> (bool, String) {
    let (mut spec, logged) = (site.spec(0), site.log(0).len());
    spec.flags.extend(flags.iter().map(ToString::to_string));
    let mut member = Member::spawn(&Side::Ours.binary(), site.folder(), spec);
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        if let Some(status) = member.exit_status() {
            return (status.success(), site.log(0).split_off(logged));
        }
        assert!(Instant::now() < deadline, "it keeps running: {}", member.log_tail());
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn assert_refused(site: &Site, flags: &[&str], reason: &str) {
    for dry_run in ["--dry-run=true", "--dry-run=false"] {
        let (succeeded, said) = run_to_exit(site, &[flags, &[dry_run]].concat());
        assert!(!succeeded && said.contains(reason), "{flags:?} {dry_run}: {said}");
        assert_eq!(site.old_files(), None, "{flags:?} {dry_run}");
    }
}

#[test]
fn ports_certificates_and_output_files_are_checked_before_the_conversion() {
    let mut site = Site::of_etcd(1);
    site.kill();
    let old = below(&site.data(0));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let missing = site.folder().join("missing/file").display().to_string();
    assert_refused(
        &site,
        &["--listen-metrics-urls", &format!("http://{}", taken.local_addr().unwrap())],
        "address already in use",
    );
    assert_refused(&site, &["--peer-cert-file", &missing, "--peer-key-file", &missing], &missing);
    assert_refused(&site, &["--audit-log", &missing], "audit log");
    assert!(below(&site.data(0)) == old);
}

#[test]
fn a_member_whose_peers_run_etcd_is_not_converted() {
    let mut site = Site::of_etcd(3);
    let (succeeded, said) = run_to_exit(&site, &["--dry-run"]);
    assert!(succeeded && said.contains("once the running server is stopped"), "{said}");
    assert!(said.contains("can be taken over") && said.contains("warning: the peer at"), "{said}");
    assert_eq!(ctl(&site.url(0), &["put", "a", "b"]), "OK\n");
    site.kill_first();
    assert_refused(&site, &[], "is an etcd");
    site.spawn(Side::Etcd).await_ready();
}

#[test]
fn a_dry_run_writes_nothing() {
    let mut site = Site::of_etcd(1);
    let (data, new) = (site.data(0), site.data(0).join("new").display().to_string());
    let config = site.folder().join("config.yaml");
    let ports = site.spec(0).ports;
    let (client, peer) = (ports.client_url(), ports.peer_url());
    let urls =
        format!("listen-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}");
    std::fs::write(&config, format!("data-dir: {}\n{urls}\n", data.display())).unwrap();
    // First on etcd's files, then on Cairn's.
    for _ in 0..2 {
        site.kill();
        let old = below(&data);
        for flags in [
            &["--auto-tls", "--peer-auto-tls", "--log-outputs", &new, "--audit-log", &new][..],
            &["--data-dir", &new],
            &["--config-file", config.to_str().unwrap()],
        ] {
            let (succeeded, said) = run_to_exit(&site, &[flags, &["--dry-run"]].concat());
            assert!(succeeded && said.contains("would succeed."), "{flags:?}: {said}");
        }
        assert!(below(&data) == old && !data.join("new").exists());
        site.start(Side::Ours);
    }
}
