//! The switch of a live migration with real processes: locks, concurrent commands, alarms, a lost member and v2 indexes.
//! `sim/src/migration` covers the interleavings.

use cairn_e2e::ctl::Tool;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Signal, http};

use super::live::{expect, migrate, new_cluster, spawn_until};
use super::site::{ctl, start_etcd, v2};

fn put_leased(url: &str, key: &str, ttl: &str) {
    let granted = ctl(url, &["lease", "grant", ttl]);
    assert_eq!(ctl(url, &["put", key, "x", "--lease", granted.split(' ').nth(1).unwrap()]), "OK\n");
}

fn await_expiry(url: &str, prefix: &str) {
    wait_until(&format!("{prefix} expires"), || ctl(url, &["get", "--prefix", prefix]).is_empty());
}

#[test]
fn a_lock_stays_held_until_its_lease_ends_at_the_source_or_the_source_is_stopped() {
    let (mut source, mut target) = (start_etcd(1), new_cluster(1));
    let (from, to) = (source.client_url(0), target.client_url(0));
    let [_holder, crashing] = ["kept", "abandoned"].map(|name| {
        spawn_until(
            source.directory(),
            Tool::Etcdctl.command_at(&from, &format!("lock --ttl=4 {name}")),
            name,
        )
    });
    expect(migrate(&from, &to, &["--source-stopped"]), false, "run --switch first");
    expect(migrate(&from, &to, &["--switch"]), true, "--source-stopped");
    drop(crashing);
    target.members[0].restart().unwrap();
    put_leased(&to, "new", "5");
    await_expiry(&to, "new");
    assert!(ctl(&to, &["get", "--prefix", "abandoned"]).contains("abandoned/"));

    let release =
        spawn_until(source.directory(), migrate(&from, &to, &["--release-leases"]), "still held: 1");
    await_expiry(&to, "abandoned");
    assert!(ctl(&to, &["get", "--prefix", "kept"]).contains("kept/"));
    drop(release);
    source.kill_all();
    expect(migrate(&from, &to, &["--source-stopped"]), true, "holds no copied leases");
    await_expiry(&to, "kept");
}

#[test]
fn no_command_unblocks_the_source_of_an_open_target() {
    let (source, target, other) = (start_etcd(1), new_cluster(1), new_cluster(1));
    let (from, to) = (source.client_url(0), target.client_url(0));
    let mut stalled = spawn_until(source.directory(), migrate(&from, &to, &["--switch"]), "Blocking writes");
    stalled.signal(Signal::STOP);
    expect(migrate(&from, &to, &["--switch"]), true, "The target is open");
    stalled.signal(Signal::CONT);
    stalled.wait_exit().unwrap();
    expect(migrate(&from, &to, &["--abort"]), false, "the target is open");
    expect(migrate(&from, &other.client_url(0), &["--switch"]), false, "another target");
    assert!(ctl(&from, &["put", "a", "b"]).contains("corrupt cluster"));
    assert_eq!(ctl(&to, &["put", "a", "b"]), "OK\n");
}

#[test]
fn a_corrupt_source_is_refused_and_keeps_its_alarm() {
    let (source, target) = (start_etcd(1), new_cluster(1));
    let (from, to) = (source.client_url(0), target.client_url(0));
    let alarm = r#"{"action":"ACTIVATE","memberID":7,"alarm":"CORRUPT"}"#;
    let request =
        http::Request::new("POST", &format!("{from}/v3/maintenance/alarm")).body("application/json", alarm);
    assert!(http::send(&request).unwrap().text().contains("CORRUPT"));
    expect(migrate(&from, &to, &["--switch"]), false, "CORRUPT alarm for member 7");
    assert!(ctl(&from, &["alarm", "list"]).contains("memberID:7"));
}

#[test]
fn a_switch_survives_the_loss_of_a_member_on_each_side_and_then_the_target_is_ready() {
    let mut source = Side::Etcd.start(3, &[]);
    let mut target = new_cluster(3);
    let [from, to] = [&source, &target].map(|cluster| cluster.client_urls().join(","));
    put_leased(&from, "a", "600");
    let is_ok = |path| http::get(&format!("{}{path}", target.client_url(0))).is_ok();
    drop(spawn_until(source.directory(), migrate(&from, &to, &[]), "on both sides"));
    let probes = ["/health", "/readyz", "/livez", "/health?serializable=true"];
    assert_eq!(probes.map(is_ok), [false, false, true, true]);

    let mut switch = spawn_until(source.directory(), migrate(&from, &to, &["--switch"]), "Blocking writes");
    source.members[0].kill();
    target.members[0].kill();
    assert!(switch.wait_exit().unwrap().success());
    target.members[1].wait_healthy().unwrap();
    assert_eq!(ctl(&target.client_url(2), &["get", "a"]), "a\nx\n");
}

#[test]
fn v2_indexes_continue_and_missing_events_are_reported() {
    let (source, target) = (start_etcd(1), new_cluster(1));
    let (from, to) = (source.client_url(0), target.client_url(0));
    for _ in 0..5 {
        v2(&from, &["set", "/key", "x"]);
    }
    v2(&from, &["mk", "--in-order", "/queue", "first"]);
    expect(migrate(&from, &to, &["--switch"]), true, "v2 keys and directories: 3");
    // etcd still accepts v2 writes, so it shows what the target must return.
    for args in
        [&["-o", "extended", "get", "/key"][..], &["-o", "extended", "mk", "--in-order", "/queue", "x"]]
    {
        assert_eq!(v2(&to, args), v2(&from, args));
    }
    assert!(v2(&to, &["watch", "--after-index", "5", "/queue", "--recursive"]).contains("cleared"));
}

#[test]
fn v2_keys_are_copied_to_a_target_that_does_not_serve_them_yet() {
    let (source, target) = (start_etcd(1), Side::Cairn.start(1, &[]));
    v2(&source.client_url(0), &["set", "/key", "x"]);
    let output = expect(
        migrate(&source.client_url(0), &target.client_url(0), &["--switch"]),
        true,
        "v2 keys and directories: 1",
    );
    assert!(output.contains("--enable-v2"), "{output}");
}
