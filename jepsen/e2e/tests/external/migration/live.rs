//! Live migration: a running etcd is copied to a new Cairn cluster, which takes over at the switch, while
//! clients write and watch.
//!
//! `CAIRN_MIGRATION_SECONDS=60` extends the time before the switch.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{Tool, run};
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, Process, grpc};
use pb::kv_client::KvClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::site::{
    ROOT, assert_same, check_permissions, ctl, ctl_with, enable_auth, fill, observe, start_etcd, v2,
};

/// Writes per second.
const RATE: u64 = 1000;

pub(crate) fn migrate(from: &str, to: &str, more: &[&str]) -> Command {
    let mut command = Tool::Cairnctl.command("migrate");
    command.args(["--from", from, "--to", to]).args(more);
    // A login on a loaded etcd can take longer than the default timeouts.
    if more.contains(&"--user") {
        command.args(["--dial-timeout=30s", "--command-timeout=30s"]);
    }
    command
}

/// Starts a command with its log in `directory`, and waits until it prints `text`. Dropping the result kills it.
pub(crate) fn spawn_until(directory: &Path, mut command: Command, text: &str) -> Process {
    let mut process = Process::spawn(&mut command, &directory.join("commands.log")).unwrap();
    process.wait_for_log(text).unwrap();
    process
}

/// Runs a command, checks whether it succeeds and that it prints `text`, and returns its output.
#[track_caller]
pub(crate) fn expect(mut command: Command, success: bool, text: &str) -> String {
    let finished = run(&mut command);
    assert!(finished.success() == success && finished.text().contains(text), "{finished:?}");
    finished.text()
}

pub(crate) fn new_cluster(members: usize) -> Cluster {
    Side::Cairn.start(members, &["--enable-v2=true"])
}

/// A client that is logged in as `root`.
#[derive(Clone)]
struct Client {
    channel: Channel,
    token: String,
}

impl Client {
    async fn connect(url: &str) -> Self {
        let channel = grpc::connect(url).await.unwrap();
        let (name, password) = ROOT.split_once(':').unwrap();
        let token = grpc::authenticate(&channel, name, password).await.unwrap();
        Self { channel, token }
    }

    async fn put(&self, key: String) -> Result<i64, Status> {
        let put = pb::PutRequest { key: key.into(), value: vec![b'x'; 100].into(), ..Default::default() };
        let reply = KvClient::new(self.channel.clone()).put(grpc::with_token(put, &self.token)).await?;
        Ok(reply.into_inner().header.unwrap().revision)
    }

    async fn watch(&self, start_revision: i64) -> Streaming<pb::WatchResponse> {
        let (key, range_end) = (b"load"[..].into(), b"loae"[..].into());
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let (created, stream) = grpc::watch(&self.channel, create, &self.token).await.unwrap();
        assert!(!created.canceled, "{created:?}");
        stream
    }
}

/// Writes until the cluster rejects a write. Returns the acknowledged revisions in ascending order.
async fn write(client: Client, written: Arc<AtomicBool>) -> Vec<i64> {
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    let (mut puts, mut number) = (JoinSet::new(), 0);
    let mut revisions = Vec::new();
    loop {
        ticks.tick().await;
        // On a loaded host, unlimited pending writes would overload etcd.
        let count = if puts.len() < 200 { RATE / 100 } else { 0 };
        for _ in 0..count {
            let client = client.clone();
            number += 1;
            puts.spawn(async move { client.put(format!("load{number}")).await });
        }
        while let Some(put) = puts.try_join_next() {
            match put.unwrap() {
                Ok(revision) => revisions.push(revision),
                Err(refusal) => {
                    assert!(refusal.message().contains("corrupt cluster"), "{refusal}");
                    revisions.extend(puts.join_all().await.into_iter().flatten());
                    revisions.sort_unstable();
                    return revisions;
                }
            }
        }
        written.store(true, Ordering::Relaxed);
    }
}

/// Reads at least `count` events and returns their revisions.
async fn take(stream: &mut Streaming<pb::WatchResponse>, count: usize) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.len() < count {
        let response = stream.message().await.unwrap().expect("the stream is open");
        assert!(!response.canceled, "{response:?}");
        revisions.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    revisions
}

