//! Watchers whose history or previous values are not in memory.

use super::*;
use crate::types::Event;
use crate::watch::Positions;

fn watcher(stream: u64, start_revision: i64) -> Input {
    let (key, range_end) = ("k/".into(), "k0".into());
    let request = WatchCreateRequest { key, range_end, prev_kv: true, start_revision, ..Default::default() };
    Input::WatchCreate { stream, caller: Caller::Anonymous, request }
}

/// Returns the events that the watchers have received.
fn events(cluster: &TestCluster) -> Vec<Event> {
    cluster.watch_responses.iter().flat_map(|response| response.events.iter().cloned()).collect()
}

fn compact(cluster: &mut TestCluster, id: MemberId) {
    cluster.put(id, "z", "w").unwrap();
    let revision = cluster.member(id).node.status().revision;
    cluster.call(id, Request::Compact { revision, physical: false }).unwrap();
}

/// Opens a stream with a watcher of `prev_kv` for each range of keys.
fn watch_ranges(cluster: &mut TestCluster, id: MemberId, stream: u64, ranges: &[(usize, usize)]) {
    cluster.input(id, Input::WatchOpen { stream });
    for &(start, end) in ranges {
        let (key, range_end) = (key(start).into(), key(end).into());
        let request = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        cluster.input(id, Input::WatchCreate { stream, caller: Caller::Anonymous, request });
    }
}

#[test]
fn a_watcher_reads_cold_history_and_previous_values_on_other_threads() {
    for is_history_cold in [false, true] {
        let (mut cluster, id, cache) = cold_cluster(1);
        let start = cluster.member(id).node.status().revision + 1;
        for number in 0..10 {
            cluster.call(id, Request::Put(write(number))).unwrap();
        }
        if is_history_cold {
            evict(&mut cluster, &cache);
        } else {
            warm_index(&mut cluster, id);
        }
        cluster.input(id, Input::WatchOpen { stream: 1 });
        cluster.stall(id, Task::Background);
        cluster.input(id, watcher(1, start));
        if is_history_cold {
            let history = cluster.member(id).delayed.pop().unwrap();
            cluster.input(id, history);
        }
        assert!(events(&cluster).is_empty());

        let (done, waits) = (cluster.member(id).delayed.pop().unwrap(), cache.waits());
        cluster.input(id, done);
        assert_eq!(events(&cluster).iter().filter(|event| event.prev_kv.is_some()).count(), 10);
        assert_eq!(cache.waits(), waits);
    }
}

#[test]
fn a_watcher_whose_history_and_previous_values_are_cold_waits_for_one_task_per_window() {
    let (mut cluster, id, cache) = cold_cluster_with(1, |config| config.watch.catch_up_rows_max = 5);
    let start = cluster.member(id).node.status().revision + 1;
    for number in 0..KEYS {
        cluster.call(id, Request::Put(write(number))).unwrap();
    }
    evict(&mut cluster, &cache);
    cluster.stall(id, Task::Background);
    cluster.input(id, Input::WatchOpen { stream: 1 });
    cluster.input(id, watcher(1, start));

    let mut received = Vec::new();
    while events(&cluster).len() < KEYS {
        let done = cluster.member(id).delayed.remove(0);
        cache.clear();
        cluster.input(id, done);
        cluster.run(Duration::from_millis(10));
        received.push(events(&cluster).len());
    }
    // Only the first window shows that the values are cold. Each has the rows of four slices.
    assert_eq!(received, Vec::from_iter((0..=KEYS).step_by(20)));
    assert!(events(&cluster).iter().all(|event| event.prev_kv.is_some()));
}

#[test]
fn neither_a_writer_nor_another_watcher_waits_for_the_previous_values_of_a_watcher() {
    let deletion = DeleteRangeRequest { key: key(0).into(), range_end: key(20).into(), prev_kv: false };
    for (request, is_large) in [
        (Request::LeaseRevoke { id: LEASE }, false),
        (Request::DeleteRange(deletion.clone()), false),
        (Request::DeleteRange(deletion), true),
    ] {
        let shrink = |config: &mut Config| {
            config.apply_rows_max = 5;
            (config.watch.revision_rows_max, config.watch.catch_up_rows_max) = (5, 5);
        };
        let (mut cluster, id, _) = if is_large { cold_cluster_with(1, shrink) } else { cold_cluster(1) };
        warm_index(&mut cluster, id);
        let other = WatchCreateRequest { key: "z".into(), prev_kv: true, ..Default::default() };
        cluster.input(id, Input::WatchOpen { stream: 1 });
        cluster.input(id, watcher(1, 0));
        cluster.input(id, Input::WatchOpen { stream: 2 });
        cluster.input(id, Input::WatchCreate { stream: 2, caller: Caller::Anonymous, request: other });

        cluster.stall(id, Task::Background);
        let sent = cluster.send(id, request);
        // A large command and the building of its events have a job each.
        for _ in 0..2 * usize::from(is_large) {
            let done = cluster.member(id).delayed.remove(0);
            cluster.input(id, done);
            cluster.run(Duration::from_millis(10));
        }
        assert!(matches!(cluster.take_reply(sent), Some(Ok(_))));
        cluster.put(id, "z", "w").unwrap();
        assert_eq!(Vec::from_iter(events(&cluster).into_iter().map(|event| event.kv.key)), ["z"]);

        finish_jobs(&mut cluster, id);
        assert_eq!(events(&cluster).iter().filter(|event| event.prev_kv.is_some()).count(), 21);
    }
}

