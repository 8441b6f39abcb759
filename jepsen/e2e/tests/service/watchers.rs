//! Many clients of a gRPC proxy that ask the same cost the member one.

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::process::{Cluster, Ports, Program, Side, http_get};
use pb::kv_client::KvClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::run::eventually;

const STREAMS: usize = 20;
const WATCHERS: usize = 50;

fn metric(port: u16, name: &str) -> f64 {
    let page = http_get(port, "/metrics").expect("it listens");
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.trim().parse().ok()).unwrap_or_else(|| panic!("{name} is missing"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_watchers_of_one_key_cost_the_member_one() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let port = Ports::free().client;
    let (address, endpoint) = (format!("127.0.0.1:{port}"), cluster.client_url(0));
    let args = ["grpc-proxy", "start", "--endpoints", &endpoint, "--listen-addr", &address];
    let mut proxy = Program::start(&Side::Ours.binary(), cluster.folder(), "proxy", &args);
    proxy.await_healthy(port);
    let url = format!("http://{address}");
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let (ask, requests) = mpsc::unbounded_channel();
        for _ in 0..WATCHERS {
            let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
            ask.send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).unwrap();
        }
        let mut client = WatchClient::connect(url.clone()).await.unwrap();
        let mut responses = client.watch(UnboundedReceiverStream::new(requests)).await.unwrap().into_inner();
        for _ in 0..WATCHERS {
            assert!(responses.message().await.unwrap().unwrap().created);
        }
        streams.push((ask, responses));
    }
    let member = endpoint.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap();
    // The member publishes its counts now and then.
    eventually("the member has a watcher", || {
        (metric(member, "etcd_debugging_mvcc_watcher_total") > 0.0).then_some(())
    });
    assert_eq!(metric(member, "etcd_debugging_mvcc_watcher_total"), 1.0);
    assert_eq!(metric(port, "etcd_grpc_proxy_watchers_coalescing_total"), (STREAMS * WATCHERS - 1) as f64);
    let mut kv = KvClient::connect(url).await.unwrap();
    for value in ["1", "2"] {
        let put = pb::PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
        kv.put(put).await.unwrap();
    }
    for (_, responses) in &mut streams {
        let mut events = 0;
        while events < 2 * WATCHERS {
            events += responses.message().await.unwrap().unwrap().events.len();
        }
        assert_eq!(events, 2 * WATCHERS);
    }
    drop(streams);
    eventually("the member's watcher ends", || {
        (metric(member, "etcd_debugging_mvcc_watcher_total") == 0.0).then_some(())
    });
}
