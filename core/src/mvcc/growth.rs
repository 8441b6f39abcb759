//! Cost follows the result. Each kind of work runs on a store of one size and of ten times that size, and the tests
//! compare its counted work and written bytes, which are the same on every machine.

use std::sync::Arc;

use super::Store;
use crate::api::*;
use crate::backend::Backend;
use crate::backend::tree::{TreeBackend, TreeOptions};
use crate::disk::{Disk, MemDisk};
use crate::rng::Rng;
use crate::work;

const SIZES: [u64; 2] = [2000, 20_000];
const BATCH_ROWS: usize = 200;

struct Fixture {
    disk: MemDisk,
    backend: Arc<TreeBackend>,
    store: Store,
    /// The numbers of the keys below `k/`, in random order.
    keys: Vec<u64>,
    /// The revision at which each key had its first version.
    filled: i64,
}

fn put(key: u64) -> RequestOp {
    let (key, value) = (format!("k/{key:05}").into(), format!("{:050}", key * 7919 % 1009).into());
    RequestOp::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn delete(key: u64) -> RequestOp {
    RequestOp::DeleteRange(DeleteRangeRequest { key: format!("k/{key:05}").into(), ..Default::default() })
}

fn list(range_end: &'static str) -> RangeRequest {
    RangeRequest { key: "k/".into(), range_end: range_end.into(), ..RangeRequest::default() }
}

impl Fixture {
    fn new(size: u64) -> Self {
        let disk = MemDisk::new();
        let backend =
            Arc::new(TreeBackend::open(disk.create("db").unwrap(), TreeOptions::default()).unwrap());
        let store = Store::open(backend.clone()).unwrap();
        let mut fixture = Self { disk, backend, store, keys: (0..size).collect(), filled: 0 };
        fixture.change(put, 1);
        fixture.filled = fixture.store.revision();
        let mut rng = Rng::new(1);
        fixture.keys.sort_by_cached_key(|_| rng.below(u64::MAX));
        fixture
    }

    /// Changes every `step`-th key.
    fn change(&mut self, op: fn(u64) -> RequestOp, step: usize) {
        let ops: Vec<RequestOp> = self.keys.iter().step_by(step).map(|&key| op(key)).collect();
        for success in ops.chunks(100) {
            let txn = TxnRequest { success: success.to_vec(), ..TxnRequest::default() };
            self.store.txn(&txn, &|_| true).unwrap().result.unwrap();
        }
        self.flush();
    }

    fn flush(&mut self) {
        self.backend.commit(&self.store.take_flush().unwrap().into_batch()).unwrap();
        self.store.finish_flush().unwrap();
    }

    fn read(&self, request: &RangeRequest) {
        self.store.view().range(request, None).unwrap().unwrap();
    }
}

fn cost(run: impl FnOnce()) -> u64 {
    let before = work::done();
    run();
    work::done() - before
}

#[test]
fn work_grows_only_with_its_result() {
    type Load = (&'static str, u64, fn(&Fixture));
    // Each row has the factor by which its result grows. The bound allows half as much again, for a deeper tree.
    let loads: [Load; 5] = [
        ("a short list", 1, |it| it.read(&list("k/00100"))),
        ("a whole list", 10, |it| it.read(&list("k0"))),
        ("an old short list", 1, |it| it.read(&RangeRequest { revision: it.filled, ..list("k/00100") })),
        ("an old whole list", 10, |it| it.read(&RangeRequest { revision: it.filled, ..list("k0") })),
        ("a sorted list", 10, |it| it.read(&RangeRequest { sort_target: SortTarget::Value, ..list("k0") })),
    ];
    let fixtures = SIZES.map(|size| {
        let mut fixture = Fixture::new(size);
        (0..2).for_each(|_| fixture.change(put, 1));
        fixture
    });
    for (name, factor, load) in loads {
        let [small, large] = fixtures.each_ref().map(|fixture| cost(|| load(fixture)));
        assert!(
            2 * large <= 3 * factor * small,
            "{name} costs {small} units, and {large} at ten times the size"
        );
    }
}

#[test]
fn a_compaction_writes_in_proportion_to_the_database() {
    for (name, op) in [("updates", put as fn(u64) -> RequestOp), ("deletions", delete)] {
        for size in SIZES {
            let mut fixture = Fixture::new(size);
            fixture.change(op, 2);
            fixture.store.compact(fixture.store.revision()).unwrap().unwrap();
            fixture.flush();
            let (before, held) = (fixture.disk.written(), fixture.backend.size().in_use);
            fixture.store.compaction_due().unwrap().run(&*fixture.backend, BATCH_ROWS).unwrap();
            let written = fixture.disk.written() - before;
            assert!(written < 2 * held, "{name} of {size} keys: {written} bytes written, {held} held");
        }
    }
}
