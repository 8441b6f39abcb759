//! `cairn` started on the data directory of an etcd.

use std::collections::BTreeMap;
use std::path::Path;

use cairn_e2e::process::{POLL_INTERVAL, Side};

use crate::site::{ROOT, Site, assert_same, check_permissions, ctl, enable_auth, fill, seen, seen_v2};

/// All files below a folder, with their contents.
fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.display().to_string(), std::fs::read(&path).unwrap());
        }
    }
    found
}

pub(crate) fn below(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let prefix = folder.display().to_string();
    files(folder).into_iter().map(|(path, bytes)| (path[prefix.len()..].to_owned(), bytes)).collect()
}

#[test]
fn a_killed_etcd_goes_on_as_cairn() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    enable_auth(&url);
    let (before, before_v2) = (seen(&url, &leases), seen_v2(&url));
    let members = ctl(&url, &["--user", ROOT, "member", "list"]);
    site.kill();
    let old = below(&site.data(0).join("member"));

    site.start(Side::Ours);
    assert_same(&before, &seen(&url, &leases));
    assert_same(&before_v2, &seen_v2(&url));
    assert_eq!(ctl(&url, &["--user", ROOT, "member", "list"]), members);
    assert!(below(&site.old_files().unwrap()) == old, "the old files have changed");
    assert!(!site.data(0).join("member.takeover").exists());
    let log = site.log(0);
    assert!(log.contains("took over the data directory of an etcd"), "{log}");
    check_permissions(&url);

    // The second start finds a member like any other.
    site.kill();
    site.start(Side::Ours);
    assert_eq!(site.log(0).matches("took over the data directory").count(), 1);
    assert_same(&before_v2, &seen_v2(&url));
}

#[test]
fn an_etcd_that_was_stopped_goes_on_as_cairn() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    let (before, before_v2) = (seen(&url, &leases), seen_v2(&url));
    site.stop();
    site.start(Side::Ours);
    assert_same(&before, &seen(&url, &leases));
    assert_same(&before_v2, &seen_v2(&url));
}

#[test]
fn a_log_on_another_volume_comes_along() {
    let mut site = Site::with_a_log_elsewhere();
    let url = site.url(0);
    let leases = fill(&url);
    let before = seen(&url, &leases);
    site.kill();
    let log = site.folder().join("log");
    let old = below(&log);
    for _ in 0..2 {
        site.start(Side::Ours);
        assert_same(&before, &seen(&url, &leases));
        site.kill();
    }
    assert!(below(&log.join("etcd-3.4")) == old);
}

#[test]
fn three_members_go_on_as_the_same_cluster() {
    let mut site = Site::of_etcd(3);
    let leases = fill(&site.url(0));
    enable_auth(&site.url(1));
    let (before, before_v2) = (seen(&site.url(2), &leases), seen_v2(&site.url(2)));
    let members = ctl(&site.url(0), &["--user", ROOT, "member", "list"]);
    // They end one after the other, and have applied different parts of the log to their databases.
    site.kill();
    site.start(Side::Ours);
    for member in 0..3 {
        let url = site.url(member);
        assert_eq!(ctl(&url, &["--user", ROOT, "put", &format!("member{member}"), "wrote"]), "OK\n");
    }
    for member in 0..3 {
        assert!(site.log(member).contains("took over the data directory of an etcd"));
    }
    let last = seen(&site.url(0), &leases);
    for member in 0..3 {
        let url = site.url(member);
        let after = seen(&url, &leases);
        // All but the newest revision and what is counted from it.
        for (question, answer) in &before {
            if !question.contains("--rev 0") && !question.contains("hashkv") && !question.contains("json") {
                assert_eq!(after.get(question), Some(answer), "{question}");
            }
        }
        let hash = |seen: &BTreeMap<String, String>| {
            seen["endpoint hashkv"].split(", ").nth(1).map(ToOwned::to_owned).unwrap()
        };
        assert_eq!(hash(&after), hash(&last), "member {member} has other data");
        assert_same(&before_v2, &seen_v2(&url));
    }
    assert_eq!(ctl(&site.url(0), &["--user", ROOT, "member", "list"]), members);
}

#[test]
fn a_killed_takeover_changes_nothing() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    let before = seen(&url, &leases);
    site.kill();
    let (data, old) = (site.data(0), below(&site.data(0).join("member")));
    // Killed as soon as it has begun to write. It may be done by then, on a fast disk; then the next round has no work.
    let mut interrupted = 0;
    for _ in 0..5 {
        let mut member = site.spawn(Side::Ours);
        while !data.join("member.takeover/member").exists() && site.old_files().is_none() {
            assert!(member.exit_status().is_none(), "{}", member.log_tail());
            std::thread::yield_now();
        }
        drop(member);
        if site.old_files().is_none() && data.join("member.takeover").exists() {
            let there = below(&data.join("member"));
            let aside = data.join("member.takeover/member");
            assert!(there == old || below(&aside) == old, "the files of etcd have changed");
            interrupted += 1;
        }
    }
    assert!(interrupted > 0, "no takeover was interrupted");
    site.start(Side::Ours);
    assert_same(&before, &seen(&url, &leases));
    assert!(below(&site.old_files().unwrap()) == old);
}

#[test]
fn a_running_etcd_is_left_alone() {
    let site = Site::of_etcd(1);
    let url = site.url(0);
    assert_eq!(ctl(&url, &["put", "a", "b"]), "OK\n");
    let mut second = site.spawn(Side::Ours);
    while second.exit_status().is_none() {
        std::thread::sleep(POLL_INTERVAL);
    }
    assert!(second.log_tail().contains("in use by a running etcd: stop it"), "{}", second.log_tail());
    assert_eq!(ctl(&url, &["get", "a", "--print-value-only"]), "b\n");
}