#[test]
fn compactions_do_not_cancel_a_watcher_that_only_waits_for_the_disk() {
    let (mut cluster, id, _) = cold_cluster(1);
    warm_index(&mut cluster, id);
    cluster.input(id, Input::WatchOpen { stream: 1 });
    cluster.input(id, watcher(1, 0));
    cluster.stall(id, Task::Background);
    for number in 0..3 {
        cluster.call(id, Request::Put(write(10 * number))).unwrap();
        let revision = cluster.member(id).node.status().revision;
        cluster.call(id, Request::Compact { revision, physical: false }).unwrap();
    }
    cluster.run(Duration::from_secs(1));
    assert!(events(&cluster).is_empty());

    finish_jobs(&mut cluster, id);
    assert_eq!(events(&cluster).iter().filter(|event| event.prev_kv.is_some()).count(), 3);
    assert!(cluster.watch_responses.iter().all(|response| !response.canceled));
}

#[test]
fn a_watcher_that_the_disk_has_put_behind_gets_its_queued_values_before_a_compaction_cancels_it() {
    let (mut cluster, id, _) = cold_cluster_with(1, |config| config.watch.stream_credit = 4);
    warm_index(&mut cluster, id);
    watch_ranges(&mut cluster, id, 1, &[(0, 80)]);
    cluster.stall(id, Task::Background);
    for number in 0..20 {
        cluster.call(id, Request::Put(write(number))).unwrap();
    }
    compact(&mut cluster, id);

    finish_jobs(&mut cluster, id);
    assert_eq!(Vec::from_iter(events(&cluster).iter().map(|event| event.prev_kv.is_some())), [true; 4]);
    let last = cluster.watch_responses.last().unwrap();
    assert!(last.canceled && last.compact_revision == cluster.member(id).node.status().compact_revision);
}

#[test]
fn a_stream_whose_view_is_ended_is_closed_only_if_its_previous_values_are_compacted() {
    for is_compacted in [false, true] {
        let (mut cluster, id, _) = cold_cluster(1);
        warm_index(&mut cluster, id);
        watch_ranges(&mut cluster, id, 1, &[(0, 80)]);
        cluster.stall(id, Task::Background);
        for number in 0..10 {
            cluster.call(id, Request::Put(write(number))).unwrap();
        }
        if is_compacted {
            compact(&mut cluster, id);
        }
        assert_eq!(cluster.member(id).node.replica.state.store().readers().end_oldest(), 1);

        finish_jobs(&mut cluster, id);
        let (events, streams) = (events(&cluster), cluster.member(id).node.status().watch_streams);
        assert_eq!((events.len(), streams), if is_compacted { (0, 0) } else { (10, 1) });
        assert!(events.iter().all(|event| event.prev_kv.is_some()));
    }
}

#[test]
fn a_put_does_not_read_for_a_watcher_during_a_compaction_near_the_quota() {
    let (mut cluster, id, cache) = cold_cluster_with(1, |config| config.quota_bytes = Some(1 << 20));
    watch_ranges(&mut cluster, id, 1, &[(0, 80)]);
    cluster.stall(id, Task::Background);
    compact(&mut cluster, id);
    cluster.run(Duration::from_secs(1));
    cache.clear();
    warm_index(&mut cluster, id);

    let sent = cluster.send(id, Request::Put(write(5)));
    assert!(matches!(cluster.take_reply(sent), Some(Ok(_))));
    assert!(events(&cluster).is_empty());
    finish_jobs(&mut cluster, id);
    assert!(events(&cluster)[0].prev_kv.is_some());
}

#[test]
fn steady_cold_writes_delay_a_progress_notification_only_by_the_reads_before_it() {
    // With a backlog, the watcher starts beyond the changes whose previous lengths the hub knows.
    for backlog in [0, 30] {
        let (mut cluster, id, _) = cold_cluster(1);
        warm_index(&mut cluster, id);
        let start = cluster.member(id).node.status().revision + 1;
        for number in 0..backlog {
            cluster.call(id, Request::Put(write(number))).unwrap();
        }
        cluster.stall(id, Task::Background);
        cluster.input(id, Input::WatchOpen { stream: 1 });
        cluster.input(id, watcher(1, start));
        cluster.input(id, Input::WatchProgress { stream: 1 });
        for number in backlog..backlog + 4 {
            // A further write arrives during each read.
            let reads = std::mem::take(&mut cluster.member(id).delayed);
            cluster.call(id, Request::Put(write(number))).unwrap();
            reads.into_iter().for_each(|done| cluster.input(id, done));
        }
        let responses = &cluster.watch_responses;
        let position = responses.iter().position(|response| response.watch_id == -1).unwrap();
        let earlier = responses[..position].iter().flat_map(|response| response.events.iter());
        assert!(earlier.map(|event| event.kv.mod_revision).eq(start..=responses[position].revision));
    }
}

