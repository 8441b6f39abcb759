//! Reverts of directories with chosen logs. `jepsen/e2e` tests the results with etcd, and after power losses.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cairn_core::api::PutRequest;
use cairn_core::backend::Backend as _;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::bolt::message::put_bytes;
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::feature::Feature;
use cairn_core::node::{bootstrap_batch, transition_rows};
use cairn_core::state::stored_cluster;
use cairn_core::testing::membership;
use cairn_core::types::MemberId;
use cairn_core::v2::import::read_store;
use cairn_core::wal::{Append, EntryKind, HardState, LogEntry, LogStart, Wal};

use super::*;
use crate::backend_file::{self, BackendFile};
use crate::etcd::log::EtcdLog;
use crate::etcd::snap::EtcdSnap;
use crate::etcd::write::{FIRST_SEGMENT, RaftState, encode_snap};
use crate::shadow::{Marker, Report, import_snapshot};
use crate::snapshot::SnapshotFile;
use crate::takeover::{Options, Plan};
use crate::wal_disk::FsDisk;

const TERM: Term = Term(7);

/// A stopped member that has voted for the last member, and whose database lacks all entries of its log.
struct Stopped {
    root: tempfile::TempDir,
    dir: DataDir,
    ids: Metadata,
    start: LogStart,
    hard_state: HardState,
}

impl Stopped {
    /// Only the first of the `commands` is committed.
    fn new(members: usize, is_in_transition: bool, commands: &[Bytes]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        drop(dir.open().unwrap());
        let cluster = membership(members);
        let all: Vec<MemberId> = cluster.members().map(|member| member.id).collect();
        let ids = Metadata { cluster_id: cluster.id(), member_id: all[0] };
        let (mut batch, start) = bootstrap_batch(&cluster);
        if is_in_transition {
            batch.changes.extend(transition_rows(Some("3.6.0")));
            batch.changes.sort();
            Marker::Following.write(&dir).unwrap();
        }
        let (file, _) = BackendFile::open(&dir.backend()).unwrap();
        TreeBackend::open(file, backend_file::options(false)).unwrap().commit(&batch).unwrap();

        let hard_state = HardState { term: TERM, vote: all[members - 1], commit: start.index };
        let first = Append { log_start: Some(start), hard_state: Some(hard_state), ..Append::default() };
        let disk = FsDisk::open(dir.wal()).unwrap();
        let mut wal = Wal::create(disk, ids, &first, crate::miniature::wal_options()).unwrap();
        let entry = |(offset, data): (u64, &Bytes)| LogEntry {
            term: TERM,
            index: start.index + offset,
            kind: EntryKind::Normal,
            data: data.clone(),
        };
        let hard_state = HardState { commit: start.index + 1, ..hard_state };
        let entries = (1..).zip(commands).map(entry).collect();
        wal.append(&Append { entries, hard_state: Some(hard_state), ..Append::default() }).unwrap();
        Self { root, dir, ids, start, hard_state }
    }

    fn assert_refused(&self, reason: &str) {
        let before = files(self.root.path());
        let error = revert(&self.dir).unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert!(files(self.root.path()) == before, "a refusal has changed the files");
    }
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        }
        found.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    found
}

fn command(op: Op) -> Command {
    Command { id: CommandId::of_etcd(1), caller: Caller::Internal, op }
}

fn put() -> Command {
    command(Op::Put(PutRequest { key: "key".into(), ..PutRequest::default() }))
}

/// Returns a command of a transition, whose entry of etcd has this request.
fn carrying(request: &str) -> Bytes {
    let mut entry = Vec::new();
    put_bytes(&mut entry, 4, request.as_bytes());
    put().encode_with_etcd_entry(&entry)
}

fn finish() -> Bytes {
    Command { id: CommandId::ETCD, ..command(Op::EnableFeature(Feature::Converted)) }.encode().into()
}

#[test]
fn a_member_of_a_transition_keeps_its_vote_and_its_uncommitted_entries() {
    let member = Stopped::new(3, true, &[carrying("committed"), Bytes::new(), carrying("last")]);
    let Ok(Outcome::Reverted(summary)) = revert(&member.dir) else { panic!("the member is not reverted") };
    assert_eq!(summary.version.as_deref(), Some("3.6.0"));
    let log = EtcdLog::open(member.dir.wal()).unwrap();
    assert_eq!((log.metadata, log.hard_state), (member.ids, member.hard_state));
    assert_eq!(log.snapshots.last(), Some(&member.start));
    let entries = member.start.index.next().through(log.last()).map(|index| log.entry(index).unwrap());
    let entries: Vec<_> = entries.map(|entry| (entry.term, entry.data)).collect();
    assert_eq!(entries, ["committed", "", "last"].map(|request| (TERM, Bytes::from(request))));

    let before = files(member.root.path());
    assert_eq!(revert(&member.dir), Ok(Outcome::Etcd));
    assert!(files(member.root.path()) == before, "etcd's files have changed");
}

