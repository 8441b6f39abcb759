//! If a file cannot be taken over, the server names the file, the reason and the remedy, and changes nothing.

use std::path::{Path, PathBuf};

use cairn_e2e::servers::Side;
use cairn_harness::Cluster;

use super::preflight::run_to_exit;
use super::site::{fill, start_as, start_etcd};

/// Returns the last file in a directory with this suffix.
fn newest(directory: &Path, suffix: &str) -> PathBuf {
    let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.to_string_lossy().ends_with(suffix)).max().unwrap()
}

/// Starts Cairn on the cluster's files, which must fail, and returns the error line.
fn refusal(cluster: &Cluster) -> String {
    let (succeeded, log) = run_to_exit(cluster, &[]);
    assert!(!succeeded, "{log}");
    let last = log.lines().rev().find(|line| line.contains("failed to start etcd"));
    last.unwrap_or_else(|| panic!("the log gives no reason: {log}")).to_owned()
}

#[test]
fn damaged_files_are_named_with_the_remedy() {
    let mut cluster = start_etcd(1);
    fill(&cluster.client_url(0));
    cluster.terminate_all().unwrap();
    let member = cluster.data_dir(0).join("member");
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
        (&snap, &|bytes| flip(bytes, bytes.len() / 2), "does not match its checksum"),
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
        let error = refusal(&cluster);
        assert!(error.contains(path.file_name().unwrap().to_str().unwrap()), "{error}");
        assert!(error.contains(wanted) && error.contains("snapshot"), "{error}");
        assert_eq!(std::fs::read(path).unwrap(), bad, "the file was changed");
        assert!(!cluster.data_dir(0).join("member.takeover").exists(), "the takeover left files behind");
        std::fs::write(path, good).unwrap();
    }
    let wal = member.join("wal");
    let elsewhere = cluster.directory().join("wal");
    std::fs::rename(&wal, &elsewhere).unwrap();
    assert!(refusal(&cluster).contains("holds the data of an etcd"));
    std::fs::rename(&elsewhere, &wal).unwrap();
    start_as(&mut cluster, Side::Cairn);
}
