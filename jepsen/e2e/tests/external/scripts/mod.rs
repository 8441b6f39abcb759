//! Deployment walkthroughs, written as the shell commands that operators type. Each script runs in its own
//! namespaces.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use cairn_e2e::ctl::{Tool, output};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

/// Runs a script after `common.sh`. In the script, `etcd` is Cairn.
fn run_script(script: &str) {
    run_script_in(&std::env::temp_dir(), script);
}

fn run_script_in(parent: &Path, script: &str) {
    let directory = tempfile::tempdir_in(parent).unwrap();
    let bin = directory.path().join("bin");
    fs::create_dir(&bin).unwrap();
    symlink(Side::Cairn.binary(), bin.join("etcd")).unwrap();
    symlink(Tool::Cairnctl.binary(), bin.join("cairnctl")).unwrap();
    for program in ["ip", "mount", "curl", "dig", "getent", "etcdctl"] {
        programs::find(program).unwrap();
    }
    let file = directory.path().join("script.sh");
    fs::write(&file, format!("{}\n{script}", include_str!("common.sh"))).unwrap();
    let mut command = programs::command("unshare");
    command
        .args(["--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child", "bash"])
        .arg(file);
    command.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    output(command.current_dir(&directory));
}

#[test]
fn a_managed_cluster() {
    run_script(include_str!("managed.sh"));
}

#[test]
fn discovery_and_proxies() {
    run_script(include_str!("discovery.sh"));
}

#[test]
fn srv_records() {
    run_script(include_str!("srv.sh"));
}

#[test]
fn the_scrub_reads_the_disk() {
    // The temporary directory may be in memory.
    run_script_in(Path::new(env!("CARGO_TARGET_TMPDIR")), include_str!("scrub.sh"));
}

#[test]
fn cairnctl_repeats_a_refused_membership_change() {
    run_script(include_str!("changes.sh"));
}

/// Defines one test for each named function of `recovery.sh`.
macro_rules! recovery_drills {
    ($($name:ident,)*) => {$(
        #[test]
        fn $name() {
            let (etcd, script) = (Side::Etcd.binary(), include_str!("recovery.sh"));
            run_script(&format!("REAL_ETCD='{}'\n{script}\n{}", etcd.display(), stringify!($name)));
        }
    )*};
}

recovery_drills! {
    restores_work_in_mounts_links_and_read_only_parents,
    a_failed_restore_changes_nothing_and_can_be_repeated,
    a_copied_database_is_complete_after_a_clean_stop,
    a_killed_member_is_exported_for_etcd,
    a_running_member_is_copied,
    v2_keys_and_users_survive_a_restore,
    restored_leases_have_their_full_ttl,
    backups_survive_data_loss_and_wrong_clocks,
    a_slow_request_is_not_ended_by_keepalive_pings,
    files_with_data_are_private,
}
