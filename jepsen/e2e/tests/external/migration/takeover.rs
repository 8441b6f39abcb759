//! Takeover: `cairn` starts on etcd's data directory.

use std::collections::BTreeMap;
use std::path::Path;

use cairn_e2e::servers::Side;

use super::preflight::run_to_exit;
use super::site::{
    ROOT, assert_same, check_permissions, ctl, enable_auth, fill, first_as, observe, observe_v2, old_files,
    start_as, start_etcd, start_etcd_with_separate_log, take_over_all,
};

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
    let mut cluster = start_etcd(1);
    let url = cluster.client_url(0);
    let leases = fill(&url);
    enable_auth(&url);
    let (before, before_v2) = (observe(&url, &leases), observe_v2(&url));
    let members = ctl(&url, &["--user", ROOT, "member", "list"]);
    cluster.kill_all();
    let old = relative_files(&cluster.data_dir(0).join("member"));

    start_as(&mut cluster, Side::Cairn);
    assert_same(&before, &observe(&url, &leases));
    assert_same(&before_v2, &observe_v2(&url));
    assert_eq!(ctl(&url, &["--user", ROOT, "member", "list"]), members);
    assert!(relative_files(&old_files(&cluster).unwrap()) == old, "the old files have changed");
    assert!(!cluster.data_dir(0).join("member.takeover").exists());
    let log = cluster.members[0].full_log();
    assert!(log.contains("took over the data directory of an etcd"), "{log}");
    check_permissions(&url);

    // The second start finds an ordinary Cairn member.
    cluster.kill_all();
    start_as(&mut cluster, Side::Cairn);
    assert_eq!(cluster.members[0].full_log().matches("took over the data directory").count(), 1);
    assert_same(&before_v2, &observe_v2(&url));
}

#[test]
fn cairn_takes_over_a_stopped_etcd() {
    let mut cluster = start_etcd(1);
    let url = cluster.client_url(0);
    let leases = fill(&url);
    let (before, before_v2) = (observe(&url, &leases), observe_v2(&url));
    cluster.terminate_all().unwrap();
    start_as(&mut cluster, Side::Cairn);
    assert_same(&before, &observe(&url, &leases));
    assert_same(&before_v2, &observe_v2(&url));
}

#[test]
fn a_log_on_another_volume_is_taken_over() {
    let mut cluster = start_etcd_with_separate_log();
    let url = cluster.client_url(0);
    let leases = fill(&url);
    let before = observe(&url, &leases);
    cluster.kill_all();
    let log = cluster.directory().join("log");
    let old = relative_files(&log);
    for _ in 0..2 {
        start_as(&mut cluster, Side::Cairn);
        assert_same(&before, &observe(&url, &leases));
        cluster.kill_all();
    }
    assert!(relative_files(&log.join("etcd-3.4")) == old);
}

#[test]
fn three_members_continue_as_the_same_cluster() {
    let mut cluster = start_etcd(3);
    let leases = fill(&cluster.client_url(0));
    enable_auth(&cluster.client_url(1));
    let (before, before_v2) = (observe(&cluster.client_url(2), &leases), observe_v2(&cluster.client_url(2)));
    let members = ctl(&cluster.client_url(0), &["--user", ROOT, "member", "list"]);
    // The members are killed one after the other, so their databases reflect different parts of the log.
    cluster.kill_all();
    take_over_all(&mut cluster);
    for member in 0..3 {
        let url = cluster.client_url(member);
        assert_eq!(ctl(&url, &["--user", ROOT, "put", &format!("member{member}"), "wrote"]), "OK\n");
    }
    for member in &cluster.members {
        assert!(member.full_log().contains("took over the data directory of an etcd"));
    }
    let last = observe(&cluster.client_url(0), &leases);
    for member in 0..3 {
        let url = cluster.client_url(member);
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
    assert_eq!(ctl(&cluster.client_url(0), &["--user", ROOT, "member", "list"]), members);
}

#[test]
fn a_killed_takeover_changes_nothing() {
    let mut cluster = start_etcd(1);
    let url = cluster.client_url(0);
    let leases = fill(&url);
    let before = observe(&url, &leases);
    cluster.kill_all();
    let (data, old) = (cluster.data_dir(0), relative_files(&cluster.data_dir(0).join("member")));
    // Kill the process as soon as it starts to write. On a fast disk it may have finished by then, and later
    // rounds do nothing.
    let mut interrupted = 0;
    for _ in 0..5 {
        let mut member = first_as(&cluster, Side::Cairn);
        member.spawn().unwrap();
        while !data.join("member.takeover/member").exists() && old_files(&cluster).is_none() {
            member.process().check_running().unwrap();
            std::thread::yield_now();
        }
        drop(member);
        if old_files(&cluster).is_none() && data.join("member.takeover").exists() {
            let there = relative_files(&data.join("member"));
            let aside = data.join("member.takeover/member");
            assert!(there == old || relative_files(&aside) == old, "the files of etcd have changed");
            interrupted += 1;
        }
    }
    assert!(interrupted > 0, "no takeover was interrupted");
    start_as(&mut cluster, Side::Cairn);
    assert_same(&before, &observe(&url, &leases));
    assert!(relative_files(&old_files(&cluster).unwrap()) == old);
}

#[test]
fn a_running_etcd_is_not_taken_over() {
    let cluster = start_etcd(1);
    let url = cluster.client_url(0);
    assert_eq!(ctl(&url, &["put", "a", "b"]), "OK\n");
    let (succeeded, log) = run_to_exit(&cluster, &[]);
    assert!(!succeeded && log.contains("in use by a running etcd: stop it"), "{log}");
    assert_eq!(ctl(&url, &["get", "a", "--print-value-only"]), "b\n");
}
