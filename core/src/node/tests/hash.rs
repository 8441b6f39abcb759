//! `Hash`, and `HashKV` at the revision of the last compaction.

use super::*;
use crate::api::DeleteRangeRequest;

/// Returns a single member whose only key was deleted at revision 5 and written again at revision 6.
fn with_deletion() -> (TestCluster, MemberId) {
    let (mut cluster, id) = TestCluster::single(|_| {});
    for value in ["1", "2", "3"] {
        cluster.put(id, "k", value).unwrap();
    }
    let delete = DeleteRangeRequest { key: "k".into(), range_end: Bytes::new(), prev_kv: false };
    cluster.call(id, Request::DeleteRange(delete)).unwrap();
    cluster.put(id, "k", "4").unwrap();
    (cluster, id)
}

/// The expected hashes come from etcd 3.7.4.
#[test]
fn a_compaction_keeps_the_hash_of_its_revision_until_a_restart() {
    let (mut cluster, id) = with_deletion();
    let request = Request::HashKv { revision: 5 };
    let before = ResponseBody::HashKv { hash: 3_479_415_555, compact_revision: -1, hash_revision: 5 };
    let stored = ResponseBody::HashKv { hash: 1_084_519_789, compact_revision: 5, hash_revision: 5 };
    assert_eq!(cluster.call(id, request.clone()), Ok(before.clone()));
    cluster.call(id, Request::Compact { revision: 5, physical: true }).unwrap();
    assert_eq!(cluster.call(id, request.clone()), Ok(before));

    assert_eq!(
        cluster.call_as(id, &Caller::Internal, request.clone()),
        Ok(stored.clone()),
        "a peer's request"
    );
    cluster.restart(id);
    assert_eq!(cluster.call(id, request), Ok(stored));
}

#[test]
fn a_request_waits_for_the_hash_of_the_last_of_many_compactions() {
    let (mut cluster, id) = with_deletion();
    let request = Request::HashKv { revision: 6 };
    let compact = |revision| Request::Compact { revision, physical: false };
    let (mut other, other_id) = with_deletion();
    other.call(other_id, compact(4)).unwrap();
    let before = other.call(other_id, request.clone()).unwrap();

    cluster.stall(id, Task::Background);
    for revision in [2, 3, 4, 6] {
        cluster.call(id, compact(revision)).unwrap();
    }
    let pending = cluster.send(id, request);
    cluster.member(id).stalled.clear();
    let held = std::mem::take(&mut cluster.member(id).delayed);
    let (jobs, storage): (Vec<_>, Vec<_>) =
        held.into_iter().partition(|input| matches!(input, Input::JobDone { .. }));
    assert_eq!(jobs.len(), 1);
    for input in storage.into_iter().chain(jobs) {
        assert!(!cluster.replies.contains_key(&pending));
        cluster.input(id, input);
    }
    assert_eq!(cluster.take_reply(pending).unwrap().unwrap(), before);
}

#[test]
fn the_hash_changes_with_writes_but_not_with_restarts_or_checkpoints() {
    let (mut cluster, id) = with_deletion();
    let hash = |cluster: &mut TestCluster| cluster.call(id, Request::Hash).unwrap();
    let without_lease = hash(&mut cluster);
    cluster.call(id, Request::LeaseGrant { id: 7, ttl: 1000 }).unwrap();
    let before = hash(&mut cluster);
    assert_ne!(before, without_lease);
    cluster.restart(id);
    cluster.run(Duration::from_secs(5));
    let applied = cluster.member(id).node.progress().applied;
    cluster.run(Duration::from_secs(700));
    assert!(cluster.member(id).node.progress().applied > applied, "the lease has a checkpoint");
    assert_eq!(hash(&mut cluster), before);
    cluster.put(id, "k", "5").unwrap();
    assert_ne!(hash(&mut cluster), before);
}
