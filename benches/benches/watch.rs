//! Measures the watch hub, from a change to the responses for the transport, without a network.
//!
//! - `watch/fan-out/WATCHERS`: 100 changes of one key with WATCHERS watchers on up to ten streams, until all
//!   responses are taken and their credit is returned.
//! - `watch/match/WATCHERS`: 100 changes of random keys out of WATCHERS keys with one watcher each. This is
//!   the cost of finding the matching watcher.
//!
//! `elem/s` is events per second.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::WatchCreateRequest;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Change, Changes, HistoryLimits};
use cairn_core::rng::Rng;
use cairn_core::time::Time;
use cairn_core::types::{EventKind, KeyValue, Revision};
use cairn_core::watch::{HistoryReader, WatchHub, WatchOptions};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

const CHANGES: u64 = 100;
const STREAMS: u64 = 10;

/// A store that has only a revision. No watcher here replays history or requests previous values.
#[derive(Clone, Debug)]
struct Newest(i64);

impl HistoryReader for Newest {
    fn revision(&self) -> i64 {
        self.0
    }

    fn compact_revision(&self) -> i64 {
        -1
    }

    fn changes(&self, _: Revision, _: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        Ok(Some((Vec::new(), None)))
    }

    fn prev_kv(&self, _: &Change) -> Result<Option<KeyValue>, Fatal> {
        Ok(None)
    }

    fn pin(&self) -> Box<dyn HistoryReader + Send> {
        Box::new(self.clone())
    }
}

struct Bench {
    hub: WatchHub,
    store: Newest,
    rng: Rng,
    value: Bytes,
}

fn key(number: u64) -> Bytes {
    format!("bench/{number:010}").into()
}

impl Bench {
    /// Watcher `n` watches key `n % keys`.
    fn new(watchers: u64, keys: u64) -> Self {
        let hub = WatchHub::new(WatchOptions::default(), 1);
        let mut bench = Self { hub, store: Newest(1), rng: Rng::new(1), value: vec![7; 256].into() };
        for stream in 0..STREAMS.min(watchers) {
            bench.hub.open(stream);
        }
        for watcher in 0..watchers {
            let create = WatchCreateRequest { key: key(watcher % keys), ..WatchCreateRequest::default() };
            let stream = watcher % STREAMS.min(watchers);
            bench.hub.create(stream, &create, Time(0), &bench.store).expect("the responses are taken");
            bench.take();
        }
        bench
    }

    /// Takes all responses and returns the number of events in them.
    fn take(&mut self) -> u64 {
        let mut events = 0;
        while let Some((stream, batch)) = self.hub.poll() {
            events += (batch.watch_ids.len() * batch.response.events.len()) as u64;
            self.hub.credit(
                stream,
                u32::try_from(batch.watch_ids.len()).expect("the number of watchers is small"),
            );
        }
        events
    }

    fn change(&mut self, number: u64) {
        self.store.0 += 1;
        let revision = self.store.0;
        let kv = KeyValue {
            key: key(number),
            create_revision: 1,
            mod_revision: revision,
            version: revision,
            value: self.value.clone(),
            ..KeyValue::default()
        };
        let prev = Some(Revision::new(revision - 1, 0));
        let prev_len = u32::try_from(self.value.len()).ok();
        let change =
            Change { revision: Revision::new(revision, 0), kind: EventKind::Put, kv, prev, prev_len };
        self.hub.notify(&[change], &self.store).expect("nothing is read");
    }

    fn run(&mut self, keys: u64, events: u64) {
        let mut taken = 0;
        for _ in 0..CHANGES {
            let number = self.rng.below(keys);
            self.change(number);
            taken += self.take();
        }
        assert_eq!(taken, events, "every watcher receives every change");
    }
}

fn watch(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("watch");
    group.sample_size(10).warm_up_time(Duration::from_millis(500));
    group.measurement_time(Duration::from_secs(3));
    for watchers in [1, 100, 1_000, 10_000] {
        let mut bench = Bench::new(watchers, 1);
        group.throughput(Throughput::Elements(CHANGES * watchers));
        group.bench_function(format!("fan-out/{watchers}"), |b| b.iter(|| bench.run(1, CHANGES * watchers)));
    }
    for watchers in [1_000, 100_000] {
        let mut bench = Bench::new(watchers, watchers);
        group.throughput(Throughput::Elements(CHANGES));
        group.bench_function(format!("match/{watchers}"), |b| b.iter(|| bench.run(watchers, CHANGES)));
    }
    group.finish();
}

criterion_group!(benches, watch);
criterion_main!(benches);
