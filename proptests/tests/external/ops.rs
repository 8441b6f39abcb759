//! Strategies for the operations. The key space is small, so that most operations touch the same keys.
//!
//! A strategy cannot know the servers' revisions, and shrinking changes them. Operations therefore contain relative
//! revisions ([`Relative`]), which are resolved just before each request is sent.

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    compare::TargetUnion, request_op::Request,
};
use cairn_core::types::prefix_end;
use proptest::bool::weighted;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// One step of a differential run.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Put(PutRequest),
    Range(Range),
    Delete(DeleteRangeRequest),
    Txn(Txn),
    Compact {
        revision: Relative,
        physical: bool,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Revoke(i64),
    TimeToLive {
        id: i64,
        keys: bool,
    },
    Leases,
    HashKv(Relative),
    Watch(Watch),
    /// Cancels the watcher at this position, modulo the number of watchers.
    Cancel(usize),
    /// Waits for all events and compares them.
    Barrier,
    Progress,
}

/// etcd's current revision and compact revision.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Revisions {
    pub(crate) current: i64,
    pub(crate) compacted: i64,
}

/// A revision that depends on the state of the servers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Relative {
    Fixed(i64),
    /// This many revisions after the current revision.
    Ahead(i64),
    /// This many revisions before the compact revision.
    Compacted(i64),
    /// This many thousandths of the way from the compact revision to the current revision.
    Retained(i64),
    /// This many thousandths of the way from 0 to the next revision.
    Any(i64),
}

