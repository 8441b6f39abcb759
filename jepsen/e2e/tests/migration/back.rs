//! The way back: a real etcd starts from a snapshot of Cairn.

use std::process::Command;

use cairn_e2e::process::{Member, Side, etcdctl};

use crate::site::{ROOT, Site, assert_same, check_permissions, ctl, enable_auth, fill, seen};

#[test]
fn etcd_starts_from_a_snapshot_of_cairn() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    site.kill();
    site.start(Side::Ours);
    enable_auth(&url);
    assert_eq!(ctl(&url, &["--user", ROOT, "put", "written by", "Cairn"]), "OK\n");
    let before = seen(&url, &leases);
    let file = site.folder().join("snapshot.db");
    let file = file.to_str().unwrap();
    let saved = ctl(&url, &["--user", ROOT, "snapshot", "save", file]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    site.stop();

    let offline = |args: &[&str]| {
        let output = Command::new(etcdctl()).env("ETCDCTL_API", "3").args(args).output().unwrap();
        let said =
            format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{args:?}: {said}");
        said
    };
    assert_eq!(offline(&["snapshot", "status", file]).matches(", ").count(), 3);
    let spec = site.spec(0);
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join(format!("{}.data", spec.name));
    let place = ["--name", &spec.name, "--data-dir", data.to_str().unwrap()];
    let peer = spec.ports.peer_url();
    let cluster = ["--initial-cluster", &spec.initial_cluster, "--initial-advertise-peer-urls", &peer];
    offline(&[&["snapshot", "restore", file][..], &place, &cluster].concat());
    let mut member = Member::spawn(&Side::Etcd.binary(), folder.path(), spec);
    member.await_ready();
    assert_same(&before, &seen(&url, &leases));
    check_permissions(&url);
}
