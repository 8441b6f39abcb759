//! Switches a cluster's members between etcd and Cairn, writes its test data, and reads the state that its clients see.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cairn_e2e::ctl::{Tool, run_with_input};
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, Member, Ports, programs};
use regex::Regex;

/// The credentials used for all requests once authentication is enabled.
pub(crate) const ROOT: &str = "root:secret";

pub(crate) const WHOLE_CLUSTER: &str = "--takeover-whole-cluster";

const ETCD_FLAGS: [&str; 2] = ["--enable-v2=true", "--snapshot-count=10"];

/// Starts an etcd cluster that writes a snapshot file every 10 entries.
pub(crate) fn start_etcd(size: usize) -> Cluster {
    Side::Etcd.start(size, &ETCD_FLAGS)
}

/// Starts a single etcd member with a separate `--wal-dir`.
pub(crate) fn start_etcd_with_separate_log() -> Cluster {
    let mut cluster = Cluster::new(&Side::Etcd.binary(), &[Ports::free()], &ETCD_FLAGS).unwrap();
    let flag = format!("--wal-dir={}", cluster.directory().join("log").display());
    cluster.members[0].flags.push(flag);
    cluster.start_all().unwrap();
    cluster
}

/// Starts every member on its existing files, and waits until all are healthy.
pub(crate) fn start_as(cluster: &mut Cluster, side: Side) {
    for member in &mut cluster.members {
        assert!(!member.is_running(), "{} is still running", member.name);
        member.binary = side.binary();
    }
    cluster.start_all().unwrap();
}

/// Takes over every member of a stopped cluster without a transition, and waits until all are healthy.
pub(crate) fn take_over_all(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        member.binary = Side::Cairn.binary();
        member.spawn_with(&[WHOLE_CLUSTER]).unwrap();
    }
    cluster.members.iter_mut().for_each(|member| member.wait_healthy().unwrap());
}

/// Returns a copy of the first member, with the same ports, files and flags. It is not started.
pub(crate) fn first_as(cluster: &Cluster, side: Side) -> Member {
    let first = &cluster.members[0];
    let mut member = Member::new(&side.binary(), cluster.directory(), &first.name, first.ports);
    member.initial_cluster.clone_from(&first.initial_cluster);
    member.flags.clone_from(&first.flags);
    member
}

/// Returns the directory to which a takeover moved the first member's files, or `None` before a takeover.
pub(crate) fn old_files(cluster: &Cluster) -> Option<PathBuf> {
    let mut entries = std::fs::read_dir(cluster.data_dir(0)).unwrap().map(|entry| entry.unwrap().path());
    entries.find(|path| path.display().to_string().contains("member.etcd"))
}

/// Runs `etcdctl` with `input`. Returns stdout and stderr, without the client library's warnings.
pub(crate) fn ctl_with(input: &str, url: &str, api: &str, args: &[&str]) -> String {
    let mut command = programs::command(Tool::Etcdctl.binary());
    let finished =
        run_with_input(command.env("ETCDCTL_API", api).args(["--endpoints", url]).args(args), input);
    let errors: Vec<_> =
        finished.stderr.lines().filter(|line| !line.starts_with("{\"level\":\"warn\"")).collect();
    finished.stdout + &errors.join("\n")
}

pub(crate) fn ctl(url: &str, args: &[&str]) -> String {
    // The dial timeout also covers the login, whose password check can take longer than the default 2 s on a busy host.
    let timeout: &[&str] = if args.contains(&"--user") { &["--dial-timeout=30s"] } else { &[] };
    ctl_with("", url, "3", &[timeout, args].concat())
}

pub(crate) fn v2(url: &str, args: &[&str]) -> String {
    ctl_with("", url, "2", &[&["--no-sync"], args].concat())
}

/// Returns the number of keys that the tests write.
pub(crate) fn keys() -> usize {
    std::env::var("CAIRN_MIGRATION_KEYS").map_or(400, |keys| keys.parse().expect("a number"))
}

