//! A running etcd is copied into a new cluster of Cairn, and the two change places, while clients write and watch.
//!
//! `CAIRN_MIGRATION_SECONDS=60` lets them write for longer before the switch.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::process::{Cluster, Ports, Side, cairnctl};
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use crate::site::{ROOT, Site, assert_same, check_permissions, ctl, ctl_with, enable_auth, fill, seen, v2};

/// Writes a second.
const RATE: u64 = 1000;

pub(crate) fn migrate(from: &str, to: &str, more: &[&str]) -> Command {
    let mut command = Command::new(cairnctl());
    command.args(["migrate", "--from", from, "--to", to]).args(more).stdin(Stdio::null());
    // A login at a loaded etcd can take longer than the defaults allow.
    if more.contains(&"--user") {
        command.args(["--dial-timeout=30s", "--command-timeout=30s"]);
    }
    command
}

pub(crate) fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Reads what a command prints up to a line that contains `wanted`.
pub(crate) fn await_line(child: &mut Child, wanted: &str) {
    let lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    let mut seen = Vec::new();
    for line in lines {
        let line = line.unwrap();
        let found = line.contains(wanted);
        seen.push(line);
        if found {
            return;
        }
    }
    panic!("it ended without {wanted:?}: {seen:?}");
}

pub(crate) fn new_cluster(members: usize) -> Cluster {
    let ports: Vec<Ports> = (0..members).map(|_| Ports::free()).collect();
    Cluster::start(Side::Ours, &ports, &["--enable-v2=true".to_owned()])
}

/// A client of a cluster, as the user `root`.
#[derive(Clone)]
struct Client {
    channel: Channel,
    token: String,
}

impl Client {
    async fn connect(url: &str) -> Self {
        let channel = Channel::from_shared(url.to_owned()).unwrap().connect().await.unwrap();
        let (name, password) = ROOT.split_once(':').unwrap();
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let token = AuthClient::new(channel.clone()).authenticate(request).await.unwrap().into_inner().token;
        Self { channel, token }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", self.token.parse().unwrap());
        request
    }

    async fn put(&self, key: String) -> Result<i64, Status> {
        let put = pb::PutRequest { key: key.into(), value: vec![b'x'; 100].into(), ..Default::default() };
        let reply = KvClient::new(self.channel.clone()).put(self.request(put)).await?;
        Ok(reply.into_inner().header.unwrap().revision)
    }

    async fn watch(&self, start_revision: i64) -> Streaming<pb::WatchResponse> {
        let (key, range_end) = (b"load"[..].into(), b"loae"[..].into());
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::iter([create]).chain(tokio_stream::pending());
        WatchClient::new(self.channel.clone()).watch(self.request(requests)).await.unwrap().into_inner()
    }
}

/// Writes until the cluster refuses; the revisions of what was acknowledged, ascending.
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

/// Takes `count` events from a stream; their revisions.
async fn take(stream: &mut Streaming<pb::WatchResponse>, count: usize) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.len() < count {
        let response = stream.message().await.unwrap().expect("the stream goes on");
        assert!(!response.canceled, "{response:?}");
        revisions.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    revisions
}

#[test]
fn a_running_etcd_changes_places_with_cairn_under_load() {
    let source = Site::of_etcd(1);
    let from = source.url(0);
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

    // Interrupted while it follows, and given again with another member of the target, after one has died.
    let mut first = migrate(&from, &to, &["--user", ROOT]).stdout(Stdio::piped()).spawn().unwrap();
    await_line(&mut first, "on both sides");
    first.kill().unwrap();
    first.wait().unwrap();
    assert!(ctl(&to, &["put", "a", "b", "--command-timeout=1s"]).contains("Error"), "the target is closed");
    target.members()[0].kill();
    let seconds = std::env::var("CAIRN_MIGRATION_SECONDS").map_or(0, |text| text.parse().expect("a number"));
    let until = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < until {
        std::thread::sleep(Duration::from_millis(100));
    }
    let to = target.client_url(1);
    let switched = migrate(&from, &to, &["--user", ROOT, "--switch"]).output().unwrap();
    let output = said(&switched);
    assert!(switched.status.success(), "{output}\n{}", target.log_tails());
    for wanted in
        ["Going on behind revision", "on both sides", "leases: 2, users: 3, roles: 1", "The target is open"]
    {
        assert!(output.contains(wanted), "{wanted:?} is missing: {output}");
    }

    target.members()[0].restart();
    let revisions = runtime.block_on(load).unwrap();
    assert!(written.load(Ordering::Relaxed) && revisions.len() > 100, "{} writes", revisions.len());
    let (before, mut after) = (seen(&from, &leases), seen(&to, &leases));
    let hash = |seen: &str| seen.split(", ").nth(1).map(ToOwned::to_owned);
    assert_eq!(hash(&after["endpoint hashkv"]), hash(&before["endpoint hashkv"]));
    after.insert("endpoint hashkv".to_owned(), before["endpoint hashkv"].clone());
    assert_same(&before, &after);
    check_permissions(&to);
    for args in [&["ls", "--recursive", "-p", "--sort", "/"][..], &["get", "/config/a"], &["get", "/soon"]] {
        assert_eq!(v2(&to, args), v2(&from, args), "{args:?}");
    }

    // The client had seen a part of the writes at the source. It reconnects, and misses and repeats nothing.
    let half = revisions[revisions.len() / 2];
    runtime.block_on(async {
        let client = Client::connect(&to).await;
        let mut watch = client.watch(half + 1).await;
        let next = client.put("load after the switch".to_owned()).await.unwrap();
        let mut seen = Vec::new();
        while seen.last() != Some(&next) {
            seen.extend(take(&mut watch, 1).await);
        }
        assert!(seen.windows(2).all(|pair| pair[0] < pair[1]), "an event came twice");
        let missed = revisions.iter().filter(|revision| **revision > half);
        assert_eq!(missed.filter(|revision| seen.binary_search(revision).is_err()).count(), 0);
    });
    let again = migrate(&from, &to, &["--user", ROOT, "--to-user", ROOT, "--switch"]).output().unwrap();
    assert!(again.status.success() && said(&again).contains("this migration is over"), "{}", said(&again));
}

