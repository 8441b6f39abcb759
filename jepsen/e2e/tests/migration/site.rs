//! A cluster whose members are now etcd and now Cairn, what it is filled with, and what its clients see.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_e2e::process::{Member, MemberSpec, Ports, Side, etcdctl};
use regex::Regex;

/// The password of `root`, with whom everything is asked once authentication is on.
pub(crate) const ROOT: &str = "root:secret";

/// Directories and ports that outlive the servers.
pub(crate) struct Site {
    // Dropped before the folder.
    members: Vec<Member>,
    folder: tempfile::TempDir,
    ports: Vec<Ports>,
    flags: Vec<String>,
}

impl Site {
    /// Starts an etcd of so many members that writes a snapshot file every 10 entries.
    pub(crate) fn of_etcd(members: usize) -> Self {
        let ports = (0..members).map(|_| Ports::free()).collect();
        let folder = tempfile::Builder::new().prefix("migration").tempdir().unwrap();
        let flags = ["--enable-v2=true", "--snapshot-count=10"].map(ToOwned::to_owned).to_vec();
        let mut site = Self { members: Vec::new(), folder, ports, flags };
        site.start(Side::Etcd);
        site
    }

    /// A member that is alone, whose log is in a directory of its own.
    pub(crate) fn with_a_log_elsewhere() -> Self {
        let mut site = Self::of_etcd(1);
        site.kill();
        std::fs::remove_dir_all(site.data(0)).unwrap();
        site.flags.push(format!("--wal-dir={}", site.folder().join("log").display()));
        site.start(Side::Etcd);
        site
    }

    pub(crate) fn spec(&self, member: usize) -> MemberSpec {
        let url = |(number, ports): (usize, &Ports)| format!("m{number}={}", ports.peer_url());
        MemberSpec {
            name: format!("m{member}"),
            ports: self.ports[member],
            initial_cluster: self.ports.iter().enumerate().map(url).collect::<Vec<_>>().join(","),
            existing: false,
            flags: self.flags.clone(),
        }
    }

    /// Starts every member on the files that are there, and waits until all serve.
    pub(crate) fn start(&mut self, side: Side) {
        let spawn = |member| Member::spawn(&side.binary(), self.folder.path(), self.spec(member));
        self.members = (0..self.ports.len()).map(spawn).collect();
        self.members.iter_mut().for_each(Member::await_ready);
    }

    /// Starts one member and does not wait.
    pub(crate) fn spawn(&self, side: Side) -> Member {
        Member::spawn(&side.binary(), self.folder.path(), self.spec(0))
    }

    /// Ends all members, one after the other.
    pub(crate) fn stop(&mut self) {
        self.members.drain(..).for_each(Member::terminate);
    }

    /// Kills the first member; the others keep running.
    pub(crate) fn kill_first(&mut self) {
        self.members.remove(0);
    }

    /// Ends all members without a warning.
    pub(crate) fn kill(&mut self) {
        self.members.clear();
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A member's data directory.
    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.folder.path().join(format!("m{member}.data"))
    }

    /// Where a takeover has put the files of etcd; `None` before it.
    pub(crate) fn old_files(&self) -> Option<PathBuf> {
        let mut entries = std::fs::read_dir(self.data(0)).unwrap().map(|entry| entry.unwrap().path());
        entries.find(|path| path.display().to_string().contains("member.etcd"))
    }

    pub(crate) fn log(&self, member: usize) -> String {
        std::fs::read_to_string(self.folder.path().join(format!("m{member}.log"))).unwrap()
    }

    pub(crate) fn url(&self, member: usize) -> String {
        self.ports[member].client_url()
    }
}

/// Runs `etcdctl` with some input; the output and the errors, without the warnings that its client library logs.
pub(crate) fn ctl_with(input: &str, url: &str, api: &str, args: &[&str]) -> String {
    let mut child = Command::new(etcdctl())
        .env("ETCDCTL_API", api)
        .args(["--endpoints", url])
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    let errors = errors.lines().filter(|line| !line.starts_with("{\"level\":\"warn\"")).collect::<Vec<_>>();
    format!("{}{}", String::from_utf8_lossy(&output.stdout), errors.join("\n"))
}

