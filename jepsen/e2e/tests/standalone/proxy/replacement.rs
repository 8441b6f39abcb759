//! All members behind the three kinds of proxy are killed and replaced one by one. Clients that retry as
//! etcd's client does see no error and read their own writes.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{ctl, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Cluster, Member, Ports, free_port, grpc, http, initial_cluster};
use pb::kv_client::KvClient;
use tokio::runtime::Builder;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The pause between attempts in etcd's client.
const BACKOFF: Duration = Duration::from_millis(25);
/// etcd's client gives up after 100 attempts. This limit is longer, to allow for a busy machine.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The reason for a failed attempt, and whether it may be retried.
type Failed = (String, bool);

/// Retries until an attempt succeeds. Panics on an error that etcd's client would return to its caller.
async fn retry<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, Failed>) -> T {
    let begin = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err((why, retryable)) => assert!(retryable && begin.elapsed() < RETRY_TIMEOUT, "{what}: {why}"),
        }
        tokio::time::sleep(BACKOFF).await;
    }
}

fn failed(status: Status) -> Failed {
    // grpc-go reports a broken connection as `Unavailable`.
    let broken = status.source().is_some_and(|source| source.is::<tonic::transport::Error>());
    (status.to_string(), broken || status.code() == Code::Unavailable)
}

async fn write_and_read(channel: Channel, key: &'static str, value: String) {
    let put = pb::PutRequest { key: key.into(), value: value.clone().into(), ..Default::default() };
    let range = pb::RangeRequest { key: key.into(), ..Default::default() };
    let kv = KvClient::new(channel);
    retry(key, async || kv.clone().put(put.clone()).await.map_err(failed)).await;
    let read = retry(key, async || kv.clone().range(range.clone()).await.map_err(failed)).await;
    assert_eq!(read.into_inner().kvs[0].value, value);
}

async fn write_and_read_v2(url: String, value: String) {
    let send = async |method: &str, query: &str, body: String| {
        let request = http::Request::new(method, &format!("{url}/v2/keys/k{query}"));
        let request = request.body("application/x-www-form-urlencoded", body);
        let response =
            http::send_async(&request, RETRY_TIMEOUT).await.map_err(|why| (why.to_string(), true))?;
        if response.status < 300 {
            Ok(response.text())
        } else {
            Err((response.text(), response.status >= 500))
        }
    };
    retry("v2 put", async || send("PUT", "", format!("value={value}")).await).await;
    let read = retry("v2 get", async || send("GET", "?quorum=true", String::new()).await).await;
    assert!(read.contains(&format!("\"value\":\"{value}\"")), "{read}, not {value}");
}

/// Kills the oldest running member and adds a new member in its place.
fn replace(members: &mut Vec<Member>, cluster: &Cluster, number: usize) {
    let mut old = members.remove(0);
    old.kill();
    let url = members[0].client_url();
    let id = eventually("the members are listed", || {
        let list = try_ctl(&url, "member list").ok()?;
        let line = list.lines().find(|line| line.contains(&old.peer_url()))?;
        line.split(',').next().map(str::to_owned)
    });
    eventually("the dead member is removed", || try_ctl(&url, &format!("member remove {id}")).ok());
    let (name, ports) = (format!("m{number}"), Ports::free());
    let add = format!("member add {name} --peer-urls={}", ports.peer_url());
    eventually("a new member is added", || try_ctl(&url, &add).ok());
    let mut new = Member::new(&old.binary, cluster.directory(), &name, ports);
    new.initial_cluster = initial_cluster(members.iter().chain([&new]));
    (new.existing, new.flags) = (true, old.flags.clone());
    new.start().unwrap();
    members.push(new);
}

#[test]
fn clients_of_proxies_do_not_notice_that_all_members_are_replaced() {
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut cluster = Side::Cairn.start_on(&ports, &["--enable-v2=true"]);
    let endpoints: Vec<String> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.client)).collect();
    let endpoints = endpoints.join(",");
    let free = || format!("127.0.0.1:{}", free_port());
    let (grpc, gateway, http) = (free(), free(), free());
    let peers = &cluster.members[0].initial_cluster;
    let _proxies = [
        ("grpc", format!("grpc-proxy start --endpoints={endpoints} --listen-addr={grpc}")),
        ("gateway", format!("gateway start --endpoints={endpoints} --listen-addr={gateway}")),
        (
            "http",
            format!("--name=http --proxy=on --listen-client-urls=http://{http} --initial-cluster={peers}"),
        ),
    ]
    .map(|(name, line)| Side::Cairn.spawn(cluster.directory(), name, &line));

    let (done, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let clients = [("grpc", grpc), ("gateway", gateway), ("http", http)].map(|(kind, address)| {
        let (done, written, url) = (done.clone(), written.clone(), format!("http://{address}"));
        // Each client has its own runtime, because the futures of async closures are not `Send`.
        std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let endpoint = grpc::endpoint(&url);
                let channel = endpoint.connect_timeout(Duration::from_secs(2)).connect_lazy();
                let mut number = 0;
                while !done.load(Relaxed) {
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
    let mut members = std::mem::take(&mut cluster.members);
    for number in 3..6 {
        let before = written.load(Relaxed);
        eventually("the clients make progress", || (written.load(Relaxed) > before + 30).then_some(()));
        replace(&mut members, &cluster, number);
    }
    let before = written.load(Relaxed);
    eventually("the clients make progress", || (written.load(Relaxed) > before + 30).then_some(()));
    done.store(true, Relaxed);
    for client in clients {
        let number = client.join().expect("the client saw no error");
        assert!(number > 10, "a client made almost no progress: {number}");
    }
    assert_eq!(ctl(&members[0].client_url(), "member list").matches(", started, ").count(), 3);
}