#[test]
fn what_cannot_be_a_target_is_refused_and_the_source_goes_on() {
    let source = Site::of_etcd(1);
    let from = source.url(0);
    assert_eq!(ctl(&from, &["put", "a", "b"]), "OK\n");
    let used = new_cluster(1);
    assert_eq!(ctl(&used.client_url(0), &["put", "a", "b"]), "OK\n");
    let refused = migrate(&from, &used.client_url(0), &["--switch"]).output().unwrap();
    assert!(!refused.status.success() && said(&refused).contains("needs an empty one"), "{}", said(&refused));
    let etcd = Site::of_etcd(1);
    let refused = migrate(&from, &etcd.url(0), &["--switch"]).output().unwrap();
    assert!(!refused.status.success() && said(&refused).contains("is no Cairn"), "{}", said(&refused));
    assert_eq!(ctl(&from, &["put", "a", "c"]), "OK\n");
    assert_eq!(ctl(&used.client_url(0), &["put", "a", "c"]), "OK\n");
    let same = migrate(&from, &from, &[]).output().unwrap();
    assert!(said(&same).contains("name the same cluster"), "{}", said(&same));
    let offline = Command::new(cairnctl()).args(["migrate", "--data-dir=x"]).output().unwrap();
    assert!(said(&offline).contains("start `cairn --enable-v2`"), "{}", said(&offline));
}

#[test]
fn a_copy_begins_anew_when_the_source_has_compacted_what_is_missing() {
    let source = Site::of_etcd(1);
    let (from, target) = (source.url(0), new_cluster(1));
    let to = target.client_url(0);
    let put = |key: &str| assert_eq!(ctl(&from, &["put", key, "x"]), "OK\n");
    ["a", "b", "c"].into_iter().for_each(put);
    for first in (0..2600).step_by(100) {
        let puts: String = (first..first + 100).map(|key| format!("put many{key:04} x\n")).collect();
        assert!(ctl_with(&format!("\n{puts}\n\n"), &from, "3", &["txn"]).contains("SUCCESS"));
    }
    let interrupted = || {
        let mut first = migrate(&from, &to, &[]).stdout(Stdio::piped()).spawn().unwrap();
        await_line(&mut first, "on both sides");
        first.kill().unwrap();
        first.wait().unwrap();
    };
    interrupted();
    assert_eq!(ctl(&from, &["del", "b"]), "1\n");
    ["a", "d"].into_iter().for_each(put);
    assert!(ctl(&from, &["compaction", "33"]).contains("compacted"));
    let mut anew = migrate(&from, &to, &[]).stdout(Stdio::piped()).spawn().unwrap();
    await_line(&mut anew, "begins anew");
    anew.kill().unwrap();
    anew.wait().unwrap();
    interrupted();
    // One revision with more changes than a command has.
    assert_eq!(ctl(&from, &["del", "many", "--prefix"]), "2600\n");
    let switched = migrate(&from, &to, &["--switch"]).output().unwrap();
    assert!(switched.status.success() && said(&switched).contains("revision 34"), "{}", said(&switched));
    assert_eq!(ctl(&to, &["get", "", "--prefix", "--keys-only"]), "a\n\nc\n\nd\n\n");
    // The way back.
    assert!(ctl(&from, &["put", "a", "x"]).contains("corrupt cluster"));
    assert!(ctl(&from, &["alarm", "disarm"]).contains("CORRUPT"));
    put("a");
}

/// The source is Cairn, which remembers the hash from before a compaction as etcd 3.7 does.
#[test]
fn a_source_that_is_compacted_to_its_last_revision_is_compared() {
    let (source, target) = (new_cluster(1), new_cluster(1));
    let (from, to) = (source.client_url(0), target.client_url(0));
    for value in ["1", "2", "3"] {
        assert_eq!(ctl(&from, &["put", "a", value]), "OK\n");
    }
    assert!(ctl(&from, &["compaction", "--physical", "4"]).contains("compacted"));
    let switched = migrate(&from, &to, &["--switch"]).output().unwrap();
    assert!(switched.status.success() && said(&switched).contains("on both sides"), "{}", said(&switched));
    assert_eq!(ctl(&to, &["get", "a"]), "a\n3\n");
}
