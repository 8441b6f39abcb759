//! The target cluster of a migration: rejection of clients, catch-up by snapshot, and the start of lease
//! timers.

use super::*;
use crate::api::{MigrationOp, MigrationRequest, SourceChange};

use crate::types::KeyValue;

fn change(op: MigrationOp) -> Request {
    Request::Migrate(MigrationRequest::Change(op))
}

fn copy(revision: i64) -> Request {
    let kv = KeyValue {
        key: format!("k{revision}").into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        value: "v".into(),
        lease: 5,
    };
    let after = if revision == 2 { Revision::default() } else { Revision::new(revision - 1, 0) };
    let changes = vec![SourceChange { sub: 0, deleted: false, kv }];
    change(MigrationOp::Copy { after, changes, revision, compacted: -1 })
}

#[test]
fn a_target_refuses_clients_on_every_member_and_keeps_leases_until_it_opens() {
    let mut cluster = TestCluster::new(3, |config| {
        config.catchup_entries = 1;
        config.snapshot_count = 1;
    });
    cluster.run(Duration::from_secs(6));
    let ids = cluster.ids();
    cluster.announce_features();
    let (leader, behind) = (cluster.leader().unwrap(), cluster.follower());
    assert_eq!(cluster.call(leader, copy(2)), Err(Error::NoMigration));
    assert!(!cluster.members[&leader].node.feature_enabled(Feature::Migration), "a refusal leaves no trace");
    cluster.input(behind, Input::WatchOpen { stream: 1 });
    let watch = |start_revision| {
        let (key, range_end) = ("k".into(), "l".into());
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        Input::WatchCreate { stream: 1, caller: Caller::Anonymous, request }
    };
    cluster.input(behind, watch(0));
    cluster.call(behind, change(MigrationOp::Begin { source: 9 })).unwrap();

    cluster.faults.isolated.insert(behind);
    for revision in 2..100 {
        cluster.call(leader, copy(revision)).unwrap();
    }
    cluster.call(leader, change(MigrationOp::Leases { first: true, leases: vec![(5, 10)] })).unwrap();
    cluster.faults.isolated.clear();
    cluster.run(Duration::from_secs(30));
    assert!(cluster.installed_snapshot(behind));
    cluster.restart(leader);
    cluster.run(Duration::from_secs(30));
    for &id in &ids {
        assert_eq!(cluster.call(id, get("k2")), Err(Error::Migrating));
        assert_eq!(cluster.put(id, "k2", "x").unwrap_err(), Error::Migrating);
    }
    let ended = cluster.watch_responses.iter().filter(|response| response.canceled).count();
    assert_eq!(ended, 1, "the existing watcher is canceled");

    cluster.call(behind, change(MigrationOp::Open { revision: 99, auth: None })).unwrap();
    cluster.run(Duration::from_secs(7));
    for &id in &ids {
        let Ok(ResponseBody::Range(found)) = cluster.call(id, get("k2")) else {
            panic!("the target is open")
        };
        assert_eq!(found.kvs.len(), 1, "the lease starts with its full TTL");
    }
    cluster.watch_responses.clear();
    cluster.input(behind, watch(50));
    cluster.run(Duration::from_secs(10));
    let Ok(ResponseBody::Range(found)) = cluster.call(leader, get("k2")) else {
        panic!("the target is open")
    };
    assert!(found.kvs.is_empty(), "the lease expires on time");
    let events: usize = cluster.watch_responses.iter().map(|response| response.events.len()).sum();
    assert_eq!(events, 50 + 98, "the history from revision 50, and the deletion of all keys");
}
