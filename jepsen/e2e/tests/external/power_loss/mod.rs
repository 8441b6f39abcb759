//! A power loss after every file operation of a restore, a takeover, a revert and a backup with its rotation.
//!
//! Each test runs itself again as a child process, which performs the procedure once while [`trace`] records it. The
//! states that [`disk`] derives from the recording are then created and checked one by one.

mod disk;
mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::etcd::log::EtcdEntryKind;
use cairn_datadir::restore::{RestoreOptions, restore};
use cairn_datadir::snapshot::is_cairn_database;
use cairn_datadir::takeover::revert::revert;
use cairn_datadir::verify::{VerifySummary, verify};
use cairn_datadir::{backups, export, takeover};
use cairn_e2e::ctl::{ctl, output};
use cairn_e2e::servers::Side;
use cairn_harness::{Member, Ports};
use cairn_net::peer::etcd_log::{self, EntryPosition};

use self::disk::{Inode, Operation, Recording};

/// The variable that marks a process with a single test.
const ALONE: &str = "CAIRN_TEST_POWER_LOSS_ALONE";
/// The variable that gives the child process its directory.
const CHILD: &str = "CAIRN_TEST_POWER_LOSS_IN";

type Outcome = Result<(), String>;

/// Returns the files below a directory, by relative path.
fn files(directory: &Path) -> BTreeMap<PathBuf, PathBuf> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            found.extend(
                files(&entry.path())
                    .into_iter()
                    .map(|(name, path)| (Path::new(&entry.file_name()).join(name), path)),
            );
        } else {
            found.insert(entry.file_name().into(), entry.path());
        }
    }
    found
}

/// Checks every distinct state, and returns their number. `check` learns whether the procedure had finished.
fn check_images(
    recording: &Recording,
    scratch: &Path,
    check: &impl Fn(&Path, bool) -> Outcome,
) -> Result<usize, String> {
    let (count, mut seen) = (recording.operations.len(), BTreeSet::new());
    for done in (0..=count).rev() {
        for image in recording.images(done).into_iter().filter(|image| seen.insert(image.clone())) {
            let root = tempfile::tempdir_in(scratch).unwrap();
            recording.create(&image, root.path());
            check(root.path(), done == count)
                .map_err(|error| format!("after {done} of {count} operations: {error}: {image:#?}"))?;
        }
    }
    Ok(seen.len())
}

/// Runs `procedure` on the files that `prepare` creates, and calls `check` after each possible power loss. The other
/// argument of `check` is a directory in which the procedure was not interrupted.
fn run(
    prepare: impl Fn(&Path),
    procedure: impl Fn(&Path) -> Outcome,
    check: impl Fn(&Path, bool, &Path) -> Outcome,
) {
    if let Some(root) = env::var_os(CHILD) {
        return procedure(Path::new(&root)).unwrap();
    }
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["--exact", thread::current().name().unwrap(), "--nocapture"]);
    // A process that another test starts would inherit this test's file locks for a moment.
    if env::var_os(ALONE).is_none() {
        let printed = output(child.env(ALONE, "1"));
        return println!("{}", printed.lines().find(|line| line.ends_with(" states")).unwrap());
    }
    let scratch = tempfile::tempdir().unwrap();
    let (scratch, root) = (scratch.path(), scratch.path().canonicalize().unwrap().join("root"));
    fs::create_dir(&root).unwrap();
    prepare(&root);
    let recording = trace::record(child.env(CHILD, &root), &root, scratch);

    let replayed = tempfile::tempdir_in(scratch).unwrap();
    recording.create(&recording.final_image(), replayed.path());
    let contents = |root| files(root).into_iter().map(|(name, path)| (name, fs::read(path).unwrap()));
    assert!(contents(&root).eq(contents(replayed.path())), "the recording has missed an operation");

    let check = |image: &Path, has_finished| check(image, has_finished, &root);
    let states = check_images(&recording, scratch, &check).unwrap_or_else(|error| panic!("{error}"));
    println!("{} operations, {states} states", recording.operations.len());

    // The injected bugs: the procedure syncs no directory, or no file.
    for of_directories in [true, false] {
        let is_directory = |inode: usize| matches!(recording.inodes[inode], Inode::Directory);
        let mut faulty = recording.clone();
        faulty.operations.retain(|operation| !matches!(operation, Operation::Sync { inode } if is_directory(*inode) == of_directories));
        assert!(check_images(&faulty, scratch, &check).is_err(), "missing syncs are not noticed");
    }
}

