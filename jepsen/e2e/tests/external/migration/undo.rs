//! A takeover and `cairnctl takeover undo` in each arrangement of volumes.

use std::fs;
use std::os::unix::fs::symlink;

use cairn_e2e::ctl::{Tool, run};
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, free_port, loopback_url};

use super::preflight::run_to_exit;
use super::site::{
    WHOLE_CLUSTER, ctl, first_as, old_files, start_as, start_etcd, start_etcd_with_separate_log,
    take_over_all,
};

/// Runs the command and checks that it prints `wanted`. It must succeed exactly if it reports that the
/// takeover is undone.
fn undo(cluster: &Cluster, member: usize, flags: &[&str], wanted: &str) {
    let finished =
        run(Tool::Cairnctl.command("takeover undo --data-dir").arg(cluster.data_dir(member)).args(flags));
    let printed = finished.text();
    assert!(printed.contains(wanted), "{flags:?}: {printed}");
    assert_eq!(finished.success(), wanted == UNDONE, "{printed}");
}

const UNDONE: &str = "The takeover is undone";

fn value(cluster: &Cluster) -> String {
    ctl(&cluster.client_url(0), &["get", "key", "--print-value-only"])
}

#[test]
fn files_stay_on_their_volumes_through_takeover_and_undo() {
    let mut cluster = start_etcd(1);
    ctl(&cluster.client_url(0), &["put", "key", "etcd"]);
    for part in ["member", "member/wal", "member/snap"] {
        cluster.kill_all();
        let (link, volume) = (cluster.data_dir(0).join(part), cluster.directory().join("volume"));
        fs::rename(&link, &volume).unwrap();
        symlink(&volume, &link).unwrap();
        start_as(&mut cluster, Side::Cairn);
        assert_eq!(value(&cluster), "etcd\n");
        ctl(&cluster.client_url(0), &["put", "key", "cairn"]);
        cluster.kill_all();
        assert!(link.is_symlink(), "{part} has left its volume");
        start_as(&mut cluster, Side::Cairn);
        assert_eq!(value(&cluster), "cairn\n");
        cluster.kill_all();
        undo(&cluster, 0, &["--yes"], UNDONE);
        fs::remove_file(&link).unwrap();
        fs::rename(&volume, &link).unwrap();
    }
    start_as(&mut cluster, Side::Etcd);
    assert_eq!(value(&cluster), "etcd\n");
}

#[test]
fn the_usual_wal_directory_may_be_spelled_differently() {
    let mut cluster = start_etcd(1);
    ctl(&cluster.client_url(0), &["put", "key", "etcd"]);
    cluster.kill_all();
    let mut member = first_as(&cluster, Side::Cairn);
    member.flags.push(format!("--wal-dir={}/../m0.data/member/wal", cluster.data_dir(0).display()));
    member.start().unwrap();
    assert_eq!(value(&cluster), "etcd\n");
}

#[test]
fn an_undo_needs_confirmation_and_can_be_interrupted() {
    let mut cluster = start_etcd_with_separate_log();
    let wal = format!("--wal-dir={}", cluster.directory().join("log").display());
    ctl(&cluster.client_url(0), &["put", "key", "etcd"]);
    cluster.kill_all();
    undo(&cluster, 0, &[&wal], "no takeover to undo");
    start_as(&mut cluster, Side::Cairn);
    ctl(&cluster.client_url(0), &["put", "key", "cairn"]);
    undo(&cluster, 0, &[&wal, "--yes"], "stop the member first");
    cluster.kill_all();
    undo(&cluster, 0, &["--yes"], "--wal-dir");
    undo(&cluster, 0, &[&wal], "discards every change");

    fs::rename(old_files(&cluster).unwrap(), cluster.data_dir(0).join("member.undo")).unwrap();
    assert!(run_to_exit(&cluster, &[]).1.contains("run cairnctl takeover undo again"));
    undo(&cluster, 0, &[], "--wal-dir");
    undo(&cluster, 0, &[&wal], UNDONE);
    start_as(&mut cluster, Side::Etcd);
    assert_eq!(value(&cluster), "etcd\n");
}

#[test]
fn after_a_vote_the_undo_requires_the_whole_cluster_to_be_stopped() {
    let mut cluster = start_etcd(3);
    ctl(&cluster.client_url(0), &["put", "key", "etcd"]);
    cluster.kill_all();
    // Without a quorum the member neither votes nor appends.
    let mut alone = first_as(&cluster, Side::Cairn);
    alone.spawn_with(&[WHOLE_CLUSTER]).unwrap();
    alone.process().wait_for("the takeover", |_| old_files(&cluster)).unwrap();
    drop(alone);
    undo(&cluster, 0, &["--yes"], UNDONE);

    take_over_all(&mut cluster);
    ctl(&cluster.client_url(0), &["put", "key", "cairn"]);
    cluster.members[0].kill();
    undo(&cluster, 0, &["--yes", "--whole-cluster"], "is running");
    cluster.kill_all();
    undo(&cluster, 0, &["--yes"], "with --whole-cluster");
    (0..3).for_each(|member| undo(&cluster, member, &["--yes", "--whole-cluster"], UNDONE));
    start_as(&mut cluster, Side::Etcd);
    assert_eq!(value(&cluster), "etcd\n");
}

#[test]
fn the_undo_names_the_members_that_etcd_had() {
    let mut cluster = start_etcd(1);
    let add = |cluster: &Cluster| {
        let url = loopback_url(free_port());
        ctl(&cluster.client_url(0), &["member", "add", "other", "--learner", "--peer-urls", &url]);
        url
    };
    let removed = add(&cluster);
    ctl(&cluster.client_url(0), &["put", "key", "etcd"]);
    cluster.terminate_all().unwrap();
    take_over_all(&mut cluster);
    let list = ctl(&cluster.client_url(0), &["member", "list"]);
    let (id, _) = list.lines().find(|line| line.contains(&removed)).unwrap().split_once(',').unwrap();
    ctl(&cluster.client_url(0), &["member", "remove", id]);
    cluster.terminate_all().unwrap();
    undo(&cluster, 0, &["--whole-cluster"], &format!("must also be undone at {removed}."));
    take_over_all(&mut cluster);
    let added = add(&cluster);
    cluster.terminate_all().unwrap();
    undo(&cluster, 0, &["--whole-cluster"], &format!("{added} was added after the takeover"));
}

#[test]
fn a_member_that_missed_an_undo_cannot_bring_back_the_discarded_history() {
    let mut cluster = start_etcd(3);
    ctl(&cluster.client_url(0), &["put", "key", "etcd"]);
    cluster.kill_all();
    take_over_all(&mut cluster);
    for _ in 0..20 {
        ctl(&cluster.client_url(2), &["put", "key", "discarded"]);
    }
    cluster.kill_all();
    (0..2).for_each(|member| undo(&cluster, member, &["--yes", "--whole-cluster"], UNDONE));
    let mut stale = cluster.members.pop().unwrap();
    start_as(&mut cluster, Side::Etcd);
    ctl(&cluster.client_url(0), &["put", "key", "acknowledged"]);
    cluster.kill_all();

    stale.spawn().unwrap();
    take_over_all(&mut cluster);
    stale.process().wait_for_log("missed the takeover undo").unwrap();
    assert_eq!(value(&cluster), "acknowledged\n");
}