#[test]
fn a_stream_that_waits_for_the_disk_has_the_position_of_its_first_missing_event() {
    let (mut cluster, id, _) = cold_cluster(1);
    warm_index(&mut cluster, id);
    cluster.input(id, Input::WatchOpen { stream: 1 });
    cluster.input(id, watcher(1, 0));
    cluster.stall(id, Task::Background);
    cluster.put(id, "z", "w").unwrap();
    cluster.call(id, Request::Put(write(0))).unwrap();
    let cold = cluster.member(id).node.status().revision;
    cluster.put(id, "z", "w").unwrap();
    let behind = BTreeMap::from([(1, Some(cold))]);
    assert_eq!(cluster.member(id).node.watch_positions(), Some(Positions { current: cold + 2, behind }));

    finish_jobs(&mut cluster, id);
    assert_eq!(
        cluster.member(id).node.watch_positions(),
        Some(Positions { current: cold + 2, behind: BTreeMap::new() })
    );
}

#[test]
fn a_stream_has_one_task_at_a_time_and_streams_share_their_values() {
    let (mut cluster, id, _) = cold_cluster(1);
    warm_index(&mut cluster, id);
    for (stream, range_end) in [(1, "l"), (2, "m")] {
        let (key, range_end) = ("k".into(), range_end.into());
        let request = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        cluster.input(id, Input::WatchOpen { stream });
        cluster.input(id, Input::WatchCreate { stream, caller: Caller::Anonymous, request });
    }
    cluster.stall(id, Task::Background);
    for number in 0..10 {
        cluster.call(id, Request::Put(write(number))).unwrap();
    }
    assert_eq!(cluster.member(id).delayed.len(), 2);

    finish_jobs(&mut cluster, id);
    let values = events(&cluster).into_iter().map(|event| event.prev_kv.unwrap().value);
    let values: Vec<_> = values.collect();
    let copies: BTreeSet<_> = values.iter().map(|value| value.as_ptr()).collect();
    assert_eq!((values.len(), copies.len()), (20, 10));
}

#[test]
fn a_stream_does_not_wait_for_the_backlog_of_another_stream() {
    // The first stream has the same range as the second one, or more ranges than there are tasks.
    let many: Vec<_> = (0..20).map(|number| (3 * number, 3 * number + 3)).collect();
    for ranges in [&[(0, 80)], &many[..]] {
        let (mut cluster, id, cache) = cold_cluster(1);
        warm_index(&mut cluster, id);
        watch_ranges(&mut cluster, id, 1, ranges);
        cluster.stall(id, Task::Background);
        for number in 0..60 {
            cluster.call(id, Request::Put(write(number))).unwrap();
        }
        watch_ranges(&mut cluster, id, 2, &[(0, 80)]);
        let waits = cache.waits();
        cluster.call(id, Request::Put(write(70))).unwrap();
        assert_eq!((cluster.member(id).delayed.len(), cache.waits() - waits), (2, 1));

        let done = cluster.member(id).delayed.pop().unwrap();
        cluster.input(id, done);
        assert_eq!(Vec::from_iter(events(&cluster).into_iter().map(|event| event.kv.key)), [key(70)]);
    }
}

#[test]
fn streams_share_the_overlapping_reads() {
    let (mut cluster, id, _) = cold_cluster(1);
    warm_index(&mut cluster, id);
    watch_ranges(&mut cluster, id, 1, &[(0, 40)]);
    watch_ranges(&mut cluster, id, 2, &[(40, 80)]);
    cluster.stall(id, Task::Background);
    for number in 0..80 {
        cluster.call(id, Request::Put(write(number))).unwrap();
    }
    let mut received = Vec::new();
    while !cluster.member(id).delayed.is_empty() {
        for done in std::mem::take(&mut cluster.member(id).delayed) {
            cluster.input(id, done);
        }
        received.push(events(&cluster).len());
    }
    assert_eq!(received, [2, 34, 66, 80]);
}

#[test]
fn cold_watchers_read_in_parallel_up_to_a_limit_and_then_take_turns() {
    let (mut cluster, id, cache) =
        cold_cluster_with(1, |config| (config.watch.catch_up_rows_max, config.watch.tasks_max) = (20, 2));
    cluster.stall(id, Task::Background);
    for (stream, start) in [(1, 2), (2, 30), (3, 60)] {
        cluster.input(id, Input::WatchOpen { stream });
        cluster.input(id, watcher(stream, start));
    }
    for _ in 0..3 {
        assert_eq!(cluster.member(id).delayed.len(), 2);
        let done = cluster.member(id).delayed.remove(0);
        cache.clear();
        cluster.input(id, done);
        cluster.run(Duration::from_millis(10));
    }
    let first_events = cluster.watch_responses.iter().filter_map(|response| response.events.first());
    assert_eq!(first_events.map(|event| event.kv.mod_revision).collect::<Vec<_>>(), [2, 30, 60]);
}
