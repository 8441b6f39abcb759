//! A three-member cluster keeps its data through the loss of its leader and through restarts.

use cairn_e2e::ctl::try_ctl;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::Cluster;

/// Writes a key through `url`. An attempt may fail during an election.
fn put(url: &str, key: &str) {
    eventually("the put succeeds", || try_ctl(url, &format!("put {key} value")).ok());
}

/// Checks that a linearizable read at every member returns exactly these keys.
fn assert_keys(cluster: &Cluster, keys: &[&str]) {
    for url in cluster.client_urls() {
        let listed = eventually("the read succeeds", || try_ctl(&url, "get '' --prefix --keys-only").ok());
        assert_eq!(listed.split_whitespace().collect::<Vec<_>>(), keys, "at {url}");
    }
}

#[test]
fn writes_survive_a_killed_leader_and_a_full_restart() {
    let mut cluster = Side::Cairn.start(3, &[]);
    for (url, key) in cluster.client_urls().iter().zip(["a", "b", "c"]) {
        put(url, key);
    }
    assert_keys(&cluster, &["a", "b", "c"]);

    let old_leader = cluster.leader().unwrap();
    cluster.members[old_leader].kill();
    put(&cluster.client_url(cluster.leader().unwrap()), "d");
    cluster.members[old_leader].start().unwrap();
    assert_keys(&cluster, &["a", "b", "c", "d"]);

    cluster.kill_all();
    cluster.start_all().unwrap();
    put(&cluster.client_url(old_leader), "e");
    assert_keys(&cluster, &["a", "b", "c", "d", "e"]);
}
