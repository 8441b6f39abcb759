//! The B+ tree storage engine against a map, with and without power failures.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend, Batch, Table, View};
use cairn_core::disk::{Disk, MemDisk};
use cairn_core::rng::Rng;
use cairn_proptests::{Coverage, check, config, operations};
use proptest::prelude::*;
use proptest::sample::{Index, select};

type Model = BTreeMap<(Table, Bytes), Bytes>;

const FILE: &str = "db";
/// Keys are numbers below this bound.
const KEYS: usize = 3000;

/// Returns the key with this number. A few index keys span several blocks and share a long prefix, and many have a
/// shorter one. A value that starts with a 3 is a compact row, after which the leaves share these prefixes.
fn key(table: Table, number: usize) -> Bytes {
    let prefix = match number % 500 {
        0 if table == Table::Index => "long".repeat(1500),
        1 if table == Table::Index => "long".repeat(20_000),
        200..400 if table != Table::History => "a/".repeat(number / 20 % 4 * 50),
        _ => String::new(),
    };
    format!("{prefix}{number:05}").into()
}

/// A part of a batch. Later edits of the same key override earlier ones.
#[derive(Clone, Debug)]
enum Edit {
    /// Writes `count` keys that are `stride` apart. The values' lengths cycle through `lengths`, in which `None`
    /// deletes the key.
    Write { table: Table, first: usize, count: usize, stride: usize, lengths: Vec<Option<usize>>, fill: u8 },
    /// Deletes up to 2,000 consecutive rows starting at this history key, as a compaction does.
    DeleteFrom(usize),
}

fn table() -> impl Strategy<Value = Table> {
    select(&Table::ALL[..3])
}

fn edits() -> impl Strategy<Value = Vec<Edit>> {
    let length = prop_oneof![50 => select(&[0, 20, 60, 300][..]), 1 => select(&[2100, 9000][..])];
    let lengths = prop::collection::vec(prop::option::weighted(0.55, length), 1..6);
    let write = (table(), 0..KEYS, select(&[1, 10, 100, 1000][..]), 1..40_usize, lengths, any::<u8>())
        .prop_map(|(table, first, count, stride, lengths, fill)| Edit::Write {
            table,
            first,
            count,
            stride,
            lengths,
            fill,
        });
    prop::collection::vec(prop_oneof![20 => write, 1 => (0..KEYS).prop_map(Edit::DeleteFrom)], 1..5)
}

fn batch(edits: &[Edit], model: &Model) -> Batch {
    let mut changes = BTreeMap::new();
    for edit in edits {
        match edit {
            Edit::Write { table, first, count, stride, lengths, fill } => {
                for (nth, length) in (0..*count).zip(lengths.iter().cycle()) {
                    let value = length.map(|length| Bytes::from(vec![fill.wrapping_add(nth as u8); length]));
                    changes.insert((*table, key(*table, (first + nth * stride) % KEYS)), value);
                }
            }
            Edit::DeleteFrom(first) => {
                let rows = model.range((Table::History, key(Table::History, *first))..).take(2000);
                changes.extend(rows.map(|(row, _)| (row.clone(), None)));
            }
        }
    }
    Batch { changes: changes.into_iter().map(|((table, key), value)| (table, key, value)).collect() }
}

fn apply(model: &mut Model, batch: &Batch) {
    for (table, key, value) in &batch.changes {
        match value {
            Some(value) => model.insert((*table, key.clone()), value.clone()),
            None => model.remove(&(*table, key.clone())),
        };
    }
}

fn new_disk() -> MemDisk {
    let disk = MemDisk::new();
    disk.create(FILE).unwrap();
    disk.sync_dir().unwrap();
    disk
}

fn open(disk: &MemDisk, cache_bytes: usize) -> TreeBackend {
    TreeBackend::open(disk.open(FILE).unwrap(), TreeOptions { cache_bytes, ..TreeOptions::default() })
        .unwrap()
}

/// Returns whether a view contains exactly the model's rows, in the same order.
fn matches(view: &dyn View, model: &Model) -> bool {
    let rows = Table::ALL.into_iter().flat_map(|table| {
        let rows = view.range(table, Bound::Unbounded, Bound::Unbounded).unwrap().map(Result::unwrap);
        rows.map(move |(key, value)| ((table, key), value))
    });
    rows.eq(model.iter().map(|(key, value)| (key.clone(), value.clone())))
}

#[derive(Clone, Debug)]
enum Op {
    Commit(Vec<Edit>),
    Get(Table, usize),
    Range(Table, Bound<usize>, Bound<usize>),
    KeepView,
    /// Checks a kept view and drops it, which frees its blocks.
    DropView(Index),
    Reopen,
}

