//! `cairnctl snapshot restore` of a snapshot that etcd saved.

use std::process::Command;

use cairn_e2e::process::{Member, Side, cairnctl};

use crate::site::{ROOT, Site, assert_same, check_permissions, ctl, enable_auth, fill, seen};

#[test]
fn each_member_of_a_new_cluster_gets_everything() {
    let mut source = Site::of_etcd(1);
    let url = source.url(0);
    let leases = fill(&url);
    enable_auth(&url);
    let before = seen(&url, &leases);
    let file = source.folder().join("snapshot.db");
    let saved = ctl(&url, &["--user", ROOT, "snapshot", "save", file.to_str().unwrap()]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    source.kill();

    let target = Site::of_etcd(3);
    let specs: Vec<_> = (0..3).map(|member| target.spec(member)).collect();
    drop(target);
    let folder = tempfile::tempdir().unwrap();
    for spec in &specs {
        let output = Command::new(cairnctl())
            .args(["snapshot", "restore", file.to_str().unwrap(), "--name", &spec.name])
            .arg("--data-dir")
            .arg(folder.path().join(format!("{}.data", spec.name)))
            .args(["--initial-cluster", &spec.initial_cluster])
            .args(["--initial-advertise-peer-urls", &spec.ports.peer_url()])
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.contains("3 users, 1 roles, authentication on"), "{said}");
    }
    let spawn = |spec| Member::spawn(&Side::Ours.binary(), folder.path(), spec);
    let mut members: Vec<Member> = specs.into_iter().map(spawn).collect();
    for member in &mut members {
        member.await_ready();
        let url = member.ports().client_url();
        let mut after = seen(&url, &leases);
        // Its line begins with the address.
        let hash = |seen: &str| seen.split(", ").nth(1).map(ToOwned::to_owned);
        assert_eq!(hash(&after["endpoint hashkv"]), hash(&before["endpoint hashkv"]));
        after.insert("endpoint hashkv".to_owned(), before["endpoint hashkv"].clone());
        assert_same(&before, &after);
    }
    check_permissions(&members[0].ports().client_url());
}
