//! The turns of small requests cost the same in a large store, and beside many idle clients. Each member also has a
//! watcher that does not read, and that a compaction has passed.

use super::*;
use crate::api::{Compare, CompareResult, CompareTarget, DeleteRangeRequest};
use crate::work;

const UNREAD: u64 = 0;
const NEW_STREAM: u64 = u64::MAX;

fn watch(cluster: &mut TestCluster, id: MemberId, stream: u64, request: WatchCreateRequest) {
    cluster.input(id, Input::WatchOpen { stream });
    cluster.input(id, Input::WatchCreate { stream, caller: Caller::Anonymous, request });
}

fn on(key: String, range_end: String) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..WatchCreateRequest::default() }
}

fn put_op(number: u64) -> RequestOp {
    RequestOp::Put(PutRequest {
        key: format!("k/{number:05}").into(),
        value: "v".into(),
        ..PutRequest::default()
    })
}

fn fill(cluster: &mut TestCluster, id: MemberId, keys: u64) {
    for first in (0..keys).step_by(50) {
        let success = (first..first + 50).map(put_op).collect();
        cluster.call(id, Request::Txn(TxnRequest { success, ..TxnRequest::default() })).unwrap();
    }
}

/// Returns a member at rest, and its compact revision. Each idle client has a lease and a watch stream.
fn member(keys: u64, clients: u64) -> (TestCluster, MemberId, i64) {
    let (mut cluster, id) = TestCluster::single(|config| config.watch.stream_credit = 2);
    cluster.faults.unread_streams.insert(UNREAD);
    watch(&mut cluster, id, UNREAD, on("k/".into(), "k0".into()));
    for client in 1..=clients {
        let range_end = if client % 2 == 0 { format!("idle/{client}0") } else { String::new() };
        watch(&mut cluster, id, client, on(format!("idle/{client}/"), range_end));
        cluster.call(id, Request::LeaseGrant { id: client as i64, ttl: 3600 }).unwrap();
    }
    fill(&mut cluster, id, keys);
    let revision = cluster.member(id).node.status().revision;
    cluster.call(id, Request::Compact { revision, physical: true }).unwrap();
    fill(&mut cluster, id, keys);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.member(id).node.status().slow_watchers, 1);
    (cluster, id, revision)
}

/// Returns the counted work of each kind of turn.
fn costs(keys: u64, clients: u64) -> Vec<(&'static str, u64)> {
    let (mut cluster, id, compacted) = member(keys, clients);
    let page = RangeRequest { key: "k/".into(), range_end: "k/00020".into(), ..RangeRequest::default() };
    let (result, target) = (CompareResult::Greater, CompareTarget::Mod(0));
    let compare = vec![Compare { key: "k/00003".into(), range_end: Bytes::new(), result, target }];
    let requests = [
        ("a get", get("k/00001")),
        ("a short list", Request::Range(page.clone())),
        ("an old short list", Request::Range(RangeRequest { revision: compacted, ..page })),
        ("a put", put("k/00002", "v")),
        ("an update", Request::Txn(TxnRequest { compare, success: vec![put_op(3)], failure: Vec::new() })),
        (
            "a deletion",
            Request::DeleteRange(DeleteRangeRequest { key: "k/00004".into(), ..Default::default() }),
        ),
        ("a renewal", Request::LeaseKeepAlive { id: 1 }),
        ("a grant", Request::LeaseGrant { id: i64::MAX, ttl: 60 }),
        ("a revocation", Request::LeaseRevoke { id: 2 }),
        ("a status", Request::Status),
    ];
    let mut costs = Vec::new();
    let mut measure = |name, turn: &mut dyn FnMut(&mut TestCluster)| {
        let before = work::done();
        turn(&mut cluster);
        costs.push((name, work::done() - before));
    };
    for (name, request) in requests {
        measure(name, &mut |cluster| drop(cluster.call(id, request.clone()).unwrap()));
    }
    let resumed = WatchCreateRequest { start_revision: compacted + 1, ..on("k/00005".into(), String::new()) };
    measure("a resumed watcher", &mut |cluster| {
        watch(cluster, id, NEW_STREAM, resumed.clone());
        cluster.run(Duration::from_millis(10));
        assert_eq!(cluster.watch_responses.last().unwrap().events.len(), 1);
    });
    measure("a closed stream", &mut |cluster| cluster.input(id, Input::WatchClose { stream: NEW_STREAM }));
    measure("an idle second", &mut |cluster| cluster.run(Duration::from_secs(1)));
    costs
}

#[test]
fn a_small_turn_costs_the_same_beside_ten_times_the_keys_or_the_clients() {
    let base = costs(300, 100);
    for (keys, clients) in [(3000, 100), (300, 1000)] {
        for ((name, small), (_, large)) in base.iter().zip(costs(keys, clients)) {
            // The bound allows half as much again, for deeper trees.
            assert!(
                2 * large <= 3 * small,
                "{name} costs {small} units, and {large} beside {keys} keys and {clients} clients"
            );
        }
    }
}