fn op() -> impl Strategy<Value = Op> {
    let bound = || {
        prop_oneof![
            Just(Bound::Unbounded),
            (0..KEYS).prop_map(Bound::Included),
            (0..KEYS).prop_map(Bound::Excluded)
        ]
    };
    prop_oneof![
        12 => edits().prop_map(Op::Commit),
        200 => (table(), 0..KEYS).prop_map(|(table, key)| Op::Get(table, key)),
        50 => (table(), bound(), bound()).prop_map(|(table, start, end)| Op::Range(table, start, end)),
        4 => Just(Op::KeepView),
        3 => any::<Index>().prop_map(Op::DropView),
        1 => Just(Op::Reopen),
    ]
}

fn check_range(view: &dyn View, model: &Model, table: Table, start: Bound<&[u8]>, end: Bound<&[u8]>) {
    let keys = model.keys().filter(|(other, _)| *other == table).map(|(_, key)| key.clone());
    let expected: Vec<Bytes> =
        keys.filter(|key| RangeBounds::<[u8]>::contains(&(start, end), &key[..])).collect();
    let found = view.range(table, start, end).unwrap().map(|row| row.unwrap().0);
    assert!(found.eq(expected.iter().cloned()), "the range differs");
    let mut visited = Vec::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        visited.push(Bytes::copy_from_slice(key));
        Ok(if visited.len() == 100 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    };
    view.scan(table, start, end, visit).unwrap();
    assert!(visited == expected[..expected.len().min(100)], "the scan differs");
}

#[test]
fn each_view_matches_the_model_at_the_time_it_was_taken() {
    let cache_bytes = select(&[0, 200 << 10, 8 << 20][..]);
    check(config(25), (operations(op(), 600..=1200), cache_bytes), |(ops, cache_bytes)| {
        let disk = new_disk();
        let mut backend = open(&disk, cache_bytes);
        let mut model = Model::new();
        let mut kept: Vec<(Arc<dyn View>, Model)> = Vec::new();
        for op in ops {
            match op {
                Op::Commit(edits) => {
                    let batch = batch(&edits, &model);
                    backend.commit(&batch).unwrap();
                    apply(&mut model, &batch);
                    backend.invariants();
                }
                Op::Get(table, number) => {
                    let key = key(table, number);
                    assert_eq!(
                        backend.view().unwrap().get(table, &key).unwrap().as_ref(),
                        model.get(&(table, key))
                    );
                }
                Op::Range(table, start, end) => {
                    let [start, end] = [start, end].map(|bound| bound.map(|number| key(table, number)));
                    let [start, end] = [&start, &end].map(|bound| bound.as_ref().map(|key| &key[..]));
                    check_range(&*backend.view().unwrap(), &model, table, start, end);
                }
                Op::KeepView => kept.push((backend.view().unwrap(), model.clone())),
                Op::DropView(_) if kept.is_empty() => {}
                Op::DropView(which) => {
                    let (view, model) = kept.swap_remove(which.index(kept.len()));
                    assert!(matches(&*view, &model), "a kept view has changed");
                }
                Op::Reopen => {
                    kept.clear();
                    backend = open(&disk, cache_bytes);
                    assert!(matches(&*backend.view().unwrap(), &model), "the reopened database differs");
                    backend.invariants();
                }
            }
        }
    });
}

/// One run of a process, which commits until its disk stops working.
#[derive(Clone, Debug)]
struct Run {
    commits: Vec<Vec<Edit>>,
    /// How many writes and syncs succeed.
    disk_changes: u64,
    /// The seed that selects the unsynced writes that a power failure loses. With `None` only the process dies, and
    /// the next one sees data that may not be durable.
    power_failure: Option<u64>,
}

#[test]
fn a_commit_is_atomic_whenever_the_power_fails() {
    let run = (prop::collection::vec(edits(), 1..6), 0..25_u64, prop::option::weighted(0.67, any::<u64>()))
        .prop_map(|(commits, disk_changes, power_failure)| Run { commits, disk_changes, power_failure });
    let coverage = Coverage::default();
    check(config(400), operations(run, 6..=6), |runs| {
        let disk = new_disk();
        drop(open(&disk, 0));
        let mut model = Model::new();
        for run in runs {
            let backend = open(&disk, 0);
            assert!(matches(&*backend.view().unwrap(), &model), "a second start found another state");
            disk.stop_after(run.disk_changes);
            let mut interrupted = Batch::default();
            for edits in &run.commits {
                let batch = batch(edits, &model);
                if backend.commit(&batch).is_err() {
                    interrupted = batch;
                    break;
                }
                apply(&mut model, &batch);
            }
            match run.power_failure {
                Some(seed) => disk.crash(&mut Rng::new(seed)),
                None => disk.stop_after(u64::MAX),
            }
            let recovered = open(&disk, 0).view().unwrap();
            if !matches(&*recovered, &model) {
                apply(&mut model, &interrupted);
                assert!(matches(&*recovered, &model), "neither the last commit nor the interrupted commit");
                coverage.add("an interrupted commit survived", 1);
            }
        }
    });
    coverage.require(20, &["an interrupted commit survived"]);
}
