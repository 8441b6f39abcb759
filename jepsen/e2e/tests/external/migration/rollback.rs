//! Migrating back: each release of etcd restores a snapshot of Cairn and starts from it.

use cairn_e2e::ctl::{output, restore_command};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

use super::release::Release;
use super::site::{
    ROOT, assert_same, check_permissions, ctl, enable_auth, fill, first_as, observe, start_as, start_etcd,
};

#[test]
fn etcd_starts_from_a_snapshot_of_cairn() {
    let mut cluster = start_etcd(1);
    let url = cluster.client_url(0);
    let leases = fill(&url);
    cluster.kill_all();
    start_as(&mut cluster, Side::Cairn);
    enable_auth(&url);
    assert_eq!(ctl(&url, &["--user", ROOT, "put", "written by", "Cairn"]), "OK\n");
    let before = observe(&url, &leases);
    let file = cluster.directory().join("snapshot.db");
    let file = file.to_str().unwrap();
    let saved = ctl(&url, &["--user", ROOT, "snapshot", "save", file]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    cluster.terminate_all().unwrap();

    for release in Release::all() {
        println!("restoring with {}", release.version);
        let status = output(programs::command(&release.restore_tool).args(["snapshot", "status", file]));
        assert!(status.matches(", ").count() >= 3, "{status}");
        let mut member = first_as(&cluster, Side::Etcd);
        member.binary = release.server;
        member.data_dir = cluster.directory().join(&release.version);
        // etcd 3.6 has removed `--enable-v2`.
        member.flags.clear();
        output(&mut restore_command(&release.restore_tool, file.as_ref(), &member));
        member.start().unwrap();
        assert_same(&before, &observe(&url, &leases));
        check_permissions(&url);
    }
}
