//! Measures the history checkers. The history is valid, so the checkers process all of it. It has equal
//! numbers of puts and linearizable reads on 20 keys, three concurrent operations, and an unknown outcome for
//! one put in a hundred.
//!
//! - `checkers/revisions/OPERATIONS`: the revision order check, including the search for each write's effect.
//! - `checkers/search/OPERATIONS`: Wing and Gong's linearizability search, key by key.
//!
//! `elem/s` is operations per second.

use std::time::Duration;

use cairn_checkers::history::NEVER;
use cairn_checkers::{
    Action, Body, Change, Keys, Operation, Outcome, Replay, durability, register, revision_order,
};
use cairn_core::rng::Rng;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};

const KEYS: u64 = 20;
/// The search budget per key, which is more than the search needs.
const STEPS: u64 = 10_000_000;
/// The time between two calls, and the duration of an operation. Each operation overlaps its neighbours.
const PACE: u64 = 10;
const TIME: u64 = 25;

fn history(operations: u64) -> (Vec<Operation>, Replay) {
    let (mut rng, mut ops) = (Rng::new(1), Vec::new());
    let mut replay = Replay::new(&[]).expect("an empty history is valid");
    for number in 0..operations {
        let key = format!("key{}", rng.below(KEYS));
        let read = rng.chance(1, 2);
        let lost = !read && rng.chance(1, 100);
        let action = match read {
            true => Action::Range {
                keys: Keys::One(key),
                revision: 0,
                limit: 0,
                serializable: false,
                count_only: false,
                keys_only: false,
                arrangement: Default::default(),
            },
            false => Action::Put { key, value: format!("value{number}"), lease: 0, prev_kv: false },
        };
        let at = replay.revision() + i64::from(!read);
        let (body, changes): (Body, Vec<Change>) = replay.evaluate(&action, replay.revision());
        for change in changes {
            replay.push(change).expect("the revisions are consecutive");
        }
        let outcome = match lost {
            true => Outcome::Unknown { why: "the connection broke".to_owned() },
            false => Outcome::Ok { revision: at, body },
        };
        let call = number * PACE;
        ops.push(Operation {
            number,
            client: number % 3,
            member: 1,
            boot: 1,
            call,
            ret: if lost { NEVER } else { call + TIME },
            action,
            outcome,
        });
    }
    (ops, replay)
}

fn checkers(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("checkers");
    group.sample_size(10).warm_up_time(Duration::from_millis(500));
    group.measurement_time(Duration::from_secs(3));
    for operations in [1_000, 10_000] {
        let (ops, replay) = history(operations);
        group.throughput(Throughput::Elements(operations));
        group.bench_with_input(BenchmarkId::new("revisions", operations), &ops, |b, ops| {
            b.iter(|| {
                let effects = durability::effects(ops, &replay).expect("no write is lost");
                revision_order::check(ops, &effects, &replay).expect("the history is linearizable")
            });
        });
        group.bench_with_input(BenchmarkId::new("search", operations), &ops, |b, ops| {
            b.iter(|| {
                let summary = register::check(ops, STEPS).expect("the history is linearizable");
                assert_eq!(summary.unknown, 0, "the budget is large enough");
            });
        });
    }
    group.finish();
}

criterion_group!(benches, checkers);
criterion_main!(benches);
