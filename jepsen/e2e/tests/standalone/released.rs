//! This version opens a data directory written by a released version. The directory's database dates from the
//! first start, so the whole log must be applied, and the log contains every kind of command.
//! `released/make.sh` created it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::command;
use cairn_core::mvcc::Store;
use cairn_core::node::applied_position;
use cairn_core::wal::{Wal, WalOptions};
use cairn_datadir::backend_file::BackendFile;
use cairn_datadir::wal_disk::FsDisk;
use cairn_e2e::ctl::{cairnctl_as, output};
use cairn_e2e::servers::Side;
use cairn_harness::{Member, Ports, programs};

/// Every kind of command that release 0.1.0 writes.
const KINDS: [&str; 14] = [
    "Alarm",
    "Cluster",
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

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/standalone/released")
}

/// Returns the kinds of the commands in the log that the database has not applied.
fn kinds(data: &Path) -> BTreeSet<String> {
    let (file, _) = BackendFile::open(&data.join("member/snap/db")).unwrap();
    let backend = Arc::new(TreeBackend::open(file, TreeOptions::default()).unwrap());
    let view = Store::open(backend).unwrap().view();
    let applied = applied_position(&view).unwrap().index;
    let options = WalOptions { segment_bytes: 64 << 20, fsync: false, ..WalOptions::default() };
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

/// Unpacks a release's archive, and returns the data directory in it, which is named after its member.
fn unpack(release: &str, into: &Path) -> PathBuf {
    let archive = directory().join(format!("{release}.tar.gz"));
    output(programs::command("tar").args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(into));
    fs::read_dir(into).unwrap().next().unwrap().unwrap().path()
}

/// Runs `show.sh`, with `cairnctl` in place of `etcdctl`.
fn show(url: &str) -> String {
    let tools = cairnctl_as("etcdctl").with_file_name("");
    let path = format!("{}:{}", tools.display(), std::env::var("PATH").unwrap());
    output(programs::command(directory().join("show.sh")).arg(url).env("PATH", path))
}

#[test]
fn all_data_of_a_released_version_is_readable() {
    let release = "0.1.0";
    let [inspected, served] = [(), ()].map(|()| tempfile::tempdir().unwrap());
    assert_eq!(kinds(&unpack(release, inspected.path())), KINDS.map(str::to_owned).into());

    let expected = fs::read_to_string(directory().join(format!("{release}.txt"))).unwrap();
    let data = unpack(release, served.path());
    let name = data.file_name().unwrap().to_str().unwrap();
    let mut member = Member::new(&Side::Cairn.binary(), served.path(), name, Ports::free());
    member.data_dir = data;
    for start in ["the first start", "the second start"] {
        member.restart().unwrap();
        assert_eq!(show(&member.client_url()), expected, "after {start}");
    }
}
