//! The data directory of a released version is opened whole. Its database is that of the first start, so this
//! version has to apply the whole log, which holds every kind of command. `released/make.sh` made it.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::command;
use cairn_core::mvcc::Store;
use cairn_core::node::applied_position;
use cairn_core::wal::{Wal, WalOptions};
use cairn_datadir::backend_file::BackendFile;
use cairn_datadir::wal_disk::FsDisk;

const PATIENCE: Duration = Duration::from_secs(30);

/// Every kind of command that commit `2c6059b` writes.
const KINDS: [&str; 14] = [
    "Alarm",
    "ClusterVersion",
    "Compact",
    "DeleteRange",
    "LeaseCheckpoint",
    "LeaseGrant",
    "LeaseRevoke",
    "Member(Add",
    "Member(Promote",
    "Member(Remove",
    "Member(Update",
    "Publish",
    "Put",
    "Txn",
];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

fn unpack(name: &str, into: &Path) -> PathBuf {
    let archive = folder().join(format!("{name}.tar.gz"));
    let done = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(into).status().unwrap();
    assert!(done.success());
    into.join(name)
}

/// The kinds of the commands in a log that its database has not applied.
fn kinds(data: &Path) -> BTreeSet<String> {
    let (file, _) = BackendFile::open(&data.join("member/snap/db")).unwrap();
    let backend = Arc::new(TreeBackend::open(file, TreeOptions::default()).unwrap());
    let view = Store::open(backend).unwrap().view();
    let applied = applied_position(&view).unwrap().index;
    let options = WalOptions { segment_bytes: 64 << 20, fsync: false };
    let (_, found) = Wal::open(FsDisk::open(&data.join("member/wal")).unwrap(), options).unwrap();
    let entries = found.entries.iter().filter(|entry| entry.index > applied && !entry.data.is_empty());
    let kind = |data: &[u8]| {
        let text = format!("{:?}", command::Command::decode(data).unwrap().op);
        let word = |text: &str| text.split(['(', ' ']).next().unwrap_or_default().to_owned();
        match text.strip_prefix("Member(") {
            Some(change) => format!("Member({}", word(change)),
            None => word(&text),
        }
    };
    entries.map(|entry| kind(&entry.data)).collect()
}

/// Starts a member on the data and returns what users see in it.
fn opened(name: &str, data: &Path) -> String {
    let ports = [(), ()].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [client, peer] = ports.each_ref().map(|port| format!("http://{}", port.local_addr().unwrap()));
    drop(ports);
    let log = data.with_extension("log");
    let mut process = Command::new(env!("CARGO_BIN_EXE_cairn"))
        .args(["--name", name, "--initial-cluster", &format!("{name}={peer}")])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .arg("--data-dir")
        .arg(data)
        .stdout(Stdio::null())
        .stderr(fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let deadline = Instant::now() + PATIENCE;
    let ready = || {
        let mut get = Command::new("etcdctl");
        get.env("ETCDCTL_API", "3").args(["--endpoints", &client, "get", "first"]);
        get.output().expect("etcdctl must be on the PATH").status.success()
    };
    while !ready() {
        let ended = process.try_wait().unwrap().is_some() || Instant::now() > deadline;
        assert!(!ended, "{}", fs::read_to_string(&log).unwrap());
    }
    let shown = Command::new(folder().join("show.sh")).arg(&client).output().unwrap();
    process.kill().unwrap();
    process.wait().unwrap();
    String::from_utf8(shown.stdout).unwrap()
}

#[test]
fn everything_that_a_released_version_wrote_is_there() {
    let name = "2c6059b";
    let [read, root] = [(), ()].map(|()| tempfile::tempdir().unwrap());
    assert_eq!(kinds(&unpack(name, read.path())), KINDS.map(str::to_owned).into());
    let expected = fs::read_to_string(folder().join(format!("{name}.txt"))).unwrap();
    let data = unpack(name, root.path());
    assert_eq!(opened(name, &data), expected);
    assert_eq!(opened(name, &data), expected, "after another start");
}
