//! `cairnctl lock` and `elect` through failovers and changes of the holder.

use cairn_e2e::ctl::{Tool, ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::Process;

#[test]
fn a_waiter_keeps_its_key_unchanged_when_its_member_fails() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let urls = cluster.client_urls();
    ctl(&urls[2], "put job/holder x");
    let mut command = Tool::Cairnctl.command_at(&urls.join(","), "lock --ttl=60 job");
    let mut waiter = Process::spawn(&mut command, &cluster.directory().join("waiter")).unwrap();
    let key = eventually("the waiter has a key", || {
        let keys = ctl(&urls[0], "get --prefix --keys-only job/");
        keys.split_whitespace().find(|key| *key != "job/holder").map(str::to_owned)
    });
    cluster.members[0].kill();
    cluster.members[2].wait_healthy().unwrap();
    assert!(!waiter.log().contains(&key));
    ctl(&urls[2], "del job/holder");
    waiter.wait_for_log(&key).unwrap();
    // A repeated call of the lock service, which is unsafe at etcd, would have written the key again.
    let found = ctl(&urls[2], &format!("get {key} -w json"));
    assert!(found.contains(r#""create_revision":3,"mod_revision":3,"#), "{found}");
}

#[test]
fn a_listener_prints_a_successor_that_is_older_than_the_last_proclamation() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    for line in ["put e/a elected", "put e/b successor", "put e/a proclaimed"] {
        ctl(&url, line);
    }
    let mut command = Tool::Cairnctl.command_at(&url, "elect --listen e");
    let mut listener = Process::spawn(&mut command, &cluster.directory().join("listener")).unwrap();
    listener.wait_for_log("proclaimed").unwrap();
    ctl(&url, "del e/a");
    listener.wait_for_log("successor").unwrap();
}
