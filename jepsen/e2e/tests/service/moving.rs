//! All members behind the three kinds of proxies are killed and replaced, one after the other. Clients of the proxies, which
//! try again as etcd's do, see no error, and read what they wrote.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send_once};
use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::process::{Cluster, Member, MemberSpec, Ports, Program, Side};
use pb::kv_client::KvClient;
use tokio::runtime::Builder;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::run::{ctl, eventually, try_ctl};

/// The pause of etcd's clients before they try again.
const BACKOFF: Duration = Duration::from_millis(25);
/// They give up after a hundred attempts. Here a busy machine may need more time.
const PATIENCE: Duration = Duration::from_secs(15);

/// Why one attempt has failed, and whether another one may succeed.
type Failed = (String, bool);

/// Tries until it succeeds; panics on an error that etcd's clients would show.
async fn insist<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, Failed>) -> T {
    let begin = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err((why, again)) => assert!(again && begin.elapsed() < PATIENCE, "{what}: {why}"),
        }
        tokio::time::sleep(BACKOFF).await;
    }
}

fn failed(status: Status) -> Failed {
    // Go's library says `Unavailable` of a connection that breaks.
    let broken = status.source().is_some_and(|source| source.is::<tonic::transport::Error>());
    (status.to_string(), broken || status.code() == Code::Unavailable)
}

async fn write_and_read(channel: Channel, key: &'static str, value: String) {
    let put = pb::PutRequest { key: key.into(), value: value.clone().into(), ..Default::default() };
    let range = pb::RangeRequest { key: key.into(), ..Default::default() };
    let kv = KvClient::new(channel);
    insist(key, async || kv.clone().put(put.clone()).await.map_err(failed)).await;
    let read = insist(key, async || kv.clone().range(range.clone()).await.map_err(failed)).await;
    assert_eq!(read.into_inner().kvs[0].value, value);
}

async fn write_and_read_v2(url: String, value: String) {
    let ask = async |method: &str, query: &str, body: String| {
        let request = Request::new(method, &format!("{url}/v2/keys/k{query}"));
        let request = request.body("application/x-www-form-urlencoded", body);
        let mut reply =
            send_once(&Dialer::default(), &request).await.map_err(|why| (why.to_string(), true))?;
        let body = reply.read(1 << 20).await.map_err(|why| (why, true))?;
        let body = String::from_utf8_lossy(&body).into_owned();
        if reply.status() < 300 { Ok(body) } else { Err((body, reply.status() >= 500)) }
    };
    insist("v2 put", async || ask("PUT", "", format!("value={value}")).await).await;
    let read = insist("v2 get", async || ask("GET", "?quorum=true", String::new()).await).await;
    assert!(read.contains(&format!("\"value\":\"{value}\"")), "{read}, not {value}");
}

/// Kills a member and has another one take its place.
fn replace(members: &mut Vec<Member>, cluster: &Cluster, number: usize) {
    let mut old = members.remove(0);
    old.kill();
    let url = members[0].ports().client_url();
    let id = eventually("the members are listed", || {
        let list = try_ctl(&url, "member list").ok()?;
        let line = list.lines().find(|line| line.contains(&old.ports().peer_url()))?;
        line.split(',').next().map(str::to_owned)
    });
    eventually("the dead member is removed", || try_ctl(&url, &format!("member remove {id}")).ok());
    let (name, ports) = (format!("m{number}"), Ports::free());
    let add = format!("member add {name} --peer-urls={}", ports.peer_url());
    eventually("another one is added", || try_ctl(&url, &add).ok());
    let peers = members.iter().map(|member| (member.spec().name.clone(), member.ports()));
    let peers = peers.chain([(name.clone(), ports)]);
    let initial_cluster: Vec<String> =
        peers.map(|(name, ports)| format!("{name}={}", ports.peer_url())).collect();
    let flags = members[0].spec().flags.clone();
    let spec = MemberSpec { name, ports, initial_cluster: initial_cluster.join(","), existing: true, flags };
    let mut new = Member::spawn(&Side::Ours.binary(), cluster.folder(), spec);
    new.await_ready();
    members.push(new);
}

#[test]
fn clients_of_proxies_do_not_notice_that_all_members_are_replaced() {
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut cluster = Cluster::start(Side::Ours, &ports, &["--enable-v2=true".to_owned()]);
    let endpoints: Vec<String> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.client)).collect();
    let endpoints = endpoints.join(",");
    let free = || format!("127.0.0.1:{}", Ports::free().client);
    let (grpc, gateway, http) = (free(), free(), free());
    let initial_cluster = cluster.members()[0].spec().initial_cluster.clone();
    let listen = format!("http://{http}");
    let start =
        |name: &str, args: &[&str]| Program::start(&Side::Ours.binary(), cluster.folder(), name, args);
    let _proxies = [
        start("grpc", &["grpc-proxy", "start", "--endpoints", &endpoints, "--listen-addr", &grpc]),
        start("gateway", &["gateway", "start", "--endpoints", &endpoints, "--listen-addr", &gateway]),
        start(
            "http",
            &[
                "--name=http",
                "--proxy=on",
                "--listen-client-urls",
                &listen,
                "--initial-cluster",
                &initial_cluster,
            ],
        ),
    ];
    let (over, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let clients = [("grpc", grpc), ("gateway", gateway), ("http", http)].map(|(kind, address)| {
        let (over, written, url) = (over.clone(), written.clone(), format!("http://{address}"));
        // A runtime each: the futures of closures cannot move between threads.
        std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().expect("there is memory");
            runtime.block_on(async {
                let endpoint = Endpoint::from_shared(url.clone()).expect("it is a URL");
                let channel = endpoint.connect_timeout(Duration::from_secs(2)).connect_lazy();
                let mut number = 0;
                while !over.load(Relaxed) {
                    number += 1;
                    match kind {
                        "http" => write_and_read_v2(url.clone(), number.to_string()).await,
                        key => write_and_read(channel.clone(), key, number.to_string()).await,
                    }
                    written.fetch_add(1, Relaxed);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                number
            })
        })
    });
    let mut members = std::mem::take(cluster.members());
    for number in 3..6 {
        let before = written.load(Relaxed);
        eventually("the clients are at work", || (written.load(Relaxed) > before + 30).then_some(()));
        replace(&mut members, &cluster, number);
    }
    let before = written.load(Relaxed);
    eventually("the clients go on", || (written.load(Relaxed) > before + 30).then_some(()));
    over.store(true, Relaxed);
    for client in clients {
        let number = client.join().expect("the client saw no error");
        assert!(number > 10, "one of the clients did nothing but wait: {number}");
    }
    assert_eq!(ctl(&members[0].ports().client_url(), "member list").matches(", started, ").count(), 3);
}
