//! The watch hub's interval index against a linear scan.

use bytes::Bytes;
use cairn_core::types::KeyRange;
use cairn_core::watch::RangeIndex;
use cairn_proptests::{check, config, operations};
use proptest::prelude::*;
use proptest::sample::Index;

#[derive(Clone, Debug)]
enum Op {
    Insert(KeyRange),
    Remove(Index),
    Find(Bytes),
}

fn key() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(b'a'..=b'd', 1..=3).prop_map(Bytes::from)
}

fn op() -> impl Strategy<Value = Op> {
    let half_open = |(a, b): (Bytes, Bytes)| KeyRange::HalfOpen(a.clone().min(b.clone()), a.max(b));
    let range = prop_oneof![
        1 => key().prop_map(KeyRange::Single),
        1 => key().prop_map(KeyRange::From),
        2 => (key(), key()).prop_map(half_open),
    ];
    prop_oneof![
        2 => range.prop_map(Op::Insert),
        1 => any::<Index>().prop_map(Op::Remove),
        3 => key().prop_map(Op::Find),
    ]
}

#[test]
fn the_index_finds_the_same_ranges_as_a_scan() {
    check(config(60), (operations(op(), 200..=600), any::<u64>()), |(ops, shape)| {
        let mut index = RangeIndex::new(shape);
        let mut model: Vec<(KeyRange, u32)> = Vec::new();
        for (value, op) in (0..).zip(ops) {
            match op {
                Op::Insert(range) if !range.is_empty() => {
                    index.insert(&range, value);
                    model.push((range, value));
                }
                Op::Remove(which) if !model.is_empty() => {
                    let (range, value) = model.remove(which.index(model.len()));
                    index.remove(&range, value);
                }
                Op::Find(key) => {
                    let mut found = Vec::new();
                    index.stab(&key, &mut |value| found.push(value));
                    found.sort_unstable();
                    let expected =
                        model.iter().filter(|(range, _)| range.contains(&key)).map(|(_, value)| *value);
                    assert_eq!(found, expected.collect::<Vec<_>>(), "{key:?}");
                }
                Op::Insert(_) | Op::Remove(_) => {}
            }
        }
    });
}
