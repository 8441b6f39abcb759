//! Strategies for requests on a small key space, so that most requests touch the same keys.
//!
//! A strategy does not know the store's revision. It therefore generates each revision in thousandths of the history,
//! and [`Resolve`] converts it just before the request is applied.

use bytes::Bytes;
use cairn_core::api::*;
use proptest::bool::weighted;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// Converts relative revisions to real revisions.
pub(super) trait Resolve {
    /// Scales each relative revision to the range from 0 to `current + 2`, which includes two future revisions.
    fn resolve(&mut self, current: i64);
}

impl Resolve for i64 {
    fn resolve(&mut self, current: i64) {
        *self = *self * (current + 3) / 1000;
    }
}

impl Resolve for RangeRequest {
    fn resolve(&mut self, current: i64) {
        self.revision.resolve(current);
        self.min_mod_revision.resolve(current);
        self.max_mod_revision.resolve(current);
        self.min_create_revision.resolve(current);
        self.max_create_revision.resolve(current);
    }
}

impl Resolve for TxnRequest {
    fn resolve(&mut self, current: i64) {
        for compare in &mut self.compare {
            if let CompareTarget::Create(revision) | CompareTarget::Mod(revision) = &mut compare.target {
                revision.resolve(current);
            }
        }
        for op in self.success.iter_mut().chain(&mut self.failure) {
            match op {
                RequestOp::Range(range) => range.resolve(current),
                RequestOp::Txn(txn) => txn.resolve(current),
                RequestOp::Put(_) | RequestOp::DeleteRange(_) => {}
            }
        }
    }
}

/// Generates a relative revision in `percent` percent of the cases, and otherwise 0, which means "not set".
pub(super) fn revision(percent: u32) -> impl Strategy<Value = i64> {
    prop_oneof![100 - percent => Just(0), percent => 0..1000_i64]
}

fn key() -> impl Strategy<Value = Bytes> {
    (b'a'..=b'g', 1..=2_usize).prop_map(|(letter, length)| vec![letter; length].into())
}

fn key_range() -> impl Strategy<Value = (Bytes, Bytes)> {
    let zero = || Just(Bytes::from("\0"));
    prop_oneof![
        9 => (key(), Just(Bytes::new())),
        6 => (key(), key()),
        2 => (key(), zero()),
        1 => (zero(), zero()),
    ]
}

fn value() -> impl Strategy<Value = Bytes> {
    select(&["", "x", "xx", "xxx"][..]).prop_map(Bytes::from)
}

pub(super) fn range() -> impl Strategy<Value = RangeRequest> {
    use SortTarget::{Create, Key, Mod, Value, Version};
    let limit = prop_oneof![2 => Just(0), 1 => 0..5_i64];
    let order = select(&[SortOrder::None, SortOrder::Ascend, SortOrder::Descend][..]);
    let target = select(&[Key, Version, Create, Mod, Value][..]);
    let filters = [revision(6), revision(6), revision(6), revision(6)];
    (key_range(), limit, revision(50), order, target, weighted(0.2), weighted(0.12), filters).prop_map(
        |((key, range_end), limit, revision, sort_order, sort_target, keys_only, count_only, filters)| {
            RangeRequest {
                key,
                range_end,
                limit,
                revision,
                sort_order,
                sort_target,
                serializable: false,
                keys_only,
                count_only,
                min_mod_revision: filters[0],
                max_mod_revision: filters[1],
                min_create_revision: filters[2],
                max_create_revision: filters[3],
            }
        },
    )
}

pub(super) fn put() -> impl Strategy<Value = PutRequest> {
    // Lease 3 does not exist.
    let lease = prop_oneof![21 => Just(0), 20 => 1..=2_i64, 1 => Just(3)];
    (key(), value(), lease, weighted(0.33), weighted(0.1), weighted(0.1)).prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| PutRequest {
            key,
            value: if ignore_value { Bytes::new() } else { value },
            lease: if ignore_lease { 0 } else { lease },
            prev_kv,
            ignore_value,
            ignore_lease,
            ..PutRequest::default()
        },
    )
}

pub(super) fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (key_range(), any::<bool>()).prop_map(|((key, range_end), prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

fn compare() -> impl Strategy<Value = Compare> {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    let target = prop_oneof![
        (0..4_i64).prop_map(CompareTarget::Version),
        revision(50).prop_map(CompareTarget::Create),
        revision(50).prop_map(CompareTarget::Mod),
        (0..3_i64).prop_map(CompareTarget::Lease),
        value().prop_map(CompareTarget::Value),
    ];
    (key_range(), select(&[Equal, Greater, Less, NotEqual][..]), target)
        .prop_map(|((key, range_end), result, target)| Compare { result, target, key, range_end })
}

/// Generates transactions that are nested up to `depth` levels.
pub(super) fn txn(depth: u32) -> BoxedStrategy<TxnRequest> {
    let leaf = prop_oneof![
        4 => put().prop_map(RequestOp::Put),
        2 => range().prop_map(RequestOp::Range),
        1 => delete().prop_map(RequestOp::DeleteRange),
    ];
    let op = match depth {
        0 => leaf.boxed(),
        _ => prop_oneof![7 => leaf, 1 => txn(depth - 1).prop_map(RequestOp::Txn)].boxed(),
    };
    (vec(compare(), 0..3), vec(op.clone(), 0..5), vec(op, 0..5))
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
        .boxed()
}
