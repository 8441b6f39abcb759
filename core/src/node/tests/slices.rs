//! Long work leaves the event loop free, and nobody can tell from the answers.

use super::*;
use crate::api::DeleteRangeRequest;

fn delete(prefix: &str) -> Request {
    let (key, range_end) = (Bytes::from(format!("{prefix}/")), Bytes::from(format!("{prefix}0")));
    Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

/// What a member has under `k/`, without asking the leader.
fn count(world: &mut World, id: u64) -> i64 {
    let range = RangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        count_only: true,
        serializable: true,
        ..RangeRequest::default()
    };
    let ResponseBody::Range(range) = world.call(id, Request::Range(range)).unwrap() else { panic!() };
    range.count
}

fn single(configure: fn(&mut Config)) -> (World, u64) {
    let mut world = World::new(1, configure);
    world.run(Duration::from_millis(50));
    let id = world.leader().unwrap();
    (world, id)
}

#[test]
fn a_deletion_of_many_keys_is_atomic_though_other_work_goes_on() {
    let (mut world, id) = single(|config| {
        config.apply_rows_max = 10;
        config.watch.revision_rows_max = 20;
        config.flush_entries_max = 30;
    });
    for i in 0..50 {
        world.put(id, &format!("k/{i:02}"), "v").unwrap();
    }
    let request = WatchCreateRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    world.input(id, Input::WatchOpen { stream: 1 });
    world.input(id, Input::WatchCreate { stream: 1, caller: Caller::Anonymous, request });
    world.held = Some(Vec::new());
    let deletion = world.ask(id, delete("k"));
    let later = world.ask(id, put("k/new", "v"));
    world.run(Duration::from_secs(2));
    assert_eq!(world.held.as_ref().map(Vec::len), Some(1), "another thread applies it");
    assert!(!world.replies.contains_key(&(id, deletion)) && !world.replies.contains_key(&(id, later)));
    assert_eq!(count(&mut world, id), 50);
    let flushed = crate::mvcc::Store::open(world.members[&id].backend.clone()).unwrap();
    assert!(flushed.revision() <= 51, "no part of it was flushed");

    for input in world.held.take().unwrap() {
        world.input(id, input);
    }
    world.run(Duration::from_secs(1));
    let Ok(Response { body: ResponseBody::DeleteRange(deleted), .. }) = &world.replies[&(id, deletion)]
    else {
        panic!()
    };
    assert_eq!(deleted.deleted, 50);
    assert_eq!(count(&mut world, id), 1);
    let sizes: Vec<usize> =
        world.watch.iter().map(|(.., response)| response.events.len()).filter(|len| *len > 0).collect();
    assert_eq!(sizes, [50, 1], "one revision is one response");
    let events = world.watch.iter().flat_map(|(.., response)| response.events.iter());
    assert!(events.take(50).all(|event| event.prev_kv.is_some()));
    world.restart(id);
    world.run(Duration::from_millis(50));
    assert_eq!(count(&mut world, id), 1);
}

#[test]
fn all_members_apply_long_commands_alike() {
    let mut world = World::new(3, |config| config.apply_rows_max = 5);
    world.run(Duration::from_secs(4));
    let (leader, follower) = (world.leader().unwrap(), world.follower());
    world.call(leader, Request::LeaseGrant { id: 7, ttl: 5 }).unwrap();
    for i in 0..20 {
        let request = PutRequest { key: format!("k/{i}").into(), lease: 7, ..PutRequest::default() };
        world.call(follower, Request::Put(request)).unwrap();
        world.put(leader, &format!("other/{i}"), "v").unwrap();
    }
    // The lease ends with its keys.
    world.run(Duration::from_secs(10));
    assert_eq!((count(&mut world, leader), count(&mut world, follower)), (0, 0));
    world.call(follower, delete("other")).unwrap();
    world.run(Duration::from_secs(1));
    assert_eq!(world.hashes().len(), 1);
    assert_eq!(world.value(leader, "other/7"), None);
}

#[test]
fn many_committed_entries_are_applied_in_slices() {
    let (mut world, id) = single(|config| config.slice_work_max = 1000);
    let before = world.members[&id].node.status().applied;
    let now = world.now;
    for number in 0..500 {
        let request = put(&format!("k/{number}"), "v");
        let node = &mut world.members.get_mut(&id).unwrap().node;
        node.handle(
            now,
            Input::Request { id: 1_000_000 + number, caller: Caller::Anonymous, request, timeout: None },
        );
    }
    world.drain(id);
    let node = &world.members[&id].node;
    assert!(node.status().applied < before + 100, "{} at once", node.status().applied - before);
    assert!(node.next_wakeup().is_some_and(|wakeup| wakeup.at <= now), "it goes on at once");
    for _ in 0..500 {
        world.input(id, Input::Wakeup);
    }
    assert_eq!(world.members[&id].node.status().applied, before + 500);
    assert_eq!(count(&mut world, id), 500);
}

#[test]
fn watchers_catch_up_by_one_slice_a_drain() {
    let (mut world, id) = single(|config| config.watch.catch_up_rows_max = 10);
    for i in 0..300 {
        world.put(id, &format!("k/{i}"), "v").unwrap();
    }
    let now = world.now;
    let node = &mut world.members.get_mut(&id).unwrap().node;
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
fn what_is_written_during_a_defragmentation_is_bounded() {
    let (mut world, id) = single(|config| config.flush_entries_max = 20);
    world.put(id, "a", "0").unwrap();
    world.held = Some(Vec::new());
    world.ask(id, Request::Defragment);
    world.run(Duration::from_secs(1));
    for i in 0..2000 {
        world.put(id, &format!("k/{i}"), "v").unwrap();
        let pending = world.members[&id].node.state.store().pending();
        assert!(pending.entries < 200, "{pending:?}");
    }
}

#[test]
fn the_only_voter_answers_a_read_at_once_unless_committed_entries_wait() {
    let (mut world, id) = single(|config| config.apply_rows_max = 10);
    for i in 0..20 {
        world.put(id, &format!("k/{i:02}"), "v").unwrap();
    }
    let get = Request::Range(RangeRequest { key: "k/00".into(), ..RangeRequest::default() });
    let node = &mut world.members.get_mut(&id).unwrap().node;
    node.handle(
        world.now,
        Input::Request { id: 1000, caller: Caller::Anonymous, request: get.clone(), timeout: None },
    );
    assert!(matches!(node.outputs.front(), Some(Output::Reply { id: 1000, result: Ok(_) })));

    world.held = Some(Vec::new());
    world.ask(id, delete("k"));
    let read = world.ask(id, get);
    assert!(!world.replies.contains_key(&(id, read)), "the deletion is committed and not applied");
    for input in world.held.take().unwrap() {
        world.input(id, input);
    }
    let answer = &world.replies[&(id, read)].as_ref().unwrap().body;
    assert!(matches!(answer, ResponseBody::Range(range) if range.count == 0), "{answer:?}");
}
