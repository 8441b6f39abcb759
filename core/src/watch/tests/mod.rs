//! The watch hub's rules, one per test. The model test in `proptests` checks the guarantees together under
//! random schedules.

mod growth;
mod history;

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;

use self::history::History;
use super::*;
use crate::api::{WatchCreateRequest, WatchFilter, WatchResponse};
use crate::caller::Caller;
use crate::time::Time;
use crate::types::{EventKind, KeyRange};

fn options() -> WatchOptions {
    WatchOptions { stream_credit: 4, catch_up_rows_max: 10, ..WatchOptions::default() }
}

fn on(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..WatchCreateRequest::default() }
}

fn from(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..on(key) }
}

/// A hub with its store.
struct Fixture {
    hub: WatchHub,
    store: History,
    now: Time,
    /// How many revisions were read in the background.
    tasks: usize,
}

impl Fixture {
    fn new(options: WatchOptions) -> Self {
        let mut hub = WatchHub::new(options, 1);
        hub.open(1);
        Self { hub, store: History::new(), now: Time(0), tasks: 0 }
    }

    fn put(&mut self, key: &str, value: &str) {
        self.txn(&[(key, Some(value))]);
    }

    /// Applies a transaction in a batch of its own.
    fn txn(&mut self, ops: &[(&str, Option<&str>)]) {
        self.txn_in_batch(ops);
        // Any call to the hub ends the current batch. This call has no other effect.
        self.hub.close(u64::MAX);
    }

    fn txn_in_batch(&mut self, ops: &[(&str, Option<&str>)]) {
        let changes = self.store.txn(ops);
        self.hub.notify(&changes, &self.store).unwrap();
    }

    fn create(&mut self, stream: u64, request: &WatchCreateRequest) {
        self.hub.create(stream, request, self.now, &self.store).unwrap();
    }

    /// Runs one slice of the hub's work, including any background read. Returns whether more work remains.
    fn work(&mut self) -> bool {
        let more = self.hub.work(self.now, &self.store).unwrap();
        self.hub.take_retired();
        let before = self.tasks;
        while let Some(task) = self.hub.take_task() {
            self.hub.handle_result(task.run(&self.store).unwrap());
            self.tasks += 1;
        }
        more || self.tasks > before
    }

    /// Runs the hub until it needs more credit, and returns a stream's responses.
    fn take(&mut self, stream: u64) -> Vec<WatchResponse> {
        while self.work() {}
        self.hub.invariants();
        let mut out = Vec::new();
        while let Some((to, batch)) = self.hub.poll() {
            if to == stream {
                out.extend(batch.responses());
            }
        }
        out
    }

    /// Like [`Fixture::take`], but returns the credit for each response, until no more arrive.
    fn drain(&mut self, stream: u64) -> Vec<WatchResponse> {
        let mut out = Vec::new();
        loop {
            let some = self.take(stream);
            if some.is_empty() {
                return out;
            }
            self.hub.credit(stream, some.len() as u32);
            out.extend(some);
        }
    }
}

fn revisions(responses: &[WatchResponse]) -> Vec<i64> {
    responses.iter().flat_map(|response| &response.events).map(|event| event.kv.mod_revision).collect()
}

#[test]
fn created_comes_before_events_and_history_before_live() {
    let mut fixture = Fixture::new(options());
    fixture.put("a", "1");
    fixture.put("a", "2");
    fixture.create(1, &from("a", 2));
    fixture.put("a", "3");
    let out = fixture.drain(1);
    assert_eq!(out[0], WatchResponse { revision: 3, watch_id: 0, created: true, ..Default::default() });
    assert_eq!(revisions(&out), [2, 3, 4]);
    fixture.put("a", "4");
    assert_eq!(revisions(&fixture.drain(1)), [5]);
}

