//! The switch of a live migration with real processes: locks, concurrent commands, alarms, a lost member and v2 indexes.
//! `sim/src/migration` covers the interleavings.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cairn_e2e::process::{Cluster, Ports, Side, http_get};

use crate::live::{await_line, migrate, new_cluster, said};
use crate::site::{Site, ctl, v2};

/// A process that does not outlive its test.
struct Running(Child);

impl Running {
    fn until(mut command: Command, line: &str) -> Self {
        let mut running = Self(command.stdout(Stdio::piped()).spawn().unwrap());
        await_line(&mut running.0, line);
        running
    }

    fn signal(&self, name: &str) {
        assert!(Command::new("kill").args([name, &self.0.id().to_string()]).status().unwrap().success());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn expect(mut command: Command, success: bool, wanted: &str) {
    let output = command.output().unwrap();
    assert!(output.status.success() == success && said(&output).contains(wanted), "{}", said(&output));
}

fn put_leased(url: &str, key: &str, ttl: &str) {
    let granted = ctl(url, &["lease", "grant", ttl]);
    assert_eq!(ctl(url, &["put", key, "x", "--lease", granted.split(' ').nth(1).unwrap()]), "OK\n");
}

fn await_expiry(url: &str, prefix: &str) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !ctl(url, &["get", "--prefix", prefix]).is_empty() {
        assert!(Instant::now() < deadline, "{prefix} does not expire");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_lock_stays_held_until_its_lease_ends_at_the_source_or_the_source_is_stopped() {
    let (mut source, mut target) = (Site::of_etcd(1), new_cluster(1));
    let (from, to) = (source.url(0), target.client_url(0));
    let [_holder, crashing] = ["kept", "abandoned"].map(|name| {
        let mut lock = Command::new(cairn_e2e::process::etcdctl());
        lock.args(["--endpoints", &from, "lock", "--ttl=4", name]);
        Running::until(lock, name)
    });
    expect(migrate(&from, &to, &["--source-stopped"]), false, "run --switch first");
    expect(migrate(&from, &to, &["--switch"]), true, "--source-stopped");
    drop(crashing);
    target.members()[0].restart();
    put_leased(&to, "new", "5");
    await_expiry(&to, "new");
    assert!(ctl(&to, &["get", "--prefix", "abandoned"]).contains("abandoned/"));

    let release = Running::until(migrate(&from, &to, &["--release-leases"]), "still held: 1");
    await_expiry(&to, "abandoned");
    assert!(ctl(&to, &["get", "--prefix", "kept"]).contains("kept/"));
    drop(release);
    source.kill();
    expect(migrate(&from, &to, &["--source-stopped"]), true, "holds no copied leases");
    await_expiry(&to, "kept");
}

#[test]
fn no_command_unblocks_the_source_of_an_open_target() {
    let (source, target, other) = (Site::of_etcd(1), new_cluster(1), new_cluster(1));
    let (from, to) = (source.url(0), target.client_url(0));
    let mut stalled = Running::until(migrate(&from, &to, &["--switch"]), "Blocking writes");
    stalled.signal("-STOP");
    expect(migrate(&from, &to, &["--switch"]), true, "The target is open");
    stalled.signal("-CONT");
    stalled.0.wait().unwrap();
    expect(migrate(&from, &to, &["--abort"]), false, "the target is open");
    expect(migrate(&from, &other.client_url(0), &["--switch"]), false, "another target");
    assert!(ctl(&from, &["put", "a", "b"]).contains("corrupt cluster"));
    assert_eq!(ctl(&to, &["put", "a", "b"]), "OK\n");
}

#[test]
fn a_corrupt_source_is_refused_and_keeps_its_alarm() {
    let (source, target) = (Site::of_etcd(1), new_cluster(1));
    let (from, to) = (source.url(0), target.client_url(0));
    let alarm = r#"{"action":"ACTIVATE","memberID":7,"alarm":"CORRUPT"}"#;
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "-d", alarm, &format!("{from}/v3/maintenance/alarm")]);
    expect(curl, true, "CORRUPT");
    expect(migrate(&from, &to, &["--switch"]), false, "CORRUPT alarm for member 7");
    assert!(ctl(&from, &["alarm", "list"]).contains("memberID:7"));
}

#[test]
fn a_switch_survives_the_loss_of_a_member_on_each_side_and_then_the_target_is_ready() {
    let mut source = Cluster::start(Side::Etcd, &[Ports::free(), Ports::free(), Ports::free()], &[]);
    let mut target = new_cluster(3);
    let [from, to] =
        [&source, &target].map(|cluster| [0, 1, 2].map(|member| cluster.client_url(member)).join(","));
    put_leased(&from, "a", "600");
    let port = target.members()[0].ports().client;
    let is_ok = |port, path| http_get(port, path).unwrap().contains("200 OK");
    drop(Running::until(migrate(&from, &to, &[]), "on both sides"));
    let probes = ["/health", "/readyz", "/livez", "/health?serializable=true"];
    assert_eq!(probes.map(|path| is_ok(port, path)), [false, false, true, true]);

    let mut switch = Running::until(migrate(&from, &to, &["--switch"]), "Blocking writes");
    source.members()[0].kill();
    target.members()[0].kill();
    assert!(switch.0.wait().unwrap().success());
    target.members()[1].await_ready();
    assert_eq!(ctl(&target.client_url(2), &["get", "a"]), "a\nx\n");
}

#[test]
fn v2_indexes_continue_and_missing_events_are_reported() {
    let (source, target) = (Site::of_etcd(1), new_cluster(1));
    let (from, to) = (source.url(0), target.client_url(0));
    for _ in 0..5 {
        v2(&from, &["set", "/key", "x"]);
    }
    v2(&from, &["mk", "--in-order", "/queue", "first"]);
    expect(migrate(&from, &to, &["--switch"]), true, "v2 keys and directories: 3");
    // etcd still takes v2 writes, so it shows what the target must return.
    for args in
        [&["-o", "extended", "get", "/key"][..], &["-o", "extended", "mk", "--in-order", "/queue", "x"]]
    {
        assert_eq!(v2(&to, args), v2(&from, args));
    }
    assert!(v2(&to, &["watch", "--after-index", "5", "/queue", "--recursive"]).contains("cleared"));
}

#[test]
fn v2_keys_are_copied_to_a_target_that_does_not_serve_them_yet() {
    let (source, target) = (Site::of_etcd(1), Cluster::start(Side::Ours, &[Ports::free()], &[]));
    v2(&source.url(0), &["set", "/key", "x"]);
    let output = said(&migrate(&source.url(0), &target.client_url(0), &["--switch"]).output().unwrap());
    assert!(output.contains("v2 keys and directories: 1") && output.contains("--enable-v2"), "{output}");
}
