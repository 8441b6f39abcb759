//! Takeover: `cairn` starts on etcd's data directory.

use std::collections::BTreeMap;
use std::path::Path;

use cairn_e2e::servers::Side;

use super::preflight::run_to_exit;
use super::site::{ROOT, Site, assert_same, check_permissions, ctl, enable_auth, fill, observe, observe_v2};

/// Returns all files below a directory, with their contents.
fn files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.display().to_string(), std::fs::read(&path).unwrap());
        }
    }
    found
}

/// Like [`files`], with paths relative to the directory.
pub(crate) fn relative_files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let prefix = directory.display().to_string();
    files(directory).into_iter().map(|(path, bytes)| (path[prefix.len()..].to_owned(), bytes)).collect()
}

#[test]
fn cairn_takes_over_a_killed_etcd() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    enable_auth(&url);
    let (before, before_v2) = (observe(&url, &leases), observe_v2(&url));
    let members = ctl(&url, &["--user", ROOT, "member", "list"]);
    site.kill();
    let old = relative_files(&site.data(0).join("member"));

    site.start(Side::Cairn);
    assert_same(&before, &observe(&url, &leases));
    assert_same(&before_v2, &observe_v2(&url));
    assert_eq!(ctl(&url, &["--user", ROOT, "member", "list"]), members);
    assert!(relative_files(&site.old_files().unwrap()) == old, "the old files have changed");
    assert!(!site.data(0).join("member.takeover").exists());
    let log = site.log(0);
    assert!(log.contains("took over the data directory of an etcd"), "{log}");
    check_permissions(&url);

    // The second start finds an ordinary Cairn member.
    site.kill();
    site.start(Side::Cairn);
    assert_eq!(site.log(0).matches("took over the data directory").count(), 1);
    assert_same(&before_v2, &observe_v2(&url));
}

#[test]
fn cairn_takes_over_a_stopped_etcd() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    let (before, before_v2) = (observe(&url, &leases), observe_v2(&url));
    site.stop();
    site.start(Side::Cairn);
    assert_same(&before, &observe(&url, &leases));
    assert_same(&before_v2, &observe_v2(&url));
}

#[test]
fn a_log_on_another_volume_is_taken_over() {
    let mut site = Site::with_separate_log();
    let url = site.url(0);
    let leases = fill(&url);
    let before = observe(&url, &leases);
    site.kill();
    let log = site.directory().join("log");
    let old = relative_files(&log);
    for _ in 0..2 {
        site.start(Side::Cairn);
        assert_same(&before, &observe(&url, &leases));
        site.kill();
    }
    assert!(relative_files(&log.join("etcd-3.4")) == old);
}

#[test]
fn three_members_continue_as_the_same_cluster() {
    let mut site = Site::of_etcd(3);
    let leases = fill(&site.url(0));
    enable_auth(&site.url(1));
    let (before, before_v2) = (observe(&site.url(2), &leases), observe_v2(&site.url(2)));
    let members = ctl(&site.url(0), &["--user", ROOT, "member", "list"]);
    // The members are killed one after the other, so their databases reflect different parts of the log.
    site.kill();
    site.start(Side::Cairn);
    for member in 0..3 {
        let url = site.url(member);
        assert_eq!(ctl(&url, &["--user", ROOT, "put", &format!("member{member}"), "wrote"]), "OK\n");
    }
    for member in 0..3 {
        assert!(site.log(member).contains("took over the data directory of an etcd"));
    }
    let last = observe(&site.url(0), &leases);
    for member in 0..3 {
        let url = site.url(member);
        let after = observe(&url, &leases);
        // Compare everything except the output that depends on the latest revision.
        for (command, response) in &before {
            if !command.contains("--rev 0") && !command.contains("hashkv") && !command.contains("json") {
                assert_eq!(after.get(command), Some(response), "{command}");
            }
        }
        let hash = |observed: &BTreeMap<String, String>| {
            observed["endpoint hashkv"].split(", ").nth(1).map(ToOwned::to_owned).unwrap()
        };
        assert_eq!(hash(&after), hash(&last), "member {member} has other data");
        assert_same(&before_v2, &observe_v2(&url));
    }
    assert_eq!(ctl(&site.url(0), &["--user", ROOT, "member", "list"]), members);
}

#[test]
fn a_killed_takeover_changes_nothing() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    let before = observe(&url, &leases);
    site.kill();
    let (data, old) = (site.data(0), relative_files(&site.data(0).join("member")));
    // Kill the process as soon as it starts to write. On a fast disk it may have finished by then, and later
    // rounds do nothing.
    let mut interrupted = 0;
    for _ in 0..5 {
        let mut member = site.spawn_cairn();
        while !data.join("member.takeover/member").exists() && site.old_files().is_none() {
            member.process().check_running().unwrap();
            std::thread::yield_now();
        }
        drop(member);
        if site.old_files().is_none() && data.join("member.takeover").exists() {
            let there = relative_files(&data.join("member"));
            let aside = data.join("member.takeover/member");
            assert!(there == old || relative_files(&aside) == old, "the files of etcd have changed");
            interrupted += 1;
        }
    }
    assert!(interrupted > 0, "no takeover was interrupted");
    site.start(Side::Cairn);
    assert_same(&before, &observe(&url, &leases));
    assert!(relative_files(&site.old_files().unwrap()) == old);
}

#[test]
fn a_running_etcd_is_not_taken_over() {
    let site = Site::of_etcd(1);
    let url = site.url(0);
    assert_eq!(ctl(&url, &["put", "a", "b"]), "OK\n");
    let (succeeded, log) = run_to_exit(&site, &[]);
    assert!(!succeeded && log.contains("in use by a running etcd: stop it"), "{log}");
    assert_eq!(ctl(&url, &["get", "a", "--print-value-only"]), "b\n");
}
