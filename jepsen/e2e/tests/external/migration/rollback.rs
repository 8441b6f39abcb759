//! Migrating back: etcd starts from a snapshot of Cairn.

use cairn_e2e::ctl::{Tool, output, restore_command};
use cairn_e2e::servers::Side;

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

    assert_eq!(output(Tool::Etcdctl.command("snapshot status").arg(file)).matches(", ").count(), 3);
    let mut member = site.first_as(Side::Etcd);
    member.data_dir = site.directory().join("restored");
    output(&mut restore_command(Tool::Etcdctl.binary(), file.as_ref(), &member));
    member.start().unwrap();
    assert_same(&before, &observe(&url, &leases));
    check_permissions(&url);
}
