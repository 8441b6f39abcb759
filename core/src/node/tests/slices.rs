//! Large operations do not block the event loop, and their responses are the same as if they did.

use super::*;
use crate::api::DeleteRangeRequest;

fn delete(prefix: &str) -> Request {
    let (key, range_end) = (Bytes::from(format!("{prefix}/")), Bytes::from(format!("{prefix}0")));
    Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

/// Counts a member's keys under `k/` with a serializable read.
fn count(cluster: &mut TestCluster, id: MemberId) -> i64 {
    let range = RangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        count_only: true,
        serializable: true,
        ..RangeRequest::default()
    };
    let ResponseBody::Range(range) = cluster.call(id, Request::Range(range)).unwrap() else { panic!() };
    range.count
}

#[test]
fn a_deletion_of_many_keys_is_atomic_while_other_work_continues() {
    let (mut cluster, id) = TestCluster::single(|config| {
        config.apply_rows_max = 10;
        config.watch.revision_rows_max = 20;
        config.flush_entries_max = 30;
    });
    for i in 0..50 {
        cluster.put(id, &format!("k/{i:02}"), "v").unwrap();
    }
    let request = WatchCreateRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    cluster.input(id, Input::WatchOpen { stream: 1 });
    cluster.input(id, Input::WatchCreate { stream: 1, caller: Caller::Anonymous, request });
    cluster.stall(id, Task::Background);
    let deletion = cluster.send(id, delete("k"));
    let later = cluster.send(id, put("k/new", "v"));
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.member(id).delayed.len(), 1, "another thread applies the deletion");
    assert!(!cluster.replies.contains_key(&deletion) && !cluster.replies.contains_key(&later));
    assert_eq!(count(&mut cluster, id), 50);
    let flushed = crate::mvcc::Store::open(cluster.members[&id].backend.clone()).unwrap();
    assert!(flushed.revision() <= 51, "no part of the deletion was flushed");

    cluster.resume(id);
    cluster.run(Duration::from_secs(1));
    let Ok(Response { body: ResponseBody::DeleteRange(deleted), .. }) = &cluster.replies[&deletion] else {
        panic!()
    };
    assert_eq!(deleted.deleted, 50);
    assert_eq!(count(&mut cluster, id), 1);
    let sizes: Vec<usize> =
        cluster.watch_responses.iter().map(|response| response.events.len()).filter(|len| *len > 0).collect();
    assert_eq!(sizes, [50, 1], "one revision is one response");
    let events = cluster.watch_responses.iter().flat_map(|response| response.events.iter());
    assert!(events.take(50).all(|event| event.prev_kv.is_some()));
    cluster.restart(id);
    cluster.run(Duration::from_millis(50));
    assert_eq!(count(&mut cluster, id), 1);
}

#[test]
fn all_members_apply_large_commands_identically() {
    let mut cluster = TestCluster::new(3, |config| config.apply_rows_max = 5);
    cluster.run(Duration::from_secs(4));
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.call(leader, Request::LeaseGrant { id: 7, ttl: 5 }).unwrap();
    for i in 0..20 {
        let request = PutRequest { key: format!("k/{i}").into(), lease: 7, ..PutRequest::default() };
        cluster.call(follower, Request::Put(request)).unwrap();
        cluster.put(leader, &format!("other/{i}"), "v").unwrap();
    }
    // The lease expires and its keys are deleted.
    cluster.run(Duration::from_secs(10));
    assert_eq!((count(&mut cluster, leader), count(&mut cluster, follower)), (0, 0));
    cluster.call(follower, delete("other")).unwrap();
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.hashes().len(), 1);
    assert_eq!(cluster.value(leader, "other/7"), None);
}

#[test]
fn many_committed_entries_are_applied_in_slices() {
    let (mut cluster, id) = TestCluster::single(|config| config.slice_work_max = 1000);
    let before = cluster.members[&id].node.status().applied;
    let now = cluster.now;
    for number in 0..500 {
        cluster.enqueue(id, Caller::Anonymous, put(&format!("k/{number}"), "v"), None);
    }
    cluster.drain(id);
    let node = &cluster.members[&id].node;
    assert!(node.status().applied < before + 100, "{} at once", node.status().applied - before);
    assert!(node.next_wakeup().is_some_and(|wakeup| wakeup.at <= now), "the next slice is due immediately");
    for _ in 0..500 {
        cluster.input(id, Input::Wakeup);
    }
    assert_eq!(cluster.members[&id].node.status().applied, before + 500);
    assert_eq!(count(&mut cluster, id), 500);
}

#[test]
fn watchers_catch_up_by_one_slice_per_drain() {
    let (mut cluster, id) = TestCluster::single(|config| config.watch.catch_up_rows_max = 10);
    for i in 0..300 {
        cluster.put(id, &format!("k/{i}"), "v").unwrap();
    }
    let now = cluster.now;
    let node = &mut cluster.member(id).node;
    let request = WatchCreateRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        start_revision: 2,
        ..WatchCreateRequest::default()
    };
    for stream in 1..=20 {
        node.handle(now, Input::WatchOpen { stream });
        node.handle(now, Input::WatchCreate { stream, caller: Caller::Anonymous, request: request.clone() });
    }
    let (mut events, mut drains) = (0, 0);
    while events < 20 * 300 {
        let before = events;
        while let Some(output) = node.poll() {
            if let Output::Watch { batch, .. } = output {
                events += batch.response.events.len();
            }
        }
        assert!(events - before <= 20 * 10, "{} events in one drain", events - before);
        assert!(node.next_wakeup().is_some_and(|wakeup| wakeup.at <= now) || events == 20 * 300);
        drains += 1;
        node.handle(now, Input::Wakeup);
    }
    assert!(drains <= 40, "the streams share windows: {drains} drains");
}

#[test]
fn unflushed_writes_are_bounded_during_a_defragmentation() {
    let (mut cluster, id) = TestCluster::single(|config| config.flush_entries_max = 20);
    cluster.put(id, "a", "0").unwrap();
    cluster.stall(id, Task::Background);
    cluster.send(id, Request::Defragment);
    cluster.run(Duration::from_secs(1));
    for i in 0..2000 {
        cluster.put(id, &format!("k/{i}"), "v").unwrap();
        let pending = cluster.members[&id].node.replica.state.store().pending();
        assert!(pending.entries < 200, "{pending:?}");
    }
}

#[test]
fn the_only_voter_serves_a_read_immediately_unless_committed_entries_are_unapplied() {
    let (mut cluster, id) = TestCluster::single(|config| config.apply_rows_max = 10);
    for i in 0..20 {
        cluster.put(id, &format!("k/{i:02}"), "v").unwrap();
    }
    let read = cluster.enqueue(id, Caller::Anonymous, get("k/00"), None);
    let output = cluster.member(id).node.outbox.take_output();
    assert!(matches!(output, Some(Output::Reply { id, result: Ok(_) }) if id == read));

    cluster.stall(id, Task::Background);
    cluster.send(id, delete("k"));
    let read = cluster.send(id, get("k/00"));
    assert!(!cluster.replies.contains_key(&read), "the deletion is committed and not applied");
    cluster.resume(id);
    let response = &cluster.replies[&read].as_ref().unwrap().body;
    assert!(matches!(response, ResponseBody::Range(range) if range.count == 0), "{response:?}");
}