/// Seed 31289 of whole servers: a swapped leader took a shadow for unstarted, and never promoted it.
#[test]
fn a_name_that_etcds_snapshot_omits_comes_from_its_database() {
    let Stopped { root, dir, ids, start, hard_state } = Stopped::new(3, true, &[carrying("put")]);
    revert(&dir).unwrap();
    let snap = EtcdSnap::newest(&dir.snap(), &[start], start.index).unwrap().unwrap();
    let store = String::from_utf8(snap.store.to_vec()).unwrap();
    let store = membership(3).members().fold(store, |store, member| store.replace(&member.name, ""));
    let raft = RaftState { ids, hard_state, start, voters: Default::default(), entries: Vec::new() };
    fs::write(&snap.path, encode_snap(&raft, &store)).unwrap();
    let plan = Plan::read(&dir, Options { translate: |_, _| Ok(Some(put())), learners_max: 1 }).unwrap();
    assert!(plan.replay.cluster.members().eq(membership(3).members()), "a takeover");

    let unnamed = read_store(store.as_bytes()).unwrap().members;
    assert!(unnamed.iter().all(|member| member.name.is_empty()));
    let unnamed = crate::import::cluster(ids.cluster_id, &unnamed, &[]).unwrap();
    let (file, _) = BackendFile::open(&root.path().join("received")).unwrap();
    let backend = TreeBackend::open(file, backend_file::options(false)).unwrap();
    import_snapshot(&backend, &dir, &plan.database, &unnamed, start).unwrap();
    let received = stored_cluster(&backend, ids.cluster_id).unwrap();
    assert!(received.members().eq(membership(3).members()), "a snapshot from the leader");
}

#[test]
fn the_only_member_applies_its_whole_log() {
    let member = Stopped::new(1, true, &[carrying("committed"), finish(), carrying("last")]);
    assert!(matches!(revert(&member.dir), Ok(Outcome::Reverted(_))));
    let expected = HardState { commit: member.start.index + 3, ..member.hard_state };
    assert_eq!(EtcdLog::open(member.dir.wal()).unwrap().hard_state, expected);
    assert_eq!(SnapshotFile::open(&member.dir.backend()).unwrap().status().unwrap().revision, 3);
}

#[test]
fn a_member_that_etcd_cannot_replace_is_refused() {
    Stopped::new(3, true, &[Bytes::new(), finish()]).assert_refused("the finish of the conversion");
    Stopped::new(2, false, &[Bytes::new()]).assert_refused("not in a conversion");
    let own_format = Command { id: CommandId::ETCD, ..put() }.encode().into();
    Stopped::new(3, true, &[Bytes::new(), own_format]).assert_refused("no form for etcd");

    let member = Stopped::new(3, true, &[Bytes::new()]);
    let running = member.dir.open().unwrap();
    member.assert_refused("in use by another process");
    drop(running);
    Marker::Stopped(Report::new("a difference".to_owned())).write(&member.dir).unwrap();
    member.assert_refused("has stopped serving");
    Marker::Following.write(&member.dir).unwrap();
    fs::write(member.dir.backend(), [7; 8192]).unwrap();
    member.assert_refused("damaged");
}

#[test]
fn a_revert_leaves_no_outdated_files() {
    let member = Stopped::new(3, true, &[Bytes::new()]);
    for name in ["member.outdated", "member.outdated.2", "member.etcd-3.6", "member.outdated-by-hand"] {
        fs::create_dir_all(member.root.path().join(name).join("snap")).unwrap();
    }
    revert(&member.dir).unwrap();
    let directories = files(member.root.path()).into_keys().filter(|path| path.is_dir());
    let names =
        Vec::from_iter(directories.map(|path| path.strip_prefix(member.root.path()).unwrap().to_owned()));
    let expected =
        ["member", "member/snap", "member/wal", "member.outdated-by-hand", "member.outdated-by-hand/snap"];
    assert_eq!(names, expected.map(PathBuf::from));
}

#[test]
fn a_directory_without_a_member_stays_as_it_is() {
    let root = tempfile::tempdir().unwrap();
    for path in [root.path().to_owned(), root.path().join("missing")] {
        assert_eq!(revert(&DataDir::new(path.to_str().unwrap(), None)), Ok(Outcome::Empty));
    }
    assert!(files(root.path()).is_empty());
}

#[test]
fn a_failed_exchange_leaves_the_files_of_cairn() {
    let member = Stopped::new(1, false, &[Bytes::new()]);
    // A directory takes the name of the snapshot file, which moves after the logs have changed places.
    let snap = crate::etcd::snap::file_name(LogStart { index: member.start.index + 1, term: TERM });
    fs::create_dir(member.dir.snap().join(snap)).unwrap();
    member.assert_refused("Nothing was changed");
    assert!(!member.dir.wal().join(FIRST_SEGMENT).exists());
}

#[test]
fn an_interrupted_revert_is_undone_without_the_database_unless_it_has_committed() {
    for step in 1..=3 {
        let member = Stopped::new(1, false, &[Bytes::new()]);
        let (staging, wal) = (exchange::Staging::new(&member.dir), member.dir.wal());
        let log = files(wal);
        staging.prepare().unwrap();
        if step >= 2 {
            fs::write(staging.snap.join("db"), [&[0; 16][..], &0xED0C_DAED_u32.to_le_bytes()].concat())
                .unwrap();
            crate::takeover::layout::move_files(wal, &staging.log, |_| Ok(true)).unwrap();
            fs::write(wal.join(FIRST_SEGMENT), b"etcd").unwrap();
        }
        if step == 3 {
            fs::rename(member.dir.backend(), staging.snap.join("db")).unwrap();
        } else {
            fs::remove_file(member.dir.backend()).unwrap();
        }
        // After the commit, etcd may have voted, so Cairn's log must not return.
        let expected = if step == 3 { files(wal) } else { log };
        staging.settle().unwrap();
        assert!(files(wal) == expected, "after step {step}");
        assert_eq!(staging.snap.exists(), step == 3);
    }
}
