//! Migrating back: each release of etcd restores a snapshot of Cairn and starts from it.

use cairn_e2e::ctl::{output, restore_command};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

use super::release::Release;
use super::site::{ROOT, Site, assert_same, check_permissions, ctl, enable_auth, fill, observe};

#[test]
fn etcd_starts_from_a_snapshot_of_cairn() {
    let mut site = Site::of_etcd(1);
    let url = site.url(0);
    let leases = fill(&url);
    site.kill();
    site.start(Side::Cairn);
    enable_auth(&url);
    assert_eq!(ctl(&url, &["--user", ROOT, "put", "written by", "Cairn"]), "OK\n");
    let before = observe(&url, &leases);
    let file = site.directory().join("snapshot.db");
    let file = file.to_str().unwrap();
    let saved = ctl(&url, &["--user", ROOT, "snapshot", "save", file]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    site.stop();

    for release in Release::all() {
        println!("restoring with {}", release.version);
        let status = output(programs::command(&release.restore_tool).args(["snapshot", "status", file]));
        assert!(status.matches(", ").count() >= 3, "{status}");
        let mut member = site.first_as(Side::Etcd);
        member.binary = release.server;
        member.data_dir = site.directory().join(&release.version);
        // etcd 3.6 has removed `--enable-v2`.
        member.flags.clear();
        output(&mut restore_command(&release.restore_tool, file.as_ref(), &member));
        member.start().unwrap();
        assert_same(&before, &observe(&url, &leases));
        check_permissions(&url);
    }
}
