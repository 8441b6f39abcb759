//! A takeover and `cairnctl takeover undo` in each arrangement of volumes.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use cairn_e2e::process::{Member, Side, cairnctl};

use crate::preflight::run_to_exit;
use crate::site::{Site, ctl};

/// Runs the command and checks what it says. It must succeed exactly if it says that the takeover is undone.
fn undo(site: &Site, member: usize, flags: &[&str], wanted: &str) {
    let mut command = Command::new(cairnctl());
    command.args(["takeover", "undo", "--data-dir"]).arg(site.data(member)).args(flags);
    let output = command.stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(said.contains(wanted), "{flags:?}: {said}");
    assert_eq!(output.status.success(), wanted == UNDONE, "{said}");
}

const UNDONE: &str = "The takeover is undone";

fn value(site: &Site) -> String {
    ctl(&site.url(0), &["get", "key", "--print-value-only"])
}

#[test]
fn files_stay_on_their_volumes_and_come_back() {
    let mut site = Site::of_etcd(1);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    for part in ["member", "member/wal", "member/snap"] {
        site.kill();
        let (link, volume) = (site.data(0).join(part), site.folder().join("volume"));
        fs::rename(&link, &volume).unwrap();
        symlink(&volume, &link).unwrap();
        site.start(Side::Ours);
        assert_eq!(value(&site), "etcd\n");
        ctl(&site.url(0), &["put", "key", "cairn"]);
        site.kill();
        assert!(link.is_symlink(), "{part} has left its volume");
        site.start(Side::Ours);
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
    let mut spec = site.spec(0);
    spec.flags.push(format!("--wal-dir={}/../m0.data/member/wal", site.data(0).display()));
    let mut member = Member::spawn(&Side::Ours.binary(), site.folder(), spec);
    member.await_ready();
    assert_eq!(value(&site), "etcd\n");
}

#[test]
fn an_undo_asks_first_and_can_be_interrupted() {
    let mut site = Site::with_a_log_elsewhere();
    let wal = format!("--wal-dir={}", site.folder().join("log").display());
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.kill();
    undo(&site, 0, &[&wal], "no takeover to undo");
    site.start(Side::Ours);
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
fn after_a_vote_the_undo_is_for_the_whole_stopped_cluster() {
    let mut site = Site::of_etcd(3);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.kill();
    // Without a quorum the member neither votes nor appends.
    let mut alone = site.spawn(Side::Ours);
    while site.old_files().is_none() {
        assert!(alone.exit_status().is_none(), "{}", alone.log_tail());
        std::thread::sleep(cairn_e2e::process::POLL_INTERVAL);
    }
    drop(alone);
    undo(&site, 0, &["--yes"], UNDONE);

    site.start(Side::Ours);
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
        let url = cairn_e2e::process::Ports::free().peer_url();
        ctl(&site.url(0), &["member", "add", "other", "--learner", "--peer-urls", &url]);
        url
    };
    let removed = add(&site);
    ctl(&site.url(0), &["put", "key", "etcd"]);
    site.stop();
    site.start(Side::Ours);
    let list = ctl(&site.url(0), &["member", "list"]);
    let (id, _) = list.lines().find(|line| line.contains(&removed)).unwrap().split_once(',').unwrap();
    ctl(&site.url(0), &["member", "remove", id]);
    site.stop();
    undo(&site, 0, &["--whole-cluster"], &format!("must also be undone at {removed}."));
    site.start(Side::Ours);
    let added = add(&site);
    site.stop();
    undo(&site, 0, &["--whole-cluster"], &format!("{added} was added after the takeover"));
}
