//! `cairnctl snapshot restore` of a snapshot that etcd saved.

use cairn_e2e::ctl::{Tool, restore_command, run};
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, Ports};

use super::site::{ROOT, assert_same, check_permissions, ctl, enable_auth, fill, observe, start_etcd};

#[test]
fn each_member_of_a_new_cluster_gets_everything() {
    let mut source = start_etcd(1);
    let url = source.client_url(0);
    let leases = fill(&url);
    enable_auth(&url);
    let before = observe(&url, &leases);
    let file = source.directory().join("snapshot.db");
    let saved = ctl(&url, &["--user", ROOT, "snapshot", "save", file.to_str().unwrap()]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    source.kill_all();

    let mut target = Cluster::new(&Side::Cairn.binary(), &Ports::for_members(3), &[]).unwrap();
    for member in &target.members {
        let restored = run(&mut restore_command(Tool::Cairnctl.binary(), &file, member));
        assert!(
            restored.success() && restored.stderr.contains("3 users, 1 roles, authentication on"),
            "{restored:?}"
        );
    }
    target.start_all().unwrap();
    for url in target.client_urls() {
        let mut after = observe(&url, &leases);
        // The output starts with the endpoint, which differs.
        let hash = |observed: &str| observed.split(", ").nth(1).map(ToOwned::to_owned);
        assert_eq!(hash(&after["endpoint hashkv"]), hash(&before["endpoint hashkv"]));
        after.insert("endpoint hashkv".to_owned(), before["endpoint hashkv"].clone());
        assert_same(&before, &after);
    }
    check_permissions(&target.client_url(0));
}
