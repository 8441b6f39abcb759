//! Watchers that keep up survive large commands and compactions, and idle ones cost nothing.

use super::*;
use crate::api::DeleteRangeRequest;
use crate::work;

const KEYS: usize = 30;

/// Returns a member whose keys below `k/` are too many for the event loop to delete.
fn with_keys(revision_rows_max: usize) -> (TestCluster, MemberId) {
    let small: fn(&mut Config) = |config| (config.apply_rows_max, config.watch.revision_rows_max) = (5, 10);
    let (mut cluster, id) = TestCluster::single(if revision_rows_max < KEYS {
        small
    } else {
        |config| config.apply_rows_max = 5
    });
    (0..KEYS).for_each(|number| drop(cluster.put(id, &format!("k/{number:02}"), "v").unwrap()));
    (cluster, id)
}

fn watch(cluster: &mut TestCluster, id: MemberId, stream: u64, key: &str, range_end: &str) {
    let (key, range_end, watch_id) = (key.to_owned().into(), range_end.to_owned().into(), stream as i64);
    let request = WatchCreateRequest { key, range_end, watch_id, prev_kv: true, ..Default::default() };
    cluster.input(id, Input::WatchOpen { stream });
    cluster.input(id, Input::WatchCreate { stream, caller: Caller::Anonymous, request });
}

/// Commits a deletion of all keys, a put, and a compaction of both, before the member has applied any of them.
fn delete_and_compact(cluster: &mut TestCluster, id: MemberId) {
    let revision = cluster.member(id).node.status().revision + 2;
    let deletion = DeleteRangeRequest { key: "k/".into(), range_end: "k0".into(), prev_kv: false };
    cluster.stall(id, Task::Background);
    for request in
        [Request::DeleteRange(deletion), put("k/99", "v"), Request::Compact { revision, physical: false }]
    {
        cluster.send(id, request);
    }
    cluster.resume(id);
    cluster.run(Duration::from_millis(10));
    assert_eq!(cluster.member(id).node.status().compact_revision, revision);
}

/// Returns the number of a watcher's events with a previous value, and without one.
fn received(cluster: &TestCluster, watch_id: i64) -> (usize, usize) {
    let responses = cluster.watch_responses.iter().filter(|response| response.watch_id == watch_id);
    let events = responses.flat_map(|response| response.events.iter());
    let complete = events.clone().filter(|event| event.prev_kv.is_some()).count();
    (complete, events.count() - complete)
}

#[test]
fn a_compaction_right_after_a_large_command_cancels_no_watcher() {
    for revision_rows_max in [10, 4000] {
        let (mut cluster, id) = with_keys(revision_rows_max);
        let ranges =
            [("k/", "k0"), ("k/07", ""), ("k/25", "k/3"), ("k/071", ""), ("k/071", "k/08"), ("z", "\0")];
        for (stream, (key, range_end)) in (1..).zip(ranges) {
            watch(&mut cluster, id, stream, key, range_end);
        }
        delete_and_compact(&mut cluster, id);

        let counts = [1, 2, 3, 4, 5, 6].map(|watch_id| received(&cluster, watch_id));
        assert_eq!(counts, [(KEYS, 1), (1, 0), (5, 0), (0, 0), (0, 0), (0, 0)]);
        assert!(cluster.watch_responses.iter().all(|response| !response.canceled));
    }
}

#[test]
fn a_watcher_that_is_created_while_the_events_of_a_large_command_are_built_gets_them() {
    let (mut cluster, id) = with_keys(10);
    watch(&mut cluster, id, 1, "k/07", "");
    cluster.stall(id, Task::Background);
    let deletion = DeleteRangeRequest { key: "k/".into(), range_end: "k0".into(), prev_kv: false };
    cluster.send(id, Request::DeleteRange(deletion));
    let applied = cluster.member(id).delayed.remove(0);
    cluster.input(id, applied);
    watch(&mut cluster, id, 2, "k/", "k0");

    cluster.resume(id);
    cluster.run(Duration::from_millis(10));
    assert_eq!([1, 2].map(|watch_id| received(&cluster, watch_id)), [(1, 0), (KEYS, 0)]);
}

#[test]
fn idle_streams_add_almost_no_work_to_a_large_command_and_a_compaction() {
    let [few, many] = [20, 5000].map(|streams| {
        let (mut cluster, id) = with_keys(10);
        for stream in 1..=streams {
            let key = format!("{}/{stream}", if stream % 4 < 2 { "a" } else { "z" });
            watch(
                &mut cluster,
                id,
                stream,
                &key,
                &if stream % 2 == 0 { format!("{key}/") } else { String::new() },
            );
        }
        let before = work::done();
        delete_and_compact(&mut cluster, id);
        assert_eq!(cluster.member(id).node.status().watchers as u64, streams);
        work::done() - before
    });
    assert!(many < few + 500, "{many} units beside many streams, and {few} beside few");
}
