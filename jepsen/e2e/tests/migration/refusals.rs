//! Files that cannot be taken over: the start says which, why and what to do, and leaves them as they are.

use std::path::{Path, PathBuf};

use cairn_e2e::process::{POLL_INTERVAL, Side, http_get};

use crate::site::{Site, fill};

/// The newest file of a folder with that ending.
fn newest(folder: &Path, ending: &str) -> PathBuf {
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.to_string_lossy().ends_with(ending)).max().expect("there is one")
}

/// What a start on the site's files says; it must not succeed.
fn refusal(site: &Site) -> String {
    let mut member = site.spawn(Side::Ours);
    while member.exit_status().is_none() {
        let answer = http_get(member.ports().client, "/health").unwrap_or_default();
        assert!(!answer.contains("200 OK"), "it started on damaged files: {}", member.log_tail());
        std::thread::sleep(POLL_INTERVAL);
    }
    let log = member.log_tail();
    let last = log.lines().rev().find(|line| line.contains("failed to start etcd"));
    last.unwrap_or_else(|| panic!("it did not say why: {log}")).to_owned()
}

#[test]
fn damaged_files_are_named_with_the_remedy() {
    let mut site = Site::of_etcd(1);
    fill(&site.url(0));
    site.stop();
    let member = site.data(0).join("member");
    let log = newest(&member.join("wal"), ".wal");
    let snap = newest(&member.join("snap"), ".snap");
    let database = member.join("snap/db");
    let flip = |bytes: &mut Vec<u8>, at: usize| bytes[at] ^= 0xff;
    type Damage<'a> = &'a dyn Fn(&mut Vec<u8>);
    let in_the_log = |bytes: &mut Vec<u8>| {
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        flip(bytes, end / 2);
    };
    let damages: [(&Path, Damage<'_>, &str); 6] = [
        (&log, &in_the_log, "cannot be taken over"),
        (&snap, &|bytes| flip(bytes, bytes.len() / 2), "does not agree with its checksum"),
        (&snap, &|bytes| bytes.truncate(bytes.len() / 2), "cannot be taken over"),
        (&database, &|bytes| bytes.truncate(bytes.len() / 2), "the file has only"),
        (&database, &|bytes| bytes.truncate(10), "db"),
        (&database, &|bytes| bytes[4096 * 3..].fill(0x55), "corrupt at page"),
    ];
    for (path, damage, wanted) in damages {
        let good = std::fs::read(path).unwrap();
        let mut bad = good.clone();
        damage(&mut bad);
        std::fs::write(path, &bad).unwrap();
        let error = refusal(&site);
        assert!(error.contains(path.file_name().unwrap().to_str().unwrap()), "{error}");
        assert!(error.contains(wanted) && error.contains("snapshot"), "{error}");
        assert_eq!(std::fs::read(path).unwrap(), bad, "the file was changed");
        assert!(!site.data(0).join("member.takeover").exists(), "something was left behind");
        std::fs::write(path, good).unwrap();
    }
    let wal = member.join("wal");
    let elsewhere = site.folder().join("wal");
    std::fs::rename(&wal, &elsewhere).unwrap();
    assert!(refusal(&site).contains("holds the data of an etcd"));
    std::fs::rename(&elsewhere, &wal).unwrap();
    site.start(Side::Ours);
}
