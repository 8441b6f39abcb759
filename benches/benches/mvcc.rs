//! Measures the multi-version store without the log, consensus or the network.
//!
//! - `put`: 10,000 puts of 128 bytes to random keys out of 100,000, followed by one flush to the backend. A
//!   node flushes after 50,000 rows at most. `elem/s` is puts per second.
//! - `range/1`, `range/100`: one range of that many keys, half of which are in the overlay.
//! - `txn`: 1,000 transactions with one compare, one put and one range, followed by a flush.
//! - `compaction`: the physical compaction of 10,000 superseded changes in batches of 1,000 rows. `elem/s` is
//!   changes per second.
//!
//! The backends are `mem` (ordered maps) and `tree` (the storage engine on an in-memory file).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use cairn_core::backend::Backend;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::mvcc::Store;
use cairn_core::rng::Rng;
use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};

const KEYS: u64 = 100_000;
const PUTS: u64 = 10_000;
const TXNS: u64 = 1_000;
const COMPACT_ROWS: usize = 1_000;

struct Bench {
    store: Store,
    backend: Arc<dyn Backend>,
    rng: Rng,
    value: Bytes,
}

fn key(number: u64) -> Bytes {
    format!("bench/{number:010}").into()
}

impl Bench {
    /// Creates a store with all keys in the backend and a newer version of every second key in the overlay.
    fn new(backend: Arc<dyn Backend>) -> Self {
        let store = Store::open(backend.clone()).expect("an empty store opens");
        let mut bench = Self { store, backend, rng: Rng::new(1), value: vec![7; 128].into() };
        for number in 0..KEYS {
            bench.put(number);
            if number % 25_000 == 24_999 {
                bench.flush();
            }
        }
        for number in (0..KEYS).step_by(2) {
            bench.put(number);
        }
        bench
    }

    fn put_request(&self, number: u64) -> PutRequest {
        PutRequest { key: key(number), value: self.value.clone(), ..PutRequest::default() }
    }

    fn put(&mut self, number: u64) {
        let put = self.put_request(number);
        self.store.put(&put, &|_| true).expect("memory does not fail").result.expect("the put is valid");
    }

    fn flush(&mut self) {
        let flush = self.store.take_flush().expect("the store has unflushed changes");
        self.backend.commit(&flush.into_batch()).expect("memory does not fail");
        self.store.finish_flush().expect("memory does not fail");
    }

    /// Compacts logically to the newest revision.
    fn start_compaction(&mut self) {
        let newest = self.store.revision();
        self.store.compact(newest).expect("memory does not fail").expect("the revision is not compacted");
        self.flush();
    }

    /// Removes the superseded rows, as the storage thread does.
    fn finish_compaction(&mut self) {
        let due = self.store.compaction_due().expect("the revision is flushed");
        self.store.compaction_started();
        due.run(&*self.backend, COMPACT_ROWS).expect("memory does not fail");
        self.store.finish_compaction(due.to).expect("memory does not fail");
    }

    fn txn(&mut self) {
        let number = self.rng.below(KEYS);
        let exists = Compare {
            result: CompareResult::Greater,
            target: CompareTarget::Version(0),
            key: key(number),
            range_end: Bytes::new(),
        };
        let range = RangeRequest { key: key(number), ..RangeRequest::default() };
        let txn = TxnRequest {
            compare: vec![exists],
            success: vec![RequestOp::Put(self.put_request(number)), RequestOp::Range(range)],
            failure: Vec::new(),
        };
        self.store.txn(&txn, &|_| true).expect("memory does not fail").result.expect("the txn is valid");
    }

    fn range(&mut self, rows: u64) {
        let first = self.rng.below(KEYS - rows);
        let range_end = if rows == 1 { Bytes::new() } else { key(first + rows) };
        let range = RangeRequest { key: key(first), range_end, ..RangeRequest::default() };
        let ranged = self.store.view().range(&range, None).expect("memory does not fail");
        ranged.expect("the range is valid");
    }
}

fn mvcc(criterion: &mut Criterion) {
    let options = TreeOptions { fsync: false, ..TreeOptions::default() };
    for name in ["mem", "tree"] {
        let backend: Arc<dyn Backend> = match name {
            "mem" => Arc::new(MemBackend::new()),
            _ => Arc::new(TreeBackend::in_memory(options).expect("memory does not fail")),
        };
        let mut bench = Bench::new(backend);
        let mut group = criterion.benchmark_group(format!("mvcc/{name}"));
        group.sample_size(10).warm_up_time(Duration::from_millis(250));
        group.measurement_time(Duration::from_millis(1500));
        // Use the same number of iterations in each sample. Criterion's default of growing samples would run
        // five times as many slow iterations.
        group.sampling_mode(SamplingMode::Flat);
        for rows in [1, 100] {
            group.throughput(Throughput::Elements(rows));
            group.bench_function(format!("range/{rows}"), |b| b.iter(|| bench.range(rows)));
        }
        group.throughput(Throughput::Elements(PUTS));
        group.bench_function("put", |b| {
            b.iter(|| {
                for _ in 0..PUTS {
                    let number = bench.rng.below(KEYS);
                    bench.put(number);
                }
                bench.flush();
            });
        });
        group.throughput(Throughput::Elements(TXNS));
        group.bench_function("txn", |b| {
            b.iter(|| {
                for _ in 0..TXNS {
                    bench.txn();
                }
                bench.flush();
            });
        });
        // Compact the history of the previous benchmarks outside of the measurement.
        bench.start_compaction();
        bench.finish_compaction();
        group.throughput(Throughput::Elements(PUTS));
        group.bench_function("compaction", |b| {
            b.iter_custom(|iterations| {
                let mut time = Duration::ZERO;
                for _ in 0..iterations {
                    for _ in 0..PUTS {
                        let number = bench.rng.below(KEYS);
                        bench.put(number);
                    }
                    bench.start_compaction();
                    let started = Instant::now();
                    bench.finish_compaction();
                    time += started.elapsed();
                }
                time
            });
        });
        group.finish();
    }
}

criterion_group!(benches, mvcc);
criterion_main!(benches);