pub(crate) fn ctl(url: &str, args: &[&str]) -> String {
    ctl_with("", url, "3", args)
}

pub(crate) fn v2(url: &str, args: &[&str]) -> String {
    ctl_with("", url, "2", &[&["--no-sync"], args].concat())
}

/// How many keys the tests write.
pub(crate) fn keys() -> usize {
    std::env::var("CAIRN_MIGRATION_KEYS").map_or(400, |keys| keys.parse().expect("a number"))
}

/// Writes everything that a migration must bring along; the leases with their keys.
pub(crate) fn fill(url: &str) -> Vec<String> {
    let ok = |answer: String, wanted: &str| assert!(answer.contains(wanted), "{answer:?} lacks {wanted:?}");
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

/// Users and roles, and authentication, which ends what can be done without a password.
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
        let answer = ctl(url, args);
        assert!(!answer.contains("Error"), "{args:?}: {answer}");
    }
}

/// What a client sees, by what it asked. Remaining times, leaders and versions are left out.
pub(crate) fn seen(url: &str, leases: &[String]) -> BTreeMap<String, String> {
    let mut seen = BTreeMap::new();
    let header = Regex::new(r#""(member_id|raft_term|cluster_id)":\d+,?"#).unwrap();
    let remaining = Regex::new(r"remaining\(\d+s\)").unwrap();
    let mut ask = |args: &[&str]| {
        let answer = ctl(url, &[&["--user", ROOT], args].concat());
        let answer = header.replace_all(&remaining.replace_all(&answer, "remaining"), "").into_owned();
        // Leases that expire at the same moment come in any order.
        let mut lines: Vec<&str> = answer.lines().collect();
        if args[0] == "lease" {
            lines.sort_unstable();
        }
        seen.insert(args.join(" "), lines.join("\n"));
    };
    for revision in ["0", "4", "5", "6"] {
        ask(&["get", "", "--from-key", "-w", "json", "--rev", revision]);
    }
    ask(&["get", "", "--from-key", "-w", "json", "--rev", "3"]);
    ask(&["endpoint", "hashkv"]);
    ask(&["lease", "list"]);
    leases.iter().for_each(|lease| ask(&["lease", "timetolive", lease, "--keys"]));
    for args in [&["user", "list"][..], &["role", "list"], &["role", "get", "reader"]] {
        ask(args);
    }
    for user in ["root", "ann", "nobody"] {
        ask(&["user", "get", user]);
    }
    seen
}

/// The same for the v2 API.
pub(crate) fn seen_v2(url: &str) -> BTreeMap<String, String> {
    let ttl = Regex::new(r"TTL: \d+|Index: \d+").unwrap();
    let mut seen = BTreeMap::new();
    for args in [
        &["ls", "--recursive", "-p", "--sort", "/"][..],
        &["-o", "extended", "get", "/config/a"],
        &["-o", "extended", "get", "/soon"],
        &["-o", "extended", "get", "/_hidden/x"],
        &["get", "/config/b"],
    ] {
        let answer = v2(url, args);
        let created = answer.lines().filter(|line| line.contains("-Index")).collect::<Vec<_>>().join("\n");
        seen.insert(args.join(" "), format!("{created}\n{}", ttl.replace_all(&answer, "")));
    }
    seen
}

/// Compares what two servers, or one before and after, show.
pub(crate) fn assert_same(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) {
    for (question, answer) in before {
        let short = |text: &str| text.chars().take(3000).collect::<String>();
        assert!(
            after.get(question) == Some(answer),
            "{question}\nbefore: {}\nafter: {}",
            short(answer),
            short(&after[question])
        );
    }
}

/// Whether users may do what they might before, and no more.
pub(crate) fn check_permissions(url: &str) {
    let ann = |args: &[&str]| ctl(url, &[&["--user", "ann:annpw"], args].concat());
    assert!(ann(&["get", "key0000015", "--print-value-only"]).contains("again"));
    assert_eq!(ann(&["put", "often0", "by ann"]), "OK\n");
    assert!(ann(&["put", "key0000015", "no"]).contains("permission denied"));
    assert!(ctl(url, &["--user", "ann:wrong", "get", "key0000015"]).contains("authentication failed"));
    assert!(ctl(url, &["get", "key0000015"]).contains("user name is empty"));
}
