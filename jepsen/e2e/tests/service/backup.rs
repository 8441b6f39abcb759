//! Scheduled backups of three members that share a folder, and their restoration.

use std::fs;

use cairn_e2e::process::{Cluster, Ports, Side};

use super::run::{ctl, eventually, ours};

#[test]
fn one_member_at_a_time_writes_backups_that_can_be_restored() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display().to_string();
    let flags = [
        format!("--backup-dir={path}"),
        "--backup-schedule=1s".to_owned(),
        "--backup-keep=3".to_owned(),
        format!("--backup-command=echo $CAIRN_BACKUP >> {path}/done"),
    ];
    let cluster = Cluster::start(Side::Ours, &[Ports::free(), Ports::free(), Ports::free()], &flags);
    let url = cluster.client_url(0);
    ctl(&url, "put before value");
    let names = || {
        let entries = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = entries.map(|name| name.into_string().unwrap()).collect();
        names.retain(|name| name.starts_with("backup-") && name.ends_with(".db"));
        names.sort();
        names
    };
    let first = eventually("there is a backup", || names().first().cloned());
    eventually("old backups are deleted", || (!names().contains(&first)).then_some(()));
    assert!(names().len() <= 4, "one may be new while another is deleted: {:?}", names());
    let told = fs::read_to_string(folder.path().join("done")).unwrap();
    let mut sorted: Vec<&str> = told.lines().collect();
    sorted.dedup();
    assert_eq!(sorted.len(), told.lines().count(), "each backup is written once: {told}");
    drop(cluster);

    let newest = names().pop().unwrap();
    assert!(ours(&url, &format!("backup list {path}")).contains(&newest));
    assert!(ours(&url, &format!("backup verify {path}/{newest}")).contains("whole, revision 2"));
    // The newest one is damaged: the one before it is taken.
    let damaged = folder.path().join(&newest);
    let mut bytes = fs::read(&damaged).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&damaged, bytes).unwrap();
    let ports = Ports::free();
    let data = folder.path().join("m0.data").display().to_string();
    let peer = ports.peer_url();
    let restore = format!(
        "backup restore {path} --name m0 --data-dir {data} --initial-cluster m0={peer} \
         --initial-advertise-peer-urls {peer}"
    );
    ours(&url, &restore);
    let spec = cairn_e2e::process::MemberSpec {
        name: "m0".to_owned(),
        ports,
        initial_cluster: format!("m0={peer}"),
        existing: false,
        flags: Vec::new(),
    };
    let mut member = cairn_e2e::process::Member::spawn(&Side::Ours.binary(), folder.path(), spec);
    member.await_ready();
    assert_eq!(ctl(&ports.client_url(), "get before"), "before\nvalue\n");
}