#[test]
fn a_running_etcd_is_switched_to_cairn_under_load() {
    let source = start_etcd(1);
    let from = source.client_url(0);
    let leases = fill(&from);
    enable_auth(&from);
    let mut target = new_cluster(3);
    let to = target.client_url(0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect(&from));
    let written = Arc::new(AtomicBool::new(false));
    let load = runtime.spawn(write(client.clone(), written.clone()));
    let mut watch = runtime.block_on(client.watch(0));
    runtime.block_on(take(&mut watch, 1));

    // The command is killed while it follows the source. It is then rerun against another target member,
    // after the first has died.
    drop(spawn_until(source.directory(), migrate(&from, &to, &["--user", ROOT]), "on both sides"));
    assert!(
        ctl(&to, &["put", "a", "b", "--command-timeout=1s"]).contains("Error"),
        "the target must reject writes"
    );
    target.members[0].kill();
    let seconds = std::env::var("CAIRN_MIGRATION_SECONDS").map_or(0, |text| text.parse().expect("a number"));
    std::thread::sleep(Duration::from_secs(seconds));
    let to = target.client_url(1);
    let switched = run(&mut migrate(&from, &to, &["--user", ROOT, "--switch"]));
    let output = switched.text();
    assert!(switched.success(), "{output}\n{}", target.log_tails());
    for wanted in
        ["Going on behind revision", "on both sides", "leases: 2, users: 3, roles: 1", "The target is open"]
    {
        assert!(output.contains(wanted), "{wanted:?} is missing: {output}");
    }

    target.members[0].restart().unwrap();
    let revisions = runtime.block_on(load).unwrap();
    assert!(written.load(Ordering::Relaxed) && revisions.len() > 100, "{} writes", revisions.len());
    let (before, mut after) = (observe(&from, &leases), observe(&to, &leases));
    let hash = |observed: &str| observed.split(", ").nth(1).map(ToOwned::to_owned);
    assert_eq!(hash(&after["endpoint hashkv"]), hash(&before["endpoint hashkv"]));
    after.insert("endpoint hashkv".to_owned(), before["endpoint hashkv"].clone());
    assert_same(&before, &after);
    check_permissions(&to);
    for args in [&["ls", "--recursive", "-p", "--sort", "/"][..], &["get", "/config/a"], &["get", "/soon"]] {
        assert_eq!(v2(&to, args), v2(&from, args), "{args:?}");
    }

    // A client that saw half of the writes at the source reconnects to the target, and neither misses nor
    // repeats an event.
    let half = revisions[revisions.len() / 2];
    runtime.block_on(async {
        let client = Client::connect(&to).await;
        let mut watch = client.watch(half + 1).await;
        let next = client.put("load after the switch".to_owned()).await.unwrap();
        let mut events = Vec::new();
        while events.last() != Some(&next) {
            events.extend(take(&mut watch, 1).await);
        }
        assert!(events.windows(2).all(|pair| pair[0] < pair[1]), "an event was repeated");
        let missed = revisions.iter().filter(|revision| **revision > half);
        assert_eq!(missed.filter(|revision| events.binary_search(revision).is_err()).count(), 0);
    });
    expect(
        migrate(&from, &to, &["--user", ROOT, "--to-user", ROOT, "--switch"]),
        true,
        "this migration is over",
    );
}

#[test]
fn an_unsuitable_target_is_rejected_and_the_source_keeps_serving() {
    let source = start_etcd(1);
    let from = source.client_url(0);
    assert_eq!(ctl(&from, &["put", "a", "b"]), "OK\n");
    let used = new_cluster(1);
    assert_eq!(ctl(&used.client_url(0), &["put", "a", "b"]), "OK\n");
    expect(migrate(&from, &used.client_url(0), &["--switch"]), false, "needs an empty one");
    let etcd = start_etcd(1);
    expect(migrate(&from, &etcd.client_url(0), &["--switch"]), false, "is not a Cairn cluster");
    assert_eq!(ctl(&from, &["put", "a", "c"]), "OK\n");
    assert_eq!(ctl(&used.client_url(0), &["put", "a", "c"]), "OK\n");
    expect(migrate(&from, &from, &[]), false, "name the same cluster");
    expect(Tool::Cairnctl.command_at(&from, "migrate --data-dir=x"), false, "start `cairn --enable-v2`");
}

#[test]
fn the_copy_restarts_if_the_source_has_compacted_the_missing_revisions() {
    let source = start_etcd(1);
    let (from, target) = (source.client_url(0), new_cluster(1));
    let to = target.client_url(0);
    let put = |key: &str| assert_eq!(ctl(&from, &["put", key, "x"]), "OK\n");
    ["a", "b", "c"].into_iter().for_each(put);
    for first in (0..2600).step_by(100) {
        let puts: String = (first..first + 100).map(|key| format!("put many{key:04} x\n")).collect();
        assert!(ctl_with(&format!("\n{puts}\n\n"), &from, "3", &["txn"]).contains("SUCCESS"));
    }
    let interrupt_at = |text| drop(spawn_until(source.directory(), migrate(&from, &to, &[]), text));
    interrupt_at("on both sides");
    assert_eq!(ctl(&from, &["del", "b"]), "1\n");
    ["a", "d"].into_iter().for_each(put);
    assert!(ctl(&from, &["compaction", "33"]).contains("compacted"));
    interrupt_at("begins anew");
    interrupt_at("on both sides");
    // This revision has more changes than fit into one command.
    assert_eq!(ctl(&from, &["del", "many", "--prefix"]), "2600\n");
    expect(migrate(&from, &to, &["--switch"]), true, "revision 34");
    assert_eq!(ctl(&to, &["get", "", "--prefix", "--keys-only"]), "a\n\nc\n\nd\n\n");
    // Disarming the alarm unblocks the source.
    assert!(ctl(&from, &["put", "a", "x"]).contains("corrupt cluster"));
    assert!(ctl(&from, &["alarm", "disarm"]).contains("CORRUPT"));
    put("a");
}

/// The source is Cairn, which caches the hash from before a compaction, as etcd 3.7 does.
#[test]
fn a_source_that_is_compacted_to_its_last_revision_is_compared() {
    let (source, target) = (new_cluster(1), new_cluster(1));
    let (from, to) = (source.client_url(0), target.client_url(0));
    for value in ["1", "2", "3"] {
        assert_eq!(ctl(&from, &["put", "a", value]), "OK\n");
    }
    assert!(ctl(&from, &["compaction", "--physical", "4"]).contains("compacted"));
    expect(migrate(&from, &to, &["--switch"]), true, "on both sides");
    assert_eq!(ctl(&to, &["get", "a"]), "a\n3\n");
}