fn data_dir(root: &Path, wal: Option<&str>) -> DataDir {
    DataDir::new(
        root.join("m0.data").to_str().unwrap(),
        wal.map(|wal| root.join(wal)).as_deref().and_then(Path::to_str),
    )
}

fn same_data(found: VerifySummary, expected: VerifySummary) -> Outcome {
    if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}")) }
}

/// Starts a server in `root`, and writes a few keys.
fn start(side: Side, root: &Path, flags: &[&str]) -> Member {
    let mut member = Member::new(&side.binary(), root, "m0", Ports::free());
    member.spawn_with(flags).unwrap();
    member.wait_healthy().unwrap();
    (0..5).for_each(|key| drop(ctl(&member.client_url(), &format!("put key{key} value"))));
    member
}

fn check_restore(wal: Option<&str>) {
    let prepare = |root: &Path| {
        let source = tempfile::tempdir().unwrap();
        let member = start(Side::Cairn, source.path(), &[]);
        ctl(&member.client_url(), &format!("snapshot save {}", root.join("snapshot.db").display()));
    };
    let procedure = |root: &Path| {
        let options = RestoreOptions {
            snapshot: root.join("snapshot.db"),
            skip_hash_check: false,
            name: "m0".to_owned(),
            data_dir: root.join("m0.data"),
            wal_dir: wal.map(|wal| root.join(wal)),
            initial_cluster: "m0=http://127.0.0.1:2380".to_owned(),
            initial_cluster_token: "restored".to_owned(),
            initial_advertise_peer_urls: "http://127.0.0.1:2380".to_owned(),
            bump_revision: 0,
            mark_compacted: false,
        };
        restore(&options, &mut |_, _| ()).map(drop)
    };
    // The directory is complete, or no member starts on its files and the restore can be repeated.
    run(prepare, procedure, |root, has_finished, uninterrupted| {
        let dir = data_dir(root, wal);
        if !has_finished && !dir.backend().exists() {
            if dir.check_complete().is_ok() && dir.wal().exists() && !files(dir.wal()).is_empty() {
                return Err("a member would start without its database".to_owned());
            }
            procedure(root)?;
        }
        same_data(verify(&dir)?, verify(&data_dir(uninterrupted, wal)).unwrap())
    });
}

#[test]
fn during_a_restore() {
    check_restore(None);
}

#[test]
fn during_a_restore_with_a_separate_log() {
    check_restore(Some("log"));
}

/// Returns whether etcd's files were converted.
fn take_over(dir: &DataDir) -> Result<bool, String> {
    let translate: takeover::Translate = |cluster_id, entry| match entry.kind {
        EtcdEntryKind::ConfChange => etcd_log::conf_change(&entry.data).map(Some),
        EtcdEntryKind::Normal => {
            etcd_log::request(EntryPosition { cluster_id, term: entry.term, index: entry.index }, &entry.data)
        }
    };
    let locked = takeover::begin(dir, takeover::Options { translate, learners_max: 1 })?;
    Ok(locked.map(|locked| locked.convert(None, &mut |_, _| ())).transpose()?.is_some())
}

fn check_takeover(wal: Option<&str>) {
    let prepare = |root: &Path| {
        let flag = wal.map(|wal| format!("--wal-dir={}", root.join(wal).display()));
        start(Side::Etcd, root, flag.as_deref().as_slice()).kill();
    };
    // Old files are links to one copy, so they are the files with several links.
    let old_files = |root: &Path| -> BTreeSet<u64> {
        let files = files(root).into_values().map(|path| path.metadata().unwrap());
        files.filter(|file| file.nlink() > 1).map(|file| file.ino()).collect()
    };
    // The next start has all data and keeps etcd's files. After the takeover, it must not go back to those files.
    run(
        prepare,
        |root| take_over(&data_dir(root, wal)).map(drop),
        |root, has_finished, uninterrupted| {
            if take_over(&data_dir(root, wal))? && has_finished {
                return Err("the takeover was lost".to_owned());
            }
            if old_files(root) != old_files(uninterrupted) {
                return Err("a file of etcd was lost".to_owned());
            }
            same_data(verify(&data_dir(root, wal))?, verify(&data_dir(uninterrupted, wal)).unwrap())
        },
    );
}

