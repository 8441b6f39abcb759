//! The files of `server/packaging` with their real consumers. Each script runs as root, in its own namespaces.

use std::fs;
use std::path::Path;

use cairn_e2e::ctl::{Tool, output};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

/// Runs a script after `common.sh`, with the two programs in `$BIN` and the checkout in `$REPOSITORY`.
fn run_script(script: &str, needed: &[&str]) {
    for program in needed {
        programs::find(program).unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let bin = directory.path().join("bin");
    fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink(Side::Cairn.binary(), bin.join("cairn")).unwrap();
    std::os::unix::fs::symlink(Tool::Cairnctl.binary(), bin.join("cairnctl")).unwrap();
    let file = directory.path().join("script.sh");
    fs::write(&file, format!("{}\n{script}", include_str!("../../external/scripts/common.sh"))).unwrap();
    let mut command = programs::command("unshare");
    command.args(["--mount-proc", "--net", "--pid", "--fork", "--kill-child", "bash"]).arg(file);
    command.env("BIN", bin).env("REPOSITORY", Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    output(command.current_dir(&directory));
}

#[test]
fn dpkg_starts_the_service_after_a_removal_but_not_in_an_upgrade() {
    run_script(include_str!("dpkg.sh"), &["dpkg", "deb-systemd-helper"]);
}

#[test]
fn the_image_has_its_full_name_all_addresses_and_the_earlier_data() {
    run_script(include_str!("image.sh"), &["containerd", "ctr", "python3"]);
}

#[test]
fn curl_accepts_the_certificate_of_the_stateful_set() {
    run_script(include_str!("certificate.sh"), &["curl", "openssl"]);
}

#[test]
fn a_pod_does_not_stop_while_the_quorum_needs_it() {
    run_script(include_str!("pod.sh"), &["openssl", "python3"]);
}

#[test]
fn a_member_with_a_hung_disk_ends_after_sigterm() {
    run_script(include_str!("stop.sh"), &["curl", "strace"]);
}