#[test]
fn ids_are_assigned_upwards_and_duplicates_refused() {
    let mut fixture = Fixture::new(options());
    fixture.create(1, &WatchCreateRequest { watch_id: 1, ..on("a") });
    fixture.create(1, &on("a"));
    fixture.create(1, &on("a"));
    fixture.create(1, &WatchCreateRequest { watch_id: 2, ..on("a") });
    let out = fixture.drain(1);
    assert_eq!(out.iter().map(|r| r.watch_id).collect::<Vec<_>>(), [1, 0, 2, -1]);
    assert!(out[3].created && out[3].canceled);
    assert_eq!(out[3].cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");
    assert_eq!(fixture.hub.stats().watchers, 3);
}

#[test]
fn bad_requests_are_created_and_canceled_at_once() {
    let mut fixture = Fixture::new(options());
    let range = |key: &str, end: &str| WatchCreateRequest {
        range_end: Bytes::copy_from_slice(end.as_bytes()),
        ..on(key)
    };
    fixture.create(1, &range("b", "a"));
    fixture.create(1, &range("b", "b"));
    fixture.create(1, &from("b", -1));
    let out = fixture.drain(1);
    let reasons: Vec<_> = out.iter().map(|r| r.cancel_reason.as_str()).collect();
    let empty = "mvcc: watcher range is empty";
    assert_eq!(reasons, [empty, empty, "etcdserver: mvcc: required revision has been compacted"]);
    assert!(out.iter().all(|r| r.created && r.canceled && r.watch_id == -1 && r.revision == 1));
    assert_eq!(fixture.hub.stats().watchers, 0);
    // An empty key means the smallest key, and a zero byte as the range end means no upper bound.
    fixture.create(1, &range("", "\0"));
    fixture.create(1, &on(""));
    fixture.put("x", "1");
    assert_eq!(fixture.drain(1).iter().filter(|r| !r.events.is_empty()).count(), 1);
}

#[test]
fn compacted_start_is_created_then_canceled_and_the_compact_revision_is_accepted() {
    let mut fixture = Fixture::new(options());
    for value in ["1", "2", "3"] {
        fixture.put("a", value);
    }
    fixture.store.compact(3);
    fixture.create(1, &from("a", 2));
    fixture.create(1, &from("a", 3));
    let out = fixture.drain(1);
    assert!(out[0].created && !out[0].canceled && out[0].revision == 4);
    let cancel = WatchResponse { watch_id: 0, canceled: true, compact_revision: 3, ..Default::default() };
    assert_eq!(out[1], cancel);
    assert!(out[2].created && out[2].watch_id == 1);
    assert_eq!(revisions(&out), [3, 4]);
}

#[test]
fn future_watcher_waits_silently_and_gets_nothing_below_its_start() {
    let mut fixture = Fixture::new(options());
    fixture.create(1, &WatchCreateRequest { progress_notify: true, ..from("a", 4) });
    fixture.put("a", "1");
    fixture.now = fixture.hub.next_deadline().unwrap();
    fixture.hub.request_progress(1);
    assert_eq!(fixture.drain(1).len(), 1, "only the created response");
    fixture.put("a", "2");
    assert_eq!(
        fixture.drain(1)[0].watch_id,
        -1,
        "the next revision is the start, so the progress request gets its response"
    );
    fixture.put("a", "3");
    assert_eq!(revisions(&fixture.drain(1)), [4]);
    // The same holds across a snapshot that ends before the start revision (etcd #20221).
    fixture.create(1, &from("b", 9));
    for _ in 0..2 {
        fixture.store.txn(&[("b", Some("x"))]);
    }
    fixture.hub.handle_restore(&fixture.store);
    assert!(revisions(&fixture.drain(1)).is_empty());
    for _ in 0..3 {
        fixture.put("b", "y");
    }
    assert_eq!(revisions(&fixture.drain(1)), [9]);
}

#[test]
fn filters_drop_events_but_the_watcher_advances() {
    let mut fixture = Fixture::new(options());
    fixture.put("a", "1");
    let request = WatchCreateRequest { filters: vec![WatchFilter::NoPut], ..from("a", 1) };
    fixture.create(1, &request);
    fixture.put("a", "2");
    fixture.txn(&[("a", None)]);
    let out = fixture.drain(1);
    assert_eq!(revisions(&out), [4]);
    let event = &out[1].events[0];
    assert_eq!((event.kind, &event.prev_kv), (EventKind::Delete, &None));
    assert_eq!(event.kv, KeyValue { key: "a".into(), mod_revision: 4, ..Default::default() });
    fixture.hub.request_progress(1);
    assert_eq!(fixture.drain(1)[0].revision, 4);
}

#[test]
fn prev_kv_is_the_previous_pair_unless_compacted() {
    let mut fixture = Fixture::new(options());
    let request = WatchCreateRequest { prev_kv: true, ..on("a") };
    fixture.create(1, &request);
    fixture.put("a", "1");
    fixture.put("a", "2");
    fixture.txn(&[("a", None)]);
    let out = fixture.drain(1);
    let prev: Vec<_> =
        out[1..].iter().map(|r| r.events[0].prev_kv.as_ref().map(|kv| kv.value.clone())).collect();
    assert_eq!(prev, [None, Some("1".into()), Some("2".into())]);
    fixture.store.compact(3);
    fixture.create(1, &WatchCreateRequest { start_revision: 3, ..request });
    let out = fixture.drain(1);
    assert_eq!(out[1].events[0].prev_kv, None, "revision 2 is compacted");
    assert_eq!(out[1].events[1].prev_kv.as_ref().unwrap().value, "2");
}

#[test]
fn changes_of_one_batch_are_sent_together_to_watchers_that_have_started() {
    let mut fixture = Fixture::new(WatchOptions { stream_credit: 6, ..options() });
    fixture.create(1, &on("a"));
    fixture.create(1, &from("a", 3));
    fixture.create(1, &from("a", 9));
    assert_eq!(fixture.drain(1).len(), 3);
    for key in ["a", "b", "a"] {
        fixture.txn_in_batch(&[(key, Some("1"))]);
    }
    let events = |out: Vec<WatchResponse>| -> Vec<(i64, i64, Vec<i64>)> {
        let of = |r: &WatchResponse| (r.watch_id, r.revision, revisions(std::slice::from_ref(r)));
        out.iter().map(of).collect()
    };
    assert_eq!(events(fixture.drain(1)), [(0, 4, vec![2, 4]), (1, 4, vec![4])]);
    // A message to several watchers uses one credit for each. A watcher that gets no credit becomes unsynced.
    for watcher in 3..10 {
        fixture.create(1, &on("b"));
        assert_eq!(fixture.drain(1)[0].watch_id, watcher);
    }
    fixture.put("b", "2");
    let some = events(fixture.take(1));
    assert_eq!(some, (3..9).map(|id| (id, 5, vec![5])).collect::<Vec<_>>());
    assert_eq!(fixture.hub.stats().slow_watchers, 1);
    fixture.hub.credit(1, 2);
    assert_eq!(events(fixture.take(1)), [(9, 5, vec![5])]);
    fixture.hub.credit(1, 5);
    assert_eq!(fixture.hub.stats().pending_events, 0);
}

#[test]
fn one_revision_is_one_response_unless_fragmented() {
    let big = "x".repeat(100);
    let ops: Vec<(&str, Option<&str>)> = vec![("a", Some(&big)), ("b", Some(&big)), ("c", Some(&big))];
    let mut fixture = Fixture::new(WatchOptions { fragment_bytes_max: 300, ..options() });
    fixture.create(1, &WatchCreateRequest { range_end: "z".into(), fragment: true, ..on("a") });
    fixture.create(1, &WatchCreateRequest { range_end: "z".into(), ..on("a") });
    fixture.txn(&ops);
    fixture.create(1, &WatchCreateRequest { range_end: "z".into(), fragment: true, ..from("a", 2) });
    let out = fixture.drain(1);
    let shape = |id: i64| -> Vec<(usize, bool)> {
        let of = |r: &&WatchResponse| r.watch_id == id && !r.created;
        out.iter().filter(of).map(|r| (r.events.len(), r.fragment)).collect()
    };
    assert_eq!(shape(0), [(2, true), (1, false)]);
    assert_eq!(shape(1), [(3, false)]);
    assert_eq!(shape(2), [(2, true), (1, false)]);
}

#[test]
fn a_stream_has_no_position_between_two_fragments() {
    let big = "x".repeat(200);
    let mut fixture = Fixture::new(WatchOptions { fragment_bytes_max: 300, ..options() });
    fixture.create(1, &WatchCreateRequest { range_end: "z".into(), fragment: true, ..on("a") });
    fixture.drain(1);
    fixture.txn_in_batch(&[("a", Some(&big))]);
    fixture.txn(&[("b", Some(&big))]);
    assert_eq!(fixture.hub.position(1), Some(2));
    for position in [None, Some(4)] {
        fixture.hub.poll().unwrap();
        assert_eq!(fixture.hub.position(1), position);
    }
}

#[test]
fn cancel_is_last_and_unknown_ids_are_ignored() {
    let mut fixture = Fixture::new(options());
    fixture.create(1, &on("a"));
    fixture.put("a", "1");
    fixture.hub.cancel(1, 0);
    fixture.hub.cancel(1, 0);
    fixture.hub.cancel(9, 0);
    fixture.put("a", "2");
    let out = fixture.drain(1);
    assert_eq!(out.len(), 3);
    assert_eq!(out[2], WatchResponse { revision: 2, watch_id: 0, canceled: true, ..Default::default() });
    assert_eq!(fixture.hub.groups().len(), 0);
}

#[test]
fn a_stalled_stream_delays_no_other_stream_and_holds_only_its_credit() {
    let mut fixture = Fixture::new(options());
    fixture.hub.open(2);
    fixture.create(1, &on("a"));
    fixture.create(2, &on("a"));
    let mut fast = fixture.take(2).len();
    fixture.hub.credit(2, 1);
    for i in 0..1000 {
        fixture.put("a", &i.to_string());
        let out = fixture.take(2);
        fixture.hub.credit(2, out.len() as u32);
        fast += out.len();
    }
    assert_eq!(fast, 1001);
    let expected =
        WatchStats { streams: 2, watchers: 2, slow_watchers: 1, pending_events: 3, sent_events: 1000 };
    assert_eq!(fixture.hub.stats(), expected);
    let state_before = fixture.take(1);
    assert!(state_before.is_empty(), "three events and the created response used up the credit");
    fixture.hub.credit(1, 4);
    let rest = fixture.drain(1);
    assert_eq!(revisions(&rest), (5..=1001).collect::<Vec<_>>());
    assert_eq!(
        fixture.hub.stats(),
        WatchStats { slow_watchers: 0, pending_events: 0, sent_events: 2000, ..expected }
    );
}

#[test]
fn bytes_bound_a_stream_as_credits_do() {
    let mut fixture = Fixture::new(WatchOptions { stream_bytes_max: 1000, stream_credit: 100, ..options() });
    fixture.create(1, &on("a"));
    for _ in 0..50 {
        fixture.put("a", &"x".repeat(400));
    }
    assert_eq!(fixture.hub.stats().pending_events, 3);
    assert_eq!(revisions(&fixture.drain(1)).len(), 50);
}

#[test]
fn a_slow_watcher_that_a_compaction_overtakes_is_canceled() {
    let mut fixture = Fixture::new(options());
    fixture.create(1, &on("a"));
    for i in 0..10 {
        fixture.put("a", &i.to_string());
    }
    let out = fixture.take(1);
    assert_eq!(revisions(&out), [2, 3, 4]);
    fixture.store.compact(8);
    fixture.hub.credit(1, out.len() as u32);
    let rest = fixture.drain(1);
    let cancel = WatchResponse { watch_id: 0, canceled: true, compact_revision: 8, ..Default::default() };
    assert_eq!(rest, [cancel]);
    assert_eq!(fixture.hub.stats().watchers, 0);
}

#[test]
fn a_compaction_at_a_watchers_position_cancels_it_only_if_it_would_lose_previous_values() {
    for (prev_kv, compacted, is_canceled) in [(false, 5, false), (true, 4, false), (true, 5, true)] {
        let mut fixture = Fixture::new(options());
        fixture.create(1, &WatchCreateRequest { prev_kv, ..from("a", 2) });
        (0..10).for_each(|_| fixture.put("a", "v"));
        let out = fixture.take(1);
        assert_eq!(revisions(&out), [2, 3, 4]);
        fixture.store.compact(compacted);
        fixture.hub.credit(1, out.len() as u32);
        let rest = fixture.drain(1);
        if is_canceled {
            assert_eq!(rest, [WatchResponse { canceled: true, compact_revision: 5, ..Default::default() }]);
        } else {
            assert_eq!(revisions(&rest), Vec::from_iter(5..=11));
            let mut events = rest.iter().flat_map(|response| response.events.iter());
            assert!(events.all(|event| event.prev_kv.is_some() == prev_kv));
        }
    }
}

#[test]
fn compactions_behind_a_watcher_do_not_repeat_its_tasks() {
    // Each revision is too large for the event loop, and a compaction arrives during each task.
    let mut fixture = Fixture::new(WatchOptions { stream_credit: 100, revision_rows_max: 1, ..options() });
    (0..20).for_each(|_| fixture.txn(&[("a", Some("1")), ("b", Some("1"))]));
    fixture.create(1, &from("a", 17));
    for compacted in 2..12 {
        fixture.work();
        fixture.store.compact(compacted);
    }
    assert_eq!(revisions(&fixture.drain(1)), Vec::from_iter(17..=21));
    assert_eq!(fixture.tasks, 5);
}

#[test]
fn a_snapshot_continues_from_the_position_or_cancels() {
    let mut fixture = Fixture::new(options());
    fixture.create(1, &on("a"));
    fixture.put("a", "1");
    for i in 0..5 {
        fixture.store.txn(&[("a", Some(&i.to_string()))]);
    }
    fixture.hub.handle_restore(&fixture.store);
    assert_eq!(revisions(&fixture.drain(1)), [2, 3, 4, 5, 6, 7]);
    for i in 0..5 {
        fixture.store.txn(&[("a", Some(&i.to_string()))]);
    }
    fixture.store.compact(10);
    fixture.hub.handle_restore(&fixture.store);
    assert_eq!(fixture.drain(1)[0].compact_revision, 10);
}

#[test]
fn manual_progress_waits_for_every_watcher_and_everything_queued() {
    let mut fixture = Fixture::new(options());
    fixture.hub.request_progress(1);
    assert_eq!(fixture.drain(1)[0].watch_id, -1, "no watchers, nothing to wait for");
    fixture.create(1, &on("a"));
    for i in 0..10 {
        fixture.put("a", &i.to_string());
    }
    fixture.hub.request_progress(1);
    fixture.hub.request_progress(1);
    assert!(fixture.take(1).iter().all(|r| r.watch_id == 0));
    fixture.hub.credit(1, 4);
    let rest = fixture.drain(1);
    assert_eq!(revisions(&rest), (5..=11).collect::<Vec<_>>());
    let progress = WatchResponse { revision: 11, watch_id: -1, ..Default::default() };
    assert_eq!(rest.iter().filter(|r| **r == progress).count(), 1);
    assert_eq!(rest.last(), Some(&progress));
}

#[test]
fn periodic_progress_goes_to_idle_synced_watchers() {
    let mut fixture = Fixture::new(options());
    let notify = |key: &str| WatchCreateRequest { progress_notify: true, ..on(key) };
    fixture.create(1, &on("a"));
    assert_eq!(fixture.hub.next_deadline(), None);
    fixture.create(1, &notify("a"));
    fixture.create(1, &notify("b"));
    fixture.drain(1);
    let first = fixture.hub.next_deadline().unwrap();
    assert!((600..=660).contains(&first.since(Time(0)).as_secs()));
    fixture.now = Time(0) + Duration::from_secs(599);
    fixture.put("a", "1");
    assert_eq!(revisions(&fixture.drain(1)), [2, 2]);
    fixture.now = first;
    assert_eq!(fixture.drain(1), [WatchResponse { revision: 2, watch_id: 2, ..Default::default() }]);
    fixture.now = fixture.hub.next_deadline().unwrap();
    assert_eq!(fixture.drain(1).iter().map(|r| r.watch_id).collect::<Vec<_>>(), [1, 2]);
    // Unsynced watchers get no progress notification.
    for _ in 0..5 {
        fixture.put("a", "2");
    }
    let out = fixture.take(1);
    assert_eq!(out.len(), 4);
    fixture.now = fixture.hub.next_deadline().unwrap();
    assert!(fixture.take(1).is_empty());
    // Notifications resume after an interval without events.
    fixture.hub.credit(1, out.len() as u32);
    fixture.drain(1);
    for _ in 0..2 {
        fixture.now = fixture.hub.next_deadline().unwrap();
        fixture.drain(1);
    }
    fixture.now = fixture.hub.next_deadline().unwrap();
    assert_eq!(fixture.drain(1).iter().map(|r| r.watch_id).collect::<Vec<_>>(), [1, 2]);
    fixture.hub.cancel(1, 1);
    fixture.hub.cancel(1, 2);
    assert_eq!(fixture.hub.next_deadline(), None);
}

#[test]
fn a_slightly_lagging_watcher_does_not_wait_for_a_long_replay() {
    let mut fixture = Fixture::new(WatchOptions { stream_credit: 1000, ..options() });
    for i in 0..5000 {
        fixture.put("a", &i.to_string());
    }
    fixture.hub.open(2);
    fixture.create(1, &from("a", 2));
    fixture.create(1, &from("a", 4995));
    fixture.create(2, &from("a", 4996));
    for _ in 0..4 {
        fixture.hub.work(fixture.now, &fixture.store).unwrap();
    }
    assert_eq!(fixture.hub.stats().slow_watchers, 1);
    assert_eq!(revisions(&fixture.drain(2)), (4996..=5001).collect::<Vec<_>>());
}

#[test]
fn ten_thousand_watchers_of_one_key_and_of_ten_thousand_prefixes() {
    let mut fixture = Fixture::new(WatchOptions { stream_credit: 30_000, ..options() });
    for i in 0..10_000 {
        fixture.create(1, &on("hot"));
        let prefix =
            WatchCreateRequest { range_end: format!("p/{i:05}0").into(), ..on(&format!("p/{i:05}/")) };
        fixture.create(1, &prefix);
    }
    assert_eq!(fixture.hub.groups().len(), 10_001);
    assert_eq!(fixture.drain(1).len(), 20_000);
    fixture.put("hot", "1");
    assert_eq!(fixture.drain(1).len(), 10_000);
    for i in 0..10_000 {
        fixture.txn(&[(&format!("p/{i:05}/x"), Some("1"))]);
    }
    let out = fixture.drain(1);
    assert_eq!(out.iter().map(|r| (r.watch_id - 1) / 2).collect::<Vec<_>>(), (0..10_000).collect::<Vec<_>>());
    fixture.hub.close(1);
    assert_eq!(fixture.hub.stats(), WatchStats { sent_events: 20_000, ..WatchStats::default() });
    assert_eq!(fixture.hub.groups().len(), 0);
}

#[test]
fn revisions_that_each_fit_a_clients_limit_are_not_joined_beyond_it() {
    for fragment_bytes_max in [2 << 20, 32 << 20] {
        let mut fixture = Fixture::new(WatchOptions { fragment_bytes_max, ..options() });
        fixture.create(1, &on("a"));
        for bytes in [30_000, 30_000, (4 << 20) - 1000] {
            fixture.txn_in_batch(&[("a", Some(&"v".repeat(bytes)))]);
        }
        let live = fixture.drain(1);
        fixture.create(1, &from("a", 2));
        for responses in [live, fixture.drain(1)] {
            assert_eq!(responses[1..].chunks(1).map(revisions).collect::<Vec<_>>(), [vec![2, 3], vec![4]]);
        }
    }
}

#[test]
fn every_response_with_history_has_the_stores_revision() {
    let mut fixture = Fixture::new(options());
    (0..25).for_each(|_| fixture.put("a", "v"));
    fixture.create(1, &from("a", 2));
    let responses = fixture.drain(1).into_iter().map(|response| (response.events.len(), response.revision));
    assert_eq!(responses.collect::<Vec<_>>(), [(0, 26), (10, 26), (10, 26), (5, 26)]);
}

#[test]
fn large_values_are_read_once_and_a_few_at_a_time() {
    let value = "v".repeat(1000);
    let mut fixture = Fixture::new(WatchOptions { fragment_bytes_max: 3000, stream_credit: 1, ..options() });
    for _ in 0..100 {
        fixture.put("a", &value);
    }
    fixture.create(1, &from("a", 2));
    assert_eq!(revisions(&fixture.drain(1)), (2..=101).collect::<Vec<_>>());
    let (most, all) = fixture.store.read.get();
    assert!(most <= 4000 && all <= 110_000, "{most} bytes at once, {all} altogether");
    assert!(!fixture.hub.holds().1, "the history window was released");
}

#[test]
fn a_revision_with_many_changes_is_read_on_another_thread() {
    let options = WatchOptions { revision_rows_max: 50, fragment_bytes_max: 1000, ..options() };
    let mut fixture = Fixture::new(options);
    let keys: Vec<String> = (0..200).map(|number| format!("k{number:03}")).collect();
    fixture.put("a", "1");
    let puts: Vec<(&str, Option<&str>)> = keys.iter().map(|key| (&key[..], Some("v"))).collect();
    fixture.txn(&puts);
    fixture.put("a", "2");
    let all = WatchCreateRequest { range_end: Bytes::from_static(&[0]), ..from("a", 2) };
    fixture.create(1, &all);
    fixture.create(1, &WatchCreateRequest { fragment: true, ..all });
    fixture.create(1, &from("a", 2));
    fixture.hub.open(2);
    fixture.create(2, &from("k007", 3));
    let mut seen = [0; 3];
    for response in fixture.drain(1) {
        if response.watch_id != 1 && !response.created {
            assert!([1, 200].contains(&response.events.len()), "a revision was split or not sent alone");
        }
        seen[response.watch_id as usize] += response.events.len();
    }
    assert_eq!(seen, [202, 202, 2]);
    assert_eq!(fixture.hub.stats().slow_watchers, 0);
    assert!((1..=6).contains(&fixture.tasks), "{} tasks", fixture.tasks);
}

#[test]
fn streams_at_the_same_position_share_their_events() {
    let mut fixture = Fixture::new(WatchOptions { stream_credit: 100, ..options() });
    for _ in 0..100 {
        fixture.put("a", "value");
    }
    for stream in 1..=50 {
        if stream > 1 {
            fixture.hub.open(stream);
        }
        fixture.create(stream, &from("a", 2));
    }
    while fixture.hub.work(fixture.now, &fixture.store).unwrap() {}
    let one = fixture
        .store
        .all
        .iter()
        .map(|change| change.kv.value.len() + change.kv.key.len() + 40)
        .sum::<usize>();
    assert_eq!(fixture.hub.stats().pending_events, 50 * 100);
    assert_eq!(fixture.hub.holds().0, one);
    while fixture.hub.poll().is_some() {}
    for stream in 1..=50 {
        assert_eq!(fixture.hub.holds().0, one, "a stream still holds the events");
        if stream % 2 == 0 {
            fixture.hub.close(stream);
        } else {
            fixture.hub.credit(stream, u32::MAX);
        }
    }
    assert_eq!(fixture.hub.holds().0, 0);
}

#[test]
fn unread_events_of_all_streams_share_one_limit_and_a_reading_client_still_gets_everything() {
    let total_bytes_max = 20_000;
    let mut fixture = Fixture::new(WatchOptions { total_bytes_max, stream_credit: 1000, ..options() });
    let keys: Vec<String> = (0..60).map(|number| format!("k{number}")).collect();
    let ops: Vec<(&str, Option<&str>)> = keys.iter().map(|key| (&key[..], Some("0123456789"))).collect();
    for _ in 0..100 {
        fixture.txn(&ops);
    }
    for (stream, key) in (1..).zip(&keys) {
        if stream > 1 {
            fixture.hub.open(stream);
        }
        fixture.create(stream, &from(key, 2));
    }
    while fixture.hub.work(fixture.now, &fixture.store).unwrap() {
        fixture.hub.invariants();
    }
    // Without the limit the hub would hold 300,000 bytes.
    let slack = 60 * 10 * 60;
    assert!(fixture.hub.holds().0 <= total_bytes_max + slack, "{}", fixture.hub.holds().0);
    // The other streams still read nothing.
    assert_eq!(revisions(&fixture.drain(60)), (2..=101).collect::<Vec<_>>());
    fixture.txn(&ops);
    assert_eq!(revisions(&fixture.drain(60)), [102]);
    fixture.hub.invariants();
}

#[test]
fn a_client_that_creates_watchers_and_never_reads_is_rejected() {
    let mut fixture = Fixture::new(WatchOptions { control_max: 20, ..options() });
    for _ in 0..20 {
        fixture.create(1, &on("a"));
    }
    let refused = fixture.hub.create(1, &on("a"), fixture.now, &fixture.store);
    assert_eq!(refused, Err(crate::error::Error::TooManyRequests));
    assert_eq!(fixture.hub.stats().watchers, 20);
}

#[test]
fn an_idle_watcher_is_small() {
    assert!(size_of::<super::watcher::Watcher>() <= 32);
}

#[test]
fn a_loss_of_permissions_rechecks_only_the_streams_that_it_may_concern() {
    let mut fixture = Fixture::new(options());
    for (stream, owners) in [(2, ["ann", "ann"]), (3, ["bob", "bob"]), (4, ["ann", "bob"])] {
        fixture.hub.open(stream);
        for owner in owners {
            fixture.hub.set_owner(stream, Caller::user(owner, 1));
            fixture.create(stream, &on("a"));
        }
    }
    let checks = Cell::new(0);
    let count = |_: &Caller, _: &KeyRange| {
        checks.set(checks.get() + 1);
        Ok(())
    };
    for (users, expected) in [(vec![], 0), (vec!["ann"], 4), (vec!["eve"], 2)] {
        fixture.hub.revoke_of_users(&users.into_iter().map(str::to_owned).collect(), &count);
        assert_eq!(checks.take(), expected);
    }
}

#[test]
fn only_a_stream_with_events_of_an_ended_watcher_is_closed_for_them() {
    let mut fixture = Fixture::new(options());
    for (stream, owner, key) in [(2, "ann", "a"), (3, "bob", "a"), (4, "bob", "quiet")] {
        fixture.hub.open(stream);
        fixture.hub.set_owner(stream, Caller::user(owner, 1));
        fixture.create(stream, &on(key));
    }
    fixture.put("a", "secret");
    fixture.hub.revoke(&|caller, _| match caller.identity() {
        Some(("ann", _)) => Ok(()),
        _ => Err(crate::error::Error::PermissionDenied),
    });
    fixture.hub.close_streams_with_orphans();
    fixture.hub.invariants();
    assert_eq!([fixture.hub.take_closed(), fixture.hub.take_closed()], [Some(3), None]);
    let sent = std::iter::from_fn(|| fixture.hub.poll());
    let mut sent: Vec<_> =
        sent.map(|(stream, it)| (stream, it.response.events.len(), it.response.canceled)).collect();
    sent.sort_unstable();
    assert_eq!(sent, [(2, 0, false), (2, 1, false), (4, 0, false), (4, 0, true)]);
}
