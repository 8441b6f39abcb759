//! A resumed watcher pays for its own events, on a store of one size and of ten times that size.

use std::sync::Arc;

use super::*;
use crate::api::PutRequest;
use crate::backend::mem::MemBackend;
use crate::mvcc::Store;
use crate::work;

/// Returns the events of a watcher that starts at the first revision, and their counted work.
fn resume(view: &StoreView, key: &str, range_end: &'static str) -> (usize, u64) {
    let (mut hub, before) = (WatchHub::new(WatchOptions::default(), 1), work::done());
    let request = WatchCreateRequest { range_end: range_end.into(), prev_kv: true, ..from(key, 2) };
    hub.open(1);
    hub.create(1, &request, Time(0), view).unwrap();
    while hub.work(Time(0), view).unwrap() {}
    assert_eq!(hub.stats().slow_watchers, 0);
    let mut events = 0;
    while let Some((_, batch)) = hub.poll() {
        events += batch.responses().map(|response| response.events.len()).sum::<usize>();
    }
    (events, work::done() - before)
}

#[test]
fn a_resumed_watcher_pays_for_its_own_events() {
    let stores = [1000, 10_000].map(|keys| {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        for number in (0..keys).chain(0..keys) {
            let put = PutRequest { key: format!("k/{number:05}").into(), ..PutRequest::default() };
            store.put(&put, &|_| true).unwrap();
        }
        store
    });
    let ranges = [
        ("quiet", "", [0, 0]),
        ("k/00000", "", [2, 2]),
        ("k/", "k/00040", [80, 80]),
        ("k/", "k0", [2000, 20_000]),
    ];
    for (key, range_end, events) in ranges {
        let [small, large] = stores.each_ref().map(|store| resume(&store.view(), key, range_end));
        assert_eq!([small.0, large.0], events);
        let factor = if events[0] == events[1] { 1 } else { 10 };
        assert!(
            2 * large.1 <= 3 * factor * small.1,
            "{key} to {range_end}: {small:?}, and {large:?} at ten times"
        );
    }
}

#[test]
fn a_slice_does_not_grow_with_the_number_of_resumed_watchers() {
    let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
    for number in (0..16).cycle().take(64) {
        let put = PutRequest {
            key: format!("k{number}").into(),
            value: vec![b'v'; 60_000].into(),
            ..PutRequest::default()
        };
        store.put(&put, &|_| true).unwrap();
    }
    let view = store.view();
    let [few, many] = [4, 16].map(|watchers| {
        let mut hub = WatchHub::new(WatchOptions::default(), 1);
        for stream in 0..watchers {
            hub.open(stream);
            hub.create(
                stream,
                &WatchCreateRequest { prev_kv: true, ..from(&format!("k{stream}"), 2) },
                Time(0),
                &view,
            )
            .unwrap();
        }
        let before = work::done();
        hub.work(Time(0), &view).unwrap();
        work::done() - before
    });
    assert!(many <= 2 * few, "{few} units of work with four watchers, and {many} with sixteen");
}