/// Writes every kind of data that a migration must preserve, and returns the lease IDs.
pub(crate) fn fill(url: &str) -> Vec<String> {
    let ok =
        |response: String, wanted: &str| assert!(response.contains(wanted), "{response:?} lacks {wanted:?}");
    for (round, first) in (0..keys()).step_by(100).enumerate() {
        let puts: String = (first..first + 100)
            .map(|key| format!("put key{:07} value{key}\n", key * 7919 % keys()))
            .collect();
        ok(ctl_with(&format!("\n{puts}\n\n"), url, "3", &["txn"]), "SUCCESS");
        ok(ctl(url, &["put", &format!("often{}", round % 7), &round.to_string()]), "OK");
    }
    ok(ctl(url, &["del", "key0000010", "key0000020"]), "10");
    ok(ctl(url, &["put", "key0000015", "again"]), "OK");
    ok(ctl(url, &["compaction", "4"]), "compacted");
    let mut leases = Vec::new();
    for key in ["leased", "also leased"] {
        let granted = ctl(url, &["lease", "grant", "7200"]);
        let lease = granted.split(' ').nth(1).unwrap().to_owned();
        ok(ctl(url, &["put", key, "x", "--lease", &lease]), "OK");
        leases.push(lease);
    }
    for (key, ttl) in [("/config/a", "0"), ("/config/b", "0"), ("/soon", "7200"), ("/_hidden/x", "0")] {
        ok(v2(url, &["set", "--ttl", ttl, key, &format!("v2 {key}")]), "v2 /");
    }
    ok(v2(url, &["rm", "/config/b"]), "PrevNode");
    leases
}

/// Adds users and roles, and enables authentication.
pub(crate) fn enable_auth(url: &str) {
    for args in [
        &["user", "add", ROOT][..],
        &["user", "add", "ann:annpw"],
        &["user", "add", "nobody", "--no-password"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "key", "--prefix"],
        &["role", "grant-permission", "reader", "readwrite", "often0"],
        &["user", "grant-role", "ann", "reader"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        let response = ctl(url, args);
        assert!(!response.contains("Error"), "{args:?}: {response}");
    }
}

/// Returns the output of a set of read commands, keyed by command. Remaining TTLs, terms, and member and
/// cluster IDs are omitted.
pub(crate) fn observe(url: &str, leases: &[String]) -> BTreeMap<String, String> {
    let mut observed = BTreeMap::new();
    let header = Regex::new(r#""(member_id|raft_term|cluster_id)":\d+,?"#).unwrap();
    let remaining = Regex::new(r"remaining\(\d+s\)").unwrap();
    let mut record = |args: &[&str]| {
        let response = ctl(url, &[&["--user", ROOT], args].concat());
        let response = header.replace_all(&remaining.replace_all(&response, "remaining"), "").into_owned();
        // Leases that expire at the same time are listed in any order.
        let mut lines: Vec<&str> = response.lines().collect();
        if args[0] == "lease" {
            lines.sort_unstable();
        }
        observed.insert(args.join(" "), lines.join("\n"));
    };
    for revision in ["0", "4", "5", "6"] {
        record(&["get", "", "--from-key", "-w", "json", "--rev", revision]);
    }
    record(&["get", "", "--from-key", "-w", "json", "--rev", "3"]);
    record(&["endpoint", "hashkv"]);
    record(&["lease", "list"]);
    leases.iter().for_each(|lease| record(&["lease", "timetolive", lease, "--keys"]));
    for args in [&["user", "list"][..], &["role", "list"], &["role", "get", "reader"]] {
        record(args);
    }
    for user in ["root", "ann", "nobody"] {
        record(&["user", "get", user]);
    }
    observed
}

/// Like [`observe`], for the v2 API.
pub(crate) fn observe_v2(url: &str) -> BTreeMap<String, String> {
    let ttl = Regex::new(r"TTL: \d+|Index: \d+").unwrap();
    let mut observed = BTreeMap::new();
    for args in [
        &["ls", "--recursive", "-p", "--sort", "/"][..],
        &["-o", "extended", "get", "/config/a"],
        &["-o", "extended", "get", "/soon"],
        &["-o", "extended", "get", "/_hidden/x"],
        &["get", "/config/b"],
    ] {
        let response = v2(url, args);
        let created = response.lines().filter(|line| line.contains("-Index")).collect::<Vec<_>>().join("\n");
        observed.insert(args.join(" "), format!("{created}\n{}", ttl.replace_all(&response, "")));
    }
    observed
}

/// Asserts that two observations are equal.
pub(crate) fn assert_same(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) {
    for (command, response) in before {
        let short = |text: &str| text.chars().take(3000).collect::<String>();
        assert!(
            after.get(command) == Some(response),
            "{command}\nbefore: {}\nafter: {}",
            short(response),
            short(&after[command])
        );
    }
}

/// Checks that users have exactly the permissions that [`enable_auth`] gave them.
pub(crate) fn check_permissions(url: &str) {
    let ann = |args: &[&str]| ctl(url, &[&["--user", "ann:annpw"], args].concat());
    assert!(ann(&["get", "key0000015", "--print-value-only"]).contains("again"));
    assert_eq!(ann(&["put", "often0", "by ann"]), "OK\n");
    assert!(ann(&["put", "key0000015", "no"]).contains("permission denied"));
    assert!(ctl(url, &["--user", "ann:wrong", "get", "key0000015"]).contains("authentication failed"));
    assert!(ctl(url, &["get", "key0000015"]).contains("user name is empty"));
}