impl Relative {
    pub(crate) fn resolve(self, at: Revisions) -> i64 {
        let between = |low: i64, high: i64, thousandths: i64| low + (high - low + 1) * thousandths / 1000;
        match self {
            Self::Fixed(revision) => revision,
            Self::Ahead(distance) => at.current + distance,
            Self::Compacted(distance) => (at.compacted - distance).max(0),
            Self::Retained(thousandths) => between(at.compacted.max(1), at.current, thousandths),
            Self::Any(thousandths) => between(0, at.current + 1, thousandths),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Range {
    request: RangeRequest,
    revision: Relative,
    /// The minimum and maximum mod revision, and the minimum and maximum create revision.
    filters: [Relative; 4],
}

impl Range {
    pub(crate) fn resolve(&self, at: Revisions) -> RangeRequest {
        let [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] =
            self.filters.map(|filter| filter.resolve(at));
        RangeRequest {
            revision: self.revision.resolve(at),
            min_mod_revision,
            max_mod_revision,
            min_create_revision,
            max_create_revision,
            ..self.request.clone()
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Txn {
    /// Each comparison, with the revision that it uses if its target is a revision.
    compare: Vec<(Compare, Relative)>,
    success: Vec<TxnOp>,
    failure: Vec<TxnOp>,
}

#[derive(Clone, Debug)]
enum TxnOp {
    Put(PutRequest),
    Range(Range),
    Delete(DeleteRangeRequest),
    Txn(Txn),
    /// An operation without a request, which is invalid.
    Empty,
}

impl Txn {
    pub(crate) fn resolve(&self, at: Revisions) -> TxnRequest {
        let compare = |(mut compare, relative): (Compare, Relative)| {
            if let Some(TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision)) =
                &mut compare.target_union
            {
                *revision = relative.resolve(at);
            }
            compare
        };
        let op = |op: &TxnOp| RequestOp {
            request: match op {
                TxnOp::Put(put) => Some(Request::RequestPut(put.clone())),
                TxnOp::Range(range) => Some(Request::RequestRange(range.resolve(at))),
                TxnOp::Delete(delete) => Some(Request::RequestDeleteRange(delete.clone())),
                TxnOp::Txn(txn) => Some(Request::RequestTxn(txn.resolve(at))),
                TxnOp::Empty => None,
            },
        };
        TxnRequest {
            compare: self.compare.iter().cloned().map(compare).collect(),
            success: self.success.iter().map(op).collect(),
            failure: self.failure.iter().map(op).collect(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Watch {
    request: WatchCreateRequest,
    start: Relative,
    /// Requests an explicit ID: 0 for a new ID, or the distance back to an earlier ID that may still be in use.
    explicit_id: Option<i64>,
}

impl Watch {
    /// `last_id` is the highest explicit ID so far.
    pub(crate) fn resolve(&self, at: Revisions, last_id: &mut i64) -> WatchCreateRequest {
        let mut start_revision = self.start.resolve(at);
        let mut explicit_id = self.explicit_id;
        if start_revision < 0 {
            // etcd 3.4.23 cancels such a watcher only after a compaction. A new ID identifies its responses.
            (start_revision, explicit_id) = (if at.compacted > 0 { start_revision } else { 0 }, Some(0));
        }
        let watch_id = explicit_id.map_or(0, |distance| {
            *last_id += 1;
            *last_id - distance
        });
        WatchCreateRequest { start_revision, watch_id, ..self.request.clone() }
    }
}

pub(crate) fn op() -> impl Strategy<Value = Op> {
    let compact_revision = prop_oneof![
        7 => (0..1000_i64).prop_map(Relative::Retained),
        2 => (0..=1_i64).prop_map(Relative::Ahead),
        1 => Just(Relative::Compacted(0)),
    ];
    // The TTL is either too long to expire during a run, or above the maximum.
    let ttl = prop_oneof![9 => 10_000..=9_000_000_i64, 1 => Just(9_000_000_001)];
    prop_oneof![
        330 => put().prop_map(Op::Put),
        230 => range(false).prop_map(Op::Range),
        80 => delete().prop_map(Op::Delete),
        180 => txn(2).prop_map(Op::Txn),
        8 => (compact_revision, any::<bool>()).prop_map(|(revision, physical)| Op::Compact { revision, physical }),
        30 => (lease(), ttl).prop_map(|(id, ttl)| Op::Grant { id, ttl }),
        12 => lease().prop_map(Op::Revoke),
        20 => (lease(), weighted(0.7)).prop_map(|(id, keys)| Op::TimeToLive { id, keys }),
        5 => Just(Op::Leases),
        30 => read_revision().prop_map(Op::HashKv),
        45 => watch().prop_map(Op::Watch),
        12 => (0..1000_usize).prop_map(Op::Cancel),
        12 => Just(Op::Barrier),
        6 => Just(Op::Progress),
    ]
}

/// Generates `value` in `percent` percent of the cases, and otherwise `default`.
fn sometimes<T: Clone + std::fmt::Debug + 'static>(
    percent: u32,
    value: impl Strategy<Value = T> + 'static,
    default: T,
) -> BoxedStrategy<T> {
    prop_oneof![100 - percent => Just(default), percent => value.boxed()].boxed()
}

fn key() -> impl Strategy<Value = Bytes> {
    let unusual: &[&[u8]] = &[b"a/", b"a/", b"a/", b"\xff", b"\xff", b"a/1\0", b"\0", b""];
    prop_oneof![
        88 => (select(&["a", "b"][..]), 0..8).prop_map(|(prefix, number)| format!("{prefix}/{number}").into()),
        12 => select(unusual).prop_map(Bytes::from_static),
    ]
}

/// Generates a key and a range end. The range end is set in `percent` percent of the cases.
fn key_range(percent: u32) -> impl Strategy<Value = (Bytes, Bytes)> {
    prop_oneof![
        6 * (100 - percent) => key().prop_map(|key| (key, Bytes::new())),
        2 * percent => key().prop_map(|key| (key.clone(), prefix_end(&key).into())),
        2 * percent => (key(), select(&["\0", "b0"][..]).prop_map(Bytes::from)),
        2 * percent => (key(), key()),
    ]
}

fn value() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        1 => Just(Bytes::new()),
        8 => (0..50).prop_map(|number| format!("v{number}").into()),
        1 => any::<u8>().prop_map(|byte| vec![byte; 300].into()),
    ]
}

fn lease() -> impl Strategy<Value = i64> {
    1..=8_i64
}

/// Generates current, old, compacted and future revisions.
fn read_revision() -> impl Strategy<Value = Relative> {
    prop_oneof![
        8 => Just(Relative::Fixed(0)),
        7 => (0..1000_i64).prop_map(Relative::Retained),
        1 => Just(Relative::Ahead(0)),
        1 => (1..=3_i64).prop_map(Relative::Ahead),
        1 => Just(Relative::Compacted(0)),
        1 => (0..=3_i64).prop_map(Relative::Compacted),
        1 => Just(Relative::Fixed(-1)),
    ]
}

fn put() -> impl Strategy<Value = PutRequest> {
    let lease = sometimes(20, lease(), 0);
    (key(), value(), lease, weighted(0.4), weighted(0.06), weighted(0.06), weighted(0.15)).prop_map(
        // `contradictory` keeps a field although it is to be ignored, which is an error.
        |(key, value, lease, prev_kv, ignore_value, ignore_lease, contradictory)| PutRequest {
            key,
            value: if ignore_value && !contradictory { Bytes::new() } else { value },
            lease: if ignore_lease && !contradictory { 0 } else { lease },
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    // Frequent range deletions would keep the store empty.
    (key_range(7), any::<bool>()).prop_map(|((key, range_end), prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

fn range(in_txn: bool) -> impl Strategy<Value = Range> {
    // Sort order 7 is invalid; see the exception `sort-option`.
    let sort_order = if in_txn { (0..3).boxed() } else { prop_oneof![99 => 0..3, 1 => Just(7)].boxed() };
    let options = (sometimes(30, -1..=6_i64, 0), sort_order, sometimes(50, 0..5, 0));
    let request = (key_range(60), options, weighted(0.4), weighted(0.15), weighted(0.08)).prop_map(
        |((key, range_end), (limit, sort_order, sort_target), serializable, keys_only, count_only)| {
            RangeRequest {
                key,
                range_end,
                limit,
                sort_order,
                sort_target,
                serializable,
                keys_only,
                count_only,
                ..RangeRequest::default()
            }
        },
    );
    let revision =
        if in_txn { sometimes(30, read_revision(), Relative::Fixed(0)) } else { read_revision().boxed() };
    let filter = sometimes(8, (0..1000_i64).prop_map(Relative::Any), Relative::Fixed(0));
    (request, revision, prop::array::uniform4(filter)).prop_map(|(request, revision, filters)| Range {
        request,
        revision,
        filters,
    })
}

fn compare() -> impl Strategy<Value = (Compare, Relative)> {
    let target = prop_oneof![
        (0..=4_i64).prop_map(|version| (0, TargetUnion::Version(version))),
        Just((1, TargetUnion::CreateRevision(0))),
        Just((2, TargetUnion::ModRevision(0))),
        value().prop_map(|value| (3, TargetUnion::Value(value))),
        (0..=8_i64).prop_map(|lease| (4, TargetUnion::Lease(lease))),
    ];
    // A target without an operand is valid. It compares with zero or with the empty value.
    let compare = (key_range(18), 0..4, target, weighted(0.04)).prop_map(
        |((key, range_end), result, (target, operand), omit_operand)| Compare {
            result,
            target,
            key,
            range_end,
            target_union: (!omit_operand).then_some(operand),
        },
    );
    (compare, sometimes(60, (0..1000_i64).prop_map(Relative::Any), Relative::Fixed(0)))
}

/// Generates transactions that are nested up to `depth` levels.
fn txn(depth: u32) -> BoxedStrategy<Txn> {
    let nested = if depth == 0 {
        put().prop_map(TxnOp::Put).boxed()
    } else {
        txn(depth - 1).prop_map(TxnOp::Txn).boxed()
    };
    let op = prop_oneof![
        39 => put().prop_map(TxnOp::Put),
        25 => range(true).prop_map(TxnOp::Range),
        15 => delete().prop_map(TxnOp::Delete),
        20 => nested,
        1 => Just(TxnOp::Empty),
    ]
    .boxed();
    (vec(compare(), 0..3), vec(op.clone(), 0..4), vec(op, 0..3))
        .prop_map(|(compare, success, failure)| Txn { compare, success, failure })
        .boxed()
}

fn watch() -> impl Strategy<Value = Watch> {
    let filters = sometimes(30, select(vec![vec![0], vec![1], vec![0, 1]]), Vec::new());
    let request = (key_range(60), filters, weighted(0.2), any::<bool>(), weighted(0.2)).prop_map(
        |((key, range_end), filters, progress_notify, prev_kv, fragment)| WatchCreateRequest {
            key,
            range_end,
            filters,
            progress_notify,
            prev_kv,
            fragment,
            ..WatchCreateRequest::default()
        },
    );
    let start = prop_oneof![
        40 => Just(Relative::Fixed(0)),
        30 => (0..1000_i64).prop_map(Relative::Retained),
        20 => (0..=1_i64).prop_map(Relative::Compacted),
        10 => (1..=8_i64).prop_map(Relative::Ahead),
        3 => Just(Relative::Fixed(-1)),
    ];
    (request, start, prop::option::weighted(0.2, sometimes(20, 0..=5_i64, 0)))
        .prop_map(|(request, start, explicit_id)| Watch { request, start, explicit_id })
}
