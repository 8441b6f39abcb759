//! Scheduled backups by three members that share a directory, and a restore from them.

use std::fs;

use cairn_e2e::ctl::{Tool, ctl, output, restore_command};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Member, Ports};

#[test]
fn one_member_at_a_time_writes_backups_that_can_be_restored() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display().to_string();
    let flags = [
        format!("--backup-dir={path}"),
        "--backup-schedule=1s".to_owned(),
        "--backup-keep=3".to_owned(),
        format!("--backup-command=echo $CAIRN_BACKUP >> {path}/done"),
    ];
    let cluster = Side::Cairn.start(3, &flags.each_ref().map(String::as_str));
    let url = cluster.client_url(0);
    ctl(&url, "put before value");
    let names = || {
        let entries = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = entries.map(|name| name.into_string().unwrap()).collect();
        names.retain(|name| name.starts_with("backup-") && name.ends_with(".db"));
        names.sort();
        names
    };
    // This backup and the next one may lack the key, but the two after them have it.
    let old = eventually("there is a backup", || names().pop());
    eventually("old backups are deleted", || (!names().contains(&old)).then_some(()));
    assert!(names().len() <= 4, "a new backup may precede the deletion of the oldest: {:?}", names());
    let completed = fs::read_to_string(directory.path().join("done")).unwrap();
    let mut sorted: Vec<&str> = completed.lines().collect();
    sorted.dedup();
    assert_eq!(sorted.len(), completed.lines().count(), "each backup is written once: {completed}");
    drop(cluster);

    let newest = names().pop().unwrap();
    assert!(output(&mut Tool::Cairnctl.command(&format!("backup list {path}"))).contains(&newest));
    assert!(
        output(&mut Tool::Cairnctl.command(&format!("backup verify {path}/{newest}")))
            .contains("whole, revision 2")
    );
    // Damage the newest backup, so that the restore must fall back to the previous one.
    let damaged = directory.path().join(&newest);
    let mut bytes = fs::read(&damaged).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&damaged, bytes).unwrap();
    let ports = Ports::free();
    let data = directory.path().join("m0.data").display().to_string();
    let peer = ports.peer_url();
    let restore = format!(
        "backup restore {path} --name m0 --data-dir {data} --initial-cluster m0={peer} \
         --initial-advertise-peer-urls {peer}"
    );
    output(&mut Tool::Cairnctl.command(&restore));
    let mut member = Member::new(&Side::Cairn.binary(), directory.path(), "m0", ports);
    member.start().unwrap();
    assert_eq!(ctl(&ports.client_url(), "get before"), "before\nvalue\n");
}

#[test]
fn a_start_protects_the_backups_that_have_lost_data() {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup-20200101T000000Z.db");
    let mut cluster = Side::Cairn.start(1, &[&format!("--backup-dir={}", directory.path().display())]);
    let url = cluster.client_url(0);
    // With this backup, no other one is due after the start.
    cluster.members[0].process().wait_for_log("wrote and verified a backup").unwrap();
    ctl(&url, "put lost value");
    ctl(&url, &format!("snapshot save {}", backup.display()));
    cluster.kill_all();
    fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
    cluster.start_all().unwrap();
    eventually("the backup has a marker", || backup.with_added_extension("keep").exists().then_some(()));
}

#[test]
fn a_bumped_revision_hides_no_loss() {
    let kept = kept_after_restore(1, &["--bump-revision=1000000", "--mark-compacted"], &["put later value"]);
    assert_eq!(kept, [false, false, true]);
}

#[test]
fn a_compaction_after_an_ordinary_restore_is_no_loss() {
    assert_eq!(kept_after_restore(2, &[], &["put key later", "compaction 32 --physical"]), [false; 3]);
}

/// Saves three backups, restores one of them, and runs commands. Returns which backups survive a restart and a rotation.
fn kept_after_restore(restored: usize, flags: &[&str], commands: &[&str]) -> [bool; 3] {
    let directory = tempfile::tempdir().unwrap();
    let backups = [1, 2, 3].map(|day| directory.path().join(format!("backup-2020010{day}T000000Z.db")));
    let mut cluster = Side::Cairn.start(1, &[]);
    for backup in &backups {
        (0..10).for_each(|_| drop(ctl(&cluster.client_url(0), "put key value")));
        ctl(&cluster.client_url(0), &format!("snapshot save {}", backup.display()));
    }
    cluster.kill_all();
    let member = &mut cluster.members[0];
    fs::remove_dir_all(&member.data_dir).unwrap();
    output(restore_command(Tool::Cairnctl.binary(), &backups[restored], member).args(flags));
    member.start().unwrap();
    for command in commands {
        ctl(&member.client_url(), command);
    }
    member.flags.push(format!("--backup-dir={}", directory.path().display()));
    member.flags.extend(["--backup-keep=1", "--backup-schedule=1s"].map(str::to_owned));
    member.restart().unwrap();
    member.process().wait_for_log("deleted old backups").unwrap();
    backups.map(|backup| backup.exists())
}
