//! A takeover and `cairnctl takeover undo` in each arrangement of volumes.

use std::fs;
use std::os::unix::fs::symlink;

use cairn_e2e::ctl::{Tool, run};
use cairn_e2e::servers::Side;
use cairn_harness::{free_port, loopback_url};

use super::preflight::run_to_exit;
use super::site::{Site, ctl};

/// Runs the command and checks that it prints `wanted`. It must succeed exactly if it reports that the
/// takeover is undone.
fn undo(site: &Site, member: usize, flags: &[&str], wanted: &str) {
    let finished = run(Tool::Cairnctl.command("takeover undo --data-dir").arg(site.data(member)).args(flags));
    let printed = finished.text();
    assert!(printed.contains(wanted), "{flags:?}: {printed}");
    assert_eq!(finished.success(), wanted == UNDONE, "{printed}");
}

const UNDONE: &str = "The takeover is undone";

fn value(site: &Site) -> String {
    ctl(&site.url(0), &["get", "key", "--print-value-only"])
}

#[test]
fn files_stay_on_their_volumes_through_takeover_and_undo() {
    let mut site = Site::of_etcd(1);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    for part in ["member", "member/wal", "member/snap"] {
        site.kill();
        let (link, volume) = (site.data(0).join(part), site.directory().join("volume"));
        fs::rename(&link, &volume).unwrap();
        symlink(&volume, &link).unwrap();
        site.start(Side::Cairn);
        assert_eq!(value(&site), "etcd\n");
        ctl(&site.url(0), &["put", "key", "cairn"]);
        site.kill();
        assert!(link.is_symlink(), "{part} has left its volume");
        site.start(Side::Cairn);
        assert_eq!(value(&site), "cairn\n");
        site.kill();
        undo(&site, 0, &["--yes"], UNDONE);
        fs::remove_file(&link).unwrap();
        fs::rename(&volume, &link).unwrap();
    }
    site.start(Side::Etcd);
    assert_eq!(value(&site), "etcd\n");
}

#[test]
fn the_usual_wal_directory_may_be_spelled_differently() {
    let mut site = Site::of_etcd(1);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.kill();
    let mut member = site.first_as(Side::Cairn);
    member.flags.push(format!("--wal-dir={}/../m0.data/member/wal", site.data(0).display()));
    member.start().unwrap();
    assert_eq!(value(&site), "etcd\n");
}

#[test]
fn an_undo_needs_confirmation_and_can_be_interrupted() {
    let mut site = Site::with_separate_log();
    let wal = format!("--wal-dir={}", site.directory().join("log").display());
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.kill();
    undo(&site, 0, &[&wal], "no takeover to undo");
    site.start(Side::Cairn);
    ctl(&site.url(0), &["put", "key", "cairn"]);
    undo(&site, 0, &[&wal, "--yes"], "stop the member first");
    site.kill();
    undo(&site, 0, &["--yes"], "--wal-dir");
    undo(&site, 0, &[&wal], "discards every change");

    fs::rename(site.old_files().unwrap(), site.data(0).join("member.undo")).unwrap();
    assert!(run_to_exit(&site, &[]).1.contains("run cairnctl takeover undo again"));
    undo(&site, 0, &[], "--wal-dir");
    undo(&site, 0, &[&wal], UNDONE);
    site.start(Side::Etcd);
    assert_eq!(value(&site), "etcd\n");
}

#[test]
fn after_a_vote_the_undo_requires_the_whole_cluster_to_be_stopped() {
    let mut site = Site::of_etcd(3);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.kill();
    // Without a quorum the member neither votes nor appends.
    let mut alone = site.spawn_cairn();
    alone.process().wait_for("the takeover", |_| site.old_files()).unwrap();
    drop(alone);
    undo(&site, 0, &["--yes"], UNDONE);

    site.start(Side::Cairn);
    ctl(&site.url(0), &["put", "key", "cairn"]);
    site.kill_first();
    undo(&site, 0, &["--yes", "--whole-cluster"], "is running");
    site.kill();
    undo(&site, 0, &["--yes"], "with --whole-cluster");
    (0..3).for_each(|member| undo(&site, member, &["--yes", "--whole-cluster"], UNDONE));
    site.start(Side::Etcd);
    assert_eq!(value(&site), "etcd\n");
}

#[test]
fn the_undo_names_the_members_that_etcd_had() {
    let mut site = Site::of_etcd(1);
    let add = |site: &Site| {
        let url = loopback_url(free_port());
        ctl(&site.url(0), &["member", "add", "other", "--learner", "--peer-urls", &url]);
        url
    };
    let removed = add(&site);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.stop();
    site.start(Side::Cairn);
    let list = ctl(&site.url(0), &["member", "list"]);
    let (id, _) = list.lines().find(|line| line.contains(&removed)).unwrap().split_once(',').unwrap();
    ctl(&site.url(0), &["member", "remove", id]);
    site.stop();
    undo(&site, 0, &["--whole-cluster"], &format!("must also be undone at {removed}."));
    site.start(Side::Cairn);
    let added = add(&site);
    site.stop();
    undo(&site, 0, &["--whole-cluster"], &format!("{added} was added after the takeover"));
}

#[test]
fn a_member_that_missed_an_undo_cannot_bring_back_the_discarded_history() {
    let mut site = Site::of_etcd(3);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.kill();
    site.start(Side::Cairn);
    for _ in 0..20 {
        ctl(&site.url(2), &["put", "key", "discarded"]);
    }
    site.kill();
    (0..2).for_each(|member| undo(&site, member, &["--yes", "--whole-cluster"], UNDONE));
    let mut stale = site.0.members.pop().unwrap();
    site.start(Side::Etcd);
    ctl(&site.url(0), &["put", "key", "acknowledged"]);
    site.kill();

    stale.spawn().unwrap();
    site.start(Side::Cairn);
    stale.process().wait_for_log("missed the takeover undo").unwrap();
    assert_eq!(value(&site), "acknowledged\n");
}
