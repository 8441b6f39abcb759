//! What users do with several processes: discovery, proxies, the TCP gateway, and a snapshot that
//! goes from etcd to Cairn. Each test starts real servers on free ports of the loopback interface.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cairn_e2e::process::{POLL_INTERVAL, Side, cairnctl, etcdctl};

const PATIENCE: Duration = Duration::from_secs(90);

/// A process with its log; it is killed with the test.
struct Server {
    process: Child,
    log: PathBuf,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn start(program: &Path, folder: &Path, name: &str, args: &[&str]) -> Server {
    let log = folder.join(format!("{name}.log"));
    let file = File::create(&log).unwrap();
    let process = Command::new(program)
        .args(args)
        .current_dir(folder)
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .spawn()
        .unwrap();
    Server { process, log }
}

/// URLs that nobody listens on.
fn urls<const N: usize>() -> [String; N] {
    // All are open at once, so that they differ.
    let ports = [(); N].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    ports.map(|port| format!("http://{}", port.local_addr().unwrap()))
}

fn output(program: &Path, args: &[&str]) -> String {
    let output =
        Command::new(program).env("ETCDCTL_API", "3").args(args).stdin(Stdio::null()).output().unwrap();
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn curl(args: &[&str]) -> String {
    output(Path::new("curl"), &[&["-s", "--max-time", "10"], args].concat())
}

fn until(server: &Server, what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !done() {
        let log = || std::fs::read_to_string(&server.log).unwrap_or_default();
        assert!(Instant::now() < deadline, "{what} did not happen; the log: {}", log());
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn healthy(server: &Server, url: &str) {
    until(server, "a healthy answer", || curl(&[&format!("{url}/health")]).contains("\"true\""));
}

/// A server alone.
fn single(side: Side, folder: &Path, client: &str, more: &[&str]) -> Server {
    let [peer] = urls();
    let cluster = format!("default={peer}");
    let data = folder.join(format!("{side:?}"));
    let common = [
        "--data-dir",
        data.to_str().unwrap(),
        "--listen-client-urls",
        client,
        "--advertise-client-urls",
        client,
        "--listen-peer-urls",
        &peer,
        "--initial-advertise-peer-urls",
        &peer,
        "--initial-cluster",
        &cluster,
    ];
    let server = start(&side.binary(), folder, &format!("{side:?}"), &[&common, more].concat());
    healthy(&server, client);
    server
}

#[test]
fn members_find_each_other_and_one_too_many_becomes_a_proxy() {
    let folder = tempfile::tempdir().unwrap();
    let [registry, a, a_peer, b, b_peer, c, c_peer] = urls();
    let _registry = single(Side::Ours, folder.path(), &registry, &["--enable-v2=true"]);
    let token = format!("{registry}/v2/keys/_etcd/registry/78b12ad7");
    let answer = curl(&["-X", "PUT", &format!("{token}/_config/size"), "-d", "value=2"]);
    assert!(answer.contains("\"value\":\"2\""), "{answer}");
    let member = |name: &str, client: &str, peer: &str| {
        let args = ["-name", name, "-initial-advertise-peer-urls", peer, "-listen-peer-urls", peer];
        let clients = ["-listen-client-urls", client, "-advertise-client-urls", client, "-discovery", &token];
        start(
            &Side::Ours.binary(),
            folder.path(),
            name,
            &[&args[..], &clients, &["-initial-cluster-state", "new"]].concat(),
        )
    };
    let first = member("infra0", &a, &a_peer);
    let second = member("infra1", &b, &b_peer);
    healthy(&first, &a);
    healthy(&second, &b);
    for round in 0..2 {
        // The second start finds what the first has remembered.
        let proxy = member("infra2", &c, &c_peer);
        healthy(&proxy, &c);
        let members = curl(&[&format!("{c}/v2/members")]);
        assert!(members.contains("infra0") && members.contains("infra1"), "{round}: {members}");
        let local = curl(&[&format!("{c}/v2/config/local/proxy")]);
        assert!(local.contains(&a) && local.contains(&b), "{round}: {local}");
    }
    assert!(!folder.path().join("infra2.etcd/member").exists());
}

#[test]
fn the_tcp_gateway_leaves_out_a_member_that_is_down() {
    let folder = tempfile::tempdir().unwrap();
    let [client, nobody, gateway] = urls();
    let server = single(Side::Ours, folder.path(), &client, &[]);
    let address = gateway.trim_start_matches("http://");
    let args = ["gateway", "start", "--listen-addr", address, "--endpoints", &format!("{nobody},{client}")];
    let gateway = start(&Side::Ours.binary(), folder.path(), "gateway", &args);
    until(&gateway, "a write through the gateway", || {
        output(&etcdctl(), &["--endpoints", address, "put", "through", "the gateway"]) == "OK\n"
    });
    for _ in 0..4 {
        assert_eq!(
            output(&etcdctl(), &["--endpoints", address, "get", "through", "--print-value-only"]),
            "the gateway\n"
        );
    }
    drop(server);
}

#[test]
fn a_snapshot_of_etcd_becomes_a_member() {
    let folder = tempfile::tempdir().unwrap();
    let [etcd, ours, peer] = urls();
    let source = single(Side::Etcd, folder.path(), &etcd, &[]);
    let ctl = |url: &str, args: &[&str]| output(&etcdctl(), &[&["--endpoints", url][..], args].concat());
    for round in 0..3 {
        for key in ["a", "b", "c"] {
            ctl(&etcd, &["put", key, &format!("{key}{round}")]);
        }
    }
    ctl(&etcd, &["del", "b"]);
    let lease = ctl(&etcd, &["lease", "grant", "3600"]).split(' ').nth(1).unwrap().to_owned();
    ctl(&etcd, &["put", "leased", "x", "--lease", &lease]);
    ctl(&etcd, &["compaction", "5"]);
    let file = folder.path().join("snapshot.db");
    let file = file.to_str().unwrap();
    let saved = ctl(&etcd, &["snapshot", "save", file]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    for format in ["simple", "table", "json", "fields"] {
        let args = ["snapshot", "status", file, "-w", format];
        assert_eq!(output(&cairnctl(), &args), output(&etcdctl(), &args), "{format}");
    }
    let data = folder.path().join("restored");
    let cluster = format!("m={peer}");
    let restore = |file: &str, data: &Path| {
        let options = ["--name", "m", "--initial-cluster", &cluster, "--initial-advertise-peer-urls", &peer];
        let args = ["snapshot", "restore", file, "--data-dir", data.to_str().unwrap()];
        output(&cairnctl(), &[&args[..], &options].concat())
    };
    let restored = restore(file, &data);
    assert!(restored.contains("restored snapshot: 3 keys, 1 leases"), "{restored}");
    // A file that was cut off leaves nothing behind.
    let cut = folder.path().join("cut.db");
    let whole = std::fs::read(file).unwrap();
    std::fs::write(&cut, &whole[..whole.len() / 2]).unwrap();
    let other = folder.path().join("other");
    assert!(restore(cut.to_str().unwrap(), &other).contains("Error:"));
    assert!(!other.exists());

    let args = ["--name", "m", "--data-dir", data.to_str().unwrap(), "--listen-client-urls", &ours];
    let urls = [
        "--advertise-client-urls",
        &ours,
        "--listen-peer-urls",
        &peer,
        "--initial-advertise-peer-urls",
        &peer,
    ];
    let server = start(&Side::Ours.binary(), folder.path(), "restored", &[&args[..], &urls].concat());
    healthy(&server, &ours);
    let keys = |url: &str, revision: &str| {
        let json = ctl(url, &["get", "", "--from-key", "-w", "json", "--rev", revision]);
        json.split_once("\"kvs\"").map(|(_, kvs)| kvs.to_owned()).unwrap_or(json)
    };
    for revision in ["0", "5", "9"] {
        assert_eq!(keys(&ours, revision), keys(&etcd, revision), "at revision {revision}");
    }
    assert!(ctl(&ours, &["lease", "timetolive", &lease, "--keys"]).contains("attached keys([leased])"));
    drop(source);
}
