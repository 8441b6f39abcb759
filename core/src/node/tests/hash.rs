//! `HashKV` at the revision of the last compaction.

use super::*;
use crate::api::DeleteRangeRequest;

/// A member whose only key was deleted at revision 5 and written again at 6.
fn with_deletion() -> (World, u64) {
    let mut world = World::new(1, |_| {});
    world.run(Duration::from_millis(50));
    let id = world.leader().unwrap();
    for value in ["1", "2", "3"] {
        world.put(id, "k", value).unwrap();
    }
    let delete = DeleteRangeRequest { key: "k".into(), range_end: Bytes::new(), prev_kv: false };
    world.call(id, Request::DeleteRange(delete)).unwrap();
    world.put(id, "k", "4").unwrap();
    (world, id)
}

/// The numbers are those of etcd 3.7.4.
#[test]
fn a_compaction_keeps_the_hash_of_its_revision_until_a_restart() {
    let (mut world, id) = with_deletion();
    let request = Request::HashKv { revision: 5 };
    let before = ResponseBody::HashKv { hash: 3_479_415_555, compact_revision: -1, hash_revision: 5 };
    let stored = ResponseBody::HashKv { hash: 1_084_519_789, compact_revision: 5, hash_revision: 5 };
    assert_eq!(world.call(id, request.clone()), Ok(before.clone()));
    world.call(id, Request::Compact { revision: 5, physical: true }).unwrap();
    assert_eq!(world.call(id, request.clone()), Ok(before));

    world.input(
        id,
        Input::Request { id: 1000, caller: Caller::Internal, request: request.clone(), timeout: None },
    );
    assert_eq!(world.replies.remove(&(id, 1000)).unwrap().unwrap().body, stored, "as a peer sees it");
    world.restart(id);
    assert_eq!(world.call(id, request), Ok(stored));
}

#[test]
fn a_request_waits_for_the_hash_of_the_last_of_many_compactions() {
    let (mut world, id) = with_deletion();
    let request = Request::HashKv { revision: 6 };
    let compact = |revision| Request::Compact { revision, physical: false };
    let (mut other, other_id) = with_deletion();
    other.call(other_id, compact(4)).unwrap();
    let before = other.call(other_id, request.clone()).unwrap();

    world.held = Some(Vec::new());
    for revision in [2, 3, 4, 6] {
        world.call(id, compact(revision)).unwrap();
    }
    let asked = world.ask(id, request);
    let held = world.held.take().unwrap();
    let (jobs, storage): (Vec<_>, Vec<_>) =
        held.into_iter().partition(|input| matches!(input, Input::JobDone { .. }));
    assert_eq!(jobs.len(), 1);
    for input in storage.into_iter().chain(jobs) {
        assert!(!world.replies.contains_key(&(id, asked)));
        world.input(id, input);
    }
    assert_eq!(world.replies.remove(&(id, asked)).unwrap().unwrap().body, before);
}