#[test]
fn during_a_takeover() {
    check_takeover(None);
}

#[test]
fn during_a_takeover_with_a_separate_log() {
    check_takeover(Some("log"));
}

/// A log inside `member` selects the layout for mounted volumes.
#[test]
fn during_a_takeover_file_by_file() {
    check_takeover(Some("m0.data/member/log"));
}

fn check_revert(wal: Option<&str>) {
    // The files that the takeover keeps lack the later keys.
    let prepare = |root: &Path| {
        let flag = wal.map(|wal| format!("--wal-dir={}", root.join(wal).display()));
        start(Side::Etcd, root, flag.as_deref().as_slice()).terminate().unwrap();
        start(Side::Cairn, root, flag.as_deref().as_slice()).terminate().unwrap();
    };
    let procedure = |root: &Path| revert(&data_dir(root, wal)).map(drop);
    let is_etcd = |dir: &DataDir| !is_cairn_database(&dir.backend());
    // The database tells which program starts. Cairn first ends the revert; etcd gets the files as they are.
    run(prepare, procedure, |root, has_finished, uninterrupted| {
        let (dir, expected) = (data_dir(root, wal), data_dir(uninterrupted, wal));
        let etcd_files = |dir: &DataDir| -> std::io::Result<Vec<Vec<u8>>> {
            let mut paths = Vec::new();
            for directory in [&dir.snap(), dir.wal()] {
                paths.extend(fs::read_dir(directory)?.map(|entry| entry.unwrap().path()));
            }
            paths.retain(|path| {
                path.extension().is_some_and(|extension| extension == "wal" || extension == "snap")
            });
            paths.sort_by_key(|path| path.file_name().map(ToOwned::to_owned));
            paths.into_iter().chain([dir.backend()]).map(fs::read).collect()
        };
        let is_complete = || etcd_files(&dir).ok() == Some(etcd_files(&expected).unwrap());
        if !is_etcd(&dir) {
            if has_finished || take_over(&dir)? {
                return Err("the revert was lost, or Cairn has started from other files".to_owned());
            }
            verify(&dir)?;
        } else if !is_complete() {
            return Err("etcd would start on incomplete or outdated files".to_owned());
        }
        procedure(root)?;
        if is_complete() { Ok(()) } else { Err("the repeated revert has other data".to_owned()) }
    });
}

#[test]
fn during_a_revert() {
    check_revert(None);
}

#[test]
fn during_a_revert_with_a_separate_log() {
    check_revert(Some("log"));
}

#[test]
fn during_a_backup_and_its_rotation() {
    const AHEAD: &str = "backup-20260101T000000Z.db";
    const OLD: &str = "backup-20260102T000000Z.db";
    const NEW: &str = "backup-20260103T000000Z.db";
    let prepare = |root: &Path| {
        fs::create_dir(root.join("backups")).unwrap();
        let save = |member: &Member, name| {
            ctl(&member.client_url(), &format!("snapshot save {}/backups/{name}", root.display()))
        };
        let earlier = tempfile::tempdir().unwrap();
        let member = start(Side::Cairn, earlier.path(), &[]);
        ctl(&member.client_url(), "put lost later");
        save(&member, AHEAD);
        let mut member = start(Side::Cairn, root, &[]);
        save(&member, OLD);
        member.terminate().unwrap();
    };
    let procedure = |root: &Path| {
        let directory = root.join("backups");
        export::from_member(&data_dir(root, None), &directory.join(NEW))?;
        backups::protect(&directory, NEW)?;
        backups::prune(&directory, NEW, 1)?;
        Ok(())
    };
    // Every backup is whole, and neither the latest data nor the data that the cluster has lost disappears.
    run(prepare, procedure, |root, has_finished, _| {
        let found = backups::list(&root.join("backups"))?;
        found.iter().try_for_each(|backup| backups::verify(&backup.path).map(drop))?;
        let has = |name| found.iter().any(|backup| backup.name == name);
        if has(AHEAD) && (has(NEW) || has(OLD) && !has_finished) {
            Ok(())
        } else {
            Err("a backup was lost".to_owned())
        }
    });
}
