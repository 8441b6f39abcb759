//! Measures how the cost of accessing the on-disk key index depends on the number of keys.
//!
//! - `index/get/KEYS`: one read of a random key. `elem/s` is reads per second.
//! - `index/put/KEYS`: 10,000 puts of 16 bytes to random keys and their flush to the file, without syncs.
//!   `elem/s` is puts per second.
//!
//! The engine has its default cache, so with 10,000,000 keys most reads are served by the kernel's page
//! cache. Writing that many keys takes minutes, so they are written once to `cairn-bench-index-*` in the
//! temporary directory (1 to 2 GB) and reused by later runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{PutRequest, RangeRequest};
use cairn_core::backend::Backend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::mvcc::Store;
use cairn_core::rng::Rng;
use cairn_datadir::backend_file::BackendFile;
use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};

const SIZES: [u64; 4] = [10_000, 100_000, 1_000_000, 10_000_000];
/// Files with fewer keys are recreated for each run.
const CACHED_FROM: u64 = 10_000_000;
/// Increment this when the key layout or the file format changes.
const VERSION: u32 = 2;
const PUTS: u64 = 10_000;
/// Rows per flush while the keys are loaded. This is more than a node flushes, because the keys arrive in
/// order.
const FILL_ROWS: u64 = 500_000;

struct Bench {
    store: Store,
    backend: Arc<dyn Backend>,
    rng: Rng,
    keys: u64,
}

fn key(number: u64) -> Bytes {
    format!("bench/{number:010}").into()
}

impl Bench {
    fn open(file: &Path, keys: u64) -> Self {
        let (file, _) = BackendFile::open(file).expect("the directory for temporary files is writable");
        let options = TreeOptions { fsync: false, ..TreeOptions::default() };
        let backend: Arc<dyn Backend> =
            Arc::new(TreeBackend::open(file, options).expect("the file is valid"));
        let store = Store::open(backend.clone()).expect("the store opens");
        Self { store, backend, rng: Rng::new(1), keys }
    }

    fn put(&mut self, number: u64) {
        let put = PutRequest { key: key(number), value: vec![7; 16].into(), ..PutRequest::default() };
        self.store.put(&put, &|_| true).expect("the disk works").result.expect("the put is valid");
    }

    fn flush(&mut self) {
        let flush = self.store.take_flush().expect("the store has unflushed changes");
        self.backend.commit(&flush.into_batch()).expect("the disk works");
        self.store.finish_flush().expect("the disk works");
    }

    fn fill(&mut self) {
        for number in 0..self.keys {
            self.put(number);
            if (number + 1) % FILL_ROWS == 0 || number + 1 == self.keys {
                self.flush();
            }
        }
    }

    fn puts(&mut self) {
        for _ in 0..PUTS {
            let number = self.rng.below(self.keys);
            self.put(number);
        }
        self.flush();
    }

    fn get(&mut self) {
        let range = RangeRequest { key: key(self.rng.below(self.keys)), ..RangeRequest::default() };
        let ranged = self.store.view().range(&range, None).expect("the disk works");
        ranged.expect("the range is valid");
    }
}

/// Returns the path of the cached database with `keys` keys, and creates the database if necessary.
fn cached_database(keys: u64) -> PathBuf {
    let directory = std::env::temp_dir().join(format!("cairn-bench-index-{keys}-v{VERSION}"));
    let (file, complete) = (directory.join("db"), directory.join("complete"));
    if !complete.exists() {
        eprintln!("index: writing {keys} keys into {}, once", directory.display());
        // Remove the remains of an interrupted run.
        let _ = std::fs::remove_dir_all(&directory);
        std::fs::create_dir_all(&directory).expect("the directory for temporary files is writable");
        Bench::open(&file, keys).fill();
        std::fs::write(&complete, "").expect("the directory for temporary files is writable");
    }
    file
}

fn index(criterion: &mut Criterion) {
    // `cargo test --benches` only checks that the benchmarks run.
    let smoke_test = std::env::args().any(|argument| argument == "--test");
    let mut group = criterion.benchmark_group("index");
    group.sample_size(10).warm_up_time(Duration::from_millis(500));
    group.measurement_time(Duration::from_secs(2));
    // Use the same number of iterations in each sample. Criterion's default of growing samples would run five
    // times as many slow iterations.
    group.sampling_mode(SamplingMode::Flat);
    let sizes = if smoke_test { &SIZES[..1] } else { &SIZES };
    for &keys in sizes {
        let temporary = tempfile::tempdir().expect("there is a directory for temporary files");
        let mut bench = if keys >= CACHED_FROM {
            Bench::open(&cached_database(keys), keys)
        } else {
            let mut bench = Bench::open(&temporary.path().join("db"), keys);
            bench.fill();
            bench
        };
        group.throughput(Throughput::Elements(1));
        group.bench_function(format!("get/{keys}"), |b| b.iter(|| bench.get()));
        group.throughput(Throughput::Elements(PUTS));
        group.bench_function(format!("put/{keys}"), |b| b.iter(|| bench.puts()));
    }
    group.finish();
}

criterion_group!(benches, index);
criterion_main!(benches);
